package quorate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "quorate.invalid/quorate/quoratepb"
)

// phase says how much has already worked when a call is made. What has once worked must recover by itself.
type phase int

const (
	// connecting is the client's first call.
	connecting phase = iota
	// requesting is a call that the application has made.
	requesting
	// maintaining is a call that keeps a lease, a watch or a local copy going.
	maintaining
	// sendingOnce is a write of an application that has turned retries off.
	sendingOnce
)

// isFinal decides for the whole library whether an error ends a call, or is an outage to wait out.
func isFinal(err error, phase phase) bool {
	if phase == sendingOnce || errors.Is(err, ErrClosed) || err == errNoSession {
		return true
	}
	switch failure := fromStatus(err); failure.Kind {
	case pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_MEMBER_BEHIND,
		pb.ErrorKind_ERROR_KIND_OVERLOADED, pb.ErrorKind_ERROR_KIND_THROTTLED, pb.ErrorKind_ERROR_KIND_SESSION_MOVED:
		return false
	case pb.ErrorKind_ERROR_KIND_OUTCOME_UNKNOWN:
		// Only a member's response to a request id can be resolved by a retry. With a zxid, the cluster has dropped the
		// original response, so every retry gets this error.
		return failure.Detail == nil || failure.Detail.GetZxid() != 0
	case pb.ErrorKind_ERROR_KIND_AUTH_FAILED:
		return phase == connecting
	case pb.ErrorKind_ERROR_KIND_NO_AUTH, pb.ErrorKind_ERROR_KIND_QUOTA_EXCEEDED, pb.ErrorKind_ERROR_KIND_INTERNAL:
		return phase != maintaining
	default:
		return true
	}
}

// retry repeats an idempotent call until it succeeds, its error is final, or ctx ends. In the last case, the error
// matches both the context's cause and the fault that was being waited out.
func retry[R any](ctx context.Context, c *Client, phase phase, send func(context.Context) (R, error)) (R, error) {
	var none R
	if ctx.Err() != nil {
		return none, context.Cause(ctx)
	}
	var fault error
	var delays backoff
	for ctx.Err() == nil {
		used := c.conn.current.Load()
		response, err := send(ctx)
		if err == nil {
			if fault != nil {
				noteObstacle(ctx, nil)
			}
			return response, nil
		}
		if errors.Is(err, ErrClosed) || err == errNoSession {
			return none, err
		}
		if ctx.Err() != nil {
			if errors.Is(err, ErrOutcomeUnknown) {
				return none, fmt.Errorf("%w: %w", ErrOutcomeUnknown, c.interruption(ctx, fault))
			}
			break
		}
		failure := fromStatus(err)
		if isFinal(failure, phase) {
			return response, failure
		}
		fault = failure
		noteObstacle(ctx, failure)
		c.conn.noteFailure(used, failure)
		c.faults.report("retrying after "+failure.Kind.String(), failure)
		sleep(ctx, delays.next())
	}
	return none, c.interruption(ctx, fault)
}

// interruption returns the error of a call whose context has ended. A timeout names what the call was waiting for.
func (c *Client) interruption(ctx context.Context, fault error) error {
	if ctx.Err() != context.DeadlineExceeded {
		return after(context.Cause(ctx), fault)
	}
	// The connection knows the reason, while a call often sees only that its channel was closed.
	state := c.State()
	if fault = cmp.Or(state.Err, fault, c.outage()); fault == nil {
		return fmt.Errorf("%w while waiting for a response from %s", context.Cause(ctx), state.Endpoint)
	}
	return after(context.Cause(ctx), fault)
}

// after adds a fault, which may be nil, to the reason why a wait has ended.
func after(cause, fault error) error {
	if fault == nil {
		return cause
	}
	return fmt.Errorf("%w, after %w", cause, fault)
}

// obstacle is the fault that a task is waiting out. The task's context carries it, and retry sets it.
type obstacle struct{ failure atomic.Pointer[Error] }

type obstacleKey struct{}

func (o *obstacle) load() error {
	if failure := o.failure.Load(); failure != nil {
		return failure
	}
	return nil
}

func noteObstacle(ctx context.Context, failure *Error) {
	if o, ok := ctx.Value(obstacleKey{}).(*obstacle); ok {
		o.failure.Store(failure)
	}
}

// call retries an idempotent call of the application.
func call[R any](ctx context.Context, c *Client, send func(context.Context) (R, error)) (R, error) {
	ctx, cancel := c.whileOpen(ctx)
	defer cancel()
	return retry(ctx, c, requesting, send)
}

// follow passes a stream's messages to handle, and opens the stream again whenever it breaks. It returns nil once
// handle returns false.
func follow[M any](
	ctx context.Context, c *Client,
	open func(context.Context) (grpc.ServerStreamingClient[M], error), handle func(*M) bool,
) error {
	release, err := c.conn.reserveLongCall()
	if err != nil {
		return err
	}
	defer release()
	ctx, cancel := c.whileOpen(ctx)
	defer cancel()
	var delays backoff
	for phase := requesting; ; phase = maintaining {
		var stream grpc.ServerStreamingClient[M]
		message, err := retry(ctx, c, phase, func(ctx context.Context) (first *M, err error) {
			if stream, err = open(ctx); err != nil {
				return nil, err
			}
			return stream.Recv()
		})
		if err != nil {
			return err
		}
		for err == nil {
			if !handle(message) {
				return nil
			}
			message, err = stream.Recv()
		}
		if failure := fromStatus(err); isFinal(failure, maintaining) {
			return failure
		}
		sleep(ctx, delays.next())
	}
}

// backoff produces growing delays with jitter. They stay short, because a lease may be running out.
type backoff struct{ limit time.Duration }

func (b *backoff) next() time.Duration {
	b.limit = min(max(2*b.limit, 20*time.Millisecond), 500*time.Millisecond)
	return b.limit/2 + rand.N(b.limit/2)
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}
