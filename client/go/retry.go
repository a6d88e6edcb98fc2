package quorate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
)

// retry repeats an idempotent call until it succeeds, its error is final, or ctx ends. In the last case, the error
// matches both the context's cause and the fault that was being waited out.
func retry[R any](
	ctx context.Context, c *Client, phase failure.Phase, send func(context.Context) (R, error),
) (R, error) {
	var none R
	if ctx.Err() != nil {
		return none, context.Cause(ctx)
	}
	var fault error
	var delays async.Backoff
	for ctx.Err() == nil {
		response, err := send(ctx)
		if err == nil {
			if fault != nil {
				setLastError(ctx, nil)
			}
			return response, nil
		}
		if errors.Is(err, ErrClosed) {
			return none, err
		}
		if ctx.Err() != nil {
			if errors.Is(err, ErrOutcomeUnknown) {
				return none, fmt.Errorf("%w: %w", ErrOutcomeUnknown, c.interruption(ctx, fault))
			}
			break
		}
		rejection := failure.From(err)
		if failure.IsFinal(rejection, phase) {
			return response, rejection
		}
		// The session waits for its next stream by itself, and knows why the last one has ended.
		if err == session.ErrInterrupted {
			continue
		}
		fault = rejection
		setLastError(ctx, rejection)
		c.faults.Report("retrying after "+rejection.Kind.String(), rejection)
		async.Sleep(ctx, delays.Next())
		c.conn.AwaitMember(ctx)
	}
	return none, c.interruption(ctx, fault)
}

// interruption returns the error of a call whose context has ended. A timeout names what the call was waiting for.
func (c *Client) interruption(ctx context.Context, fault error) error {
	if ctx.Err() != context.DeadlineExceeded {
		return failure.After(context.Cause(ctx), fault)
	}
	// The connection knows the reason, while a call often sees only that its channel was closed.
	state := c.State()
	if fault = cmp.Or(state.Err, fault, c.session.Outage()); fault == nil {
		return fmt.Errorf("%w while waiting for a response from %s", context.Cause(ctx), state.Endpoint)
	}
	return failure.After(context.Cause(ctx), fault)
}

// call retries an idempotent call of the application.
func call[R any](ctx context.Context, c *Client, send func(context.Context) (R, error)) (R, error) {
	ctx, cancel := c.whileOpen(ctx)
	defer cancel()
	return retry(ctx, c, failure.Requesting, send)
}

// follow passes a stream's messages to handle, and opens the stream again whenever it breaks. It returns nil once
// handle returns false.
func follow[M any](
	ctx context.Context, c *Client,
	open func(context.Context) (grpc.ServerStreamingClient[M], error), handle func(*M) bool,
) error {
	release, err := c.conn.ReserveLongCall()
	if err != nil {
		return err
	}
	defer release()
	ctx, cancel := c.whileOpen(ctx)
	defer cancel()
	var delays async.Backoff
	for phase := failure.Requesting; ; phase = failure.Maintaining {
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
		began := time.Now()
		for err == nil {
			if !handle(message) {
				return nil
			}
			message, err = stream.Recv()
		}
		if failure.IsFinal(err, failure.Maintaining) {
			return failure.From(err)
		}
		async.Sleep(ctx, delays.NextAfter(time.Since(began)))
		c.conn.AwaitMember(ctx)
	}
}
