package session

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/transport"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// How long Close tries to end a session without claims, and at least one with claims.
const (
	emptyCloseTimeout = time.Second
	closeTimeoutMin   = 2 * time.Second
)

// Keeper gives a client one session from Start to Close, and replaces it when it expires.
type Keeper struct {
	conn   *transport.Connection
	faults *failure.Log
	// ttl is what the client asks for. The cluster may grant another.
	ttl time.Duration
	// open ends when the client begins to close, and with it all that the client holds.
	open context.Context

	// hasWork wakes the goroutine that sends frames.
	hasWork     async.Wakeup
	lastWatchID atomic.Uint64
	stop        context.CancelFunc
	tasks       sync.WaitGroup
	// closed is closed once closeErr is set.
	closed   chan struct{}
	closeErr error

	mu      sync.Mutex
	machine *Machine
	// period is the latest in which the session was valid, or nil before the first stream.
	period *Validity
	// lastError is why the session is not attached.
	lastError error
	// changed reports a new period or lastError.
	changed async.Broadcast
	// progress belongs to the current stream.
	progress progress
	// onRenewed is set while the client looks for another member.
	onRenewed func()
}

// Start opens a session in the background.
func Start(open context.Context, conn *transport.Connection, ttl time.Duration, faults *failure.Log) *Keeper {
	ctx, stop := context.WithCancel(context.Background())
	k := &Keeper{
		conn: conn, faults: faults, ttl: ttl, open: open,
		hasWork: async.NewWakeup(), stop: stop, closed: make(chan struct{}), machine: NewMachine(),
	}
	k.tasks.Go(func() { k.serveStreams(ctx) })
	k.tasks.Go(func() { k.renewBesideStream(ctx) })
	k.tasks.Go(func() { k.seekWhenOverdue(ctx) })
	return k
}

// AwaitResponse waits until a member has responded, and fails if it has rejected the client for good.
func (k *Keeper) AwaitResponse(ctx context.Context) error {
	for {
		k.mu.Lock()
		hasConnected := k.period != nil
		err := k.lastError
		changed := k.changed.Next()
		k.mu.Unlock()
		switch {
		case hasConnected:
			return nil
		case err != nil && failure.IsFinal(err, failure.Connecting):
			return err
		// A cluster that cannot open a session at the moment is just an outage.
		case err != nil && failure.From(err).Detail != nil:
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return failure.After(context.Cause(ctx), k.Outage())
		}
	}
}

// Outage returns the fault that keeps requests from being sent, or nil.
func (k *Keeper) Outage() error {
	state, _ := k.conn.Observe()
	k.mu.Lock()
	defer k.mu.Unlock()
	return cmp.Or(state.Err, k.lastError)
}

// ID returns the id of the current session, or 0.
func (k *Keeper) ID() uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.machine.identity.GetSessionId()
}

// TTL returns the timeout that the cluster has granted.
func (k *Keeper) TTL() time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	return cmp.Or(k.machine.heartbeats.ttl, k.ttl)
}

// StopMargin is the time that the application gets to stop after a loss, before the client lets a successor start.
func (k *Keeper) StopMargin() time.Duration { return k.TTL() / 10 }

// Exchange sends a call once, and waits for its reply.
func (k *Keeper) Exchange(ctx context.Context, call Call) (*sessionpb.Reply, error) {
	k.update(func() {
		if k.open.Err() == nil {
			k.machine.Submit(&call)
		}
	})
	if call.Done == nil {
		return nil, failure.ErrClosed
	}
	select {
	case <-call.Done:
	case <-ctx.Done():
		k.update(func() { k.machine.Abandon(&call) })
	}
	switch isDone := async.IsDone(call.Done); {
	case !isDone && call.Kind == Write:
		return nil, failure.ErrOutcomeUnknown
	case !isDone:
		return nil, ctx.Err()
	case call.Err == failure.ErrOutcomeUnknown && k.open.Err() != nil:
		return nil, fmt.Errorf("%w: %w", call.Err, failure.ErrClosed)
	default:
		return call.outcome()
	}
}

// Close ends the session by a call that needs neither its stream nor a right. The context open must have ended.
func (k *Keeper) Close() {
	k.stop()
	k.tasks.Wait()
	k.mu.Lock()
	lease := k.lease()
	// An empty session blocks no other client, and a lapsed one is about to expire anyway.
	timeout := emptyCloseTimeout
	if len(k.machine.claims.sent) > 0 {
		timeout = max(time.Until(k.machine.heartbeats.validUntil()), closeTimeoutMin)
	}
	k.machine.End()
	k.machine.FailQueued(failure.ErrClosed)
	k.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	k.closeErr = k.release(ctx, lease)
	close(k.closed)
}

// Expire ends the session in the cluster, as a long outage would, and waits until the client has noticed that.
func (k *Keeper) Expire(ctx context.Context) error {
	k.mu.Lock()
	lease := k.lease()
	period := k.period
	k.mu.Unlock()
	if err := k.release(ctx, lease); err != nil || lease == nil {
		return err
	}
	for period.Remaining() > 0 && ctx.Err() == nil {
		select {
		case <-period.Done():
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

func (k *Keeper) release(ctx context.Context, lease *pb.Lease) error {
	var delays async.Backoff
	for lease != nil {
		_, err := pb.NewLocksClient(k.conn).Release(ctx, &pb.ReleaseRequest{Lease: lease})
		if err == nil {
			break
		}
		if !async.Sleep(ctx, delays.Next()) {
			return failure.After(ctx.Err(), failure.From(err))
		}
	}
	return nil
}

// serveStreams serves one stream after another until ctx ends.
func (k *Keeper) serveStreams(ctx context.Context) {
	var delays async.Backoff
	for ctx.Err() == nil {
		k.yieldWhileUnused(ctx)
		began := time.Now()
		err := serveStream(ctx, k)
		k.update(k.machine.Detach)
		if err == errCredentialChanged || ctx.Err() != nil {
			continue
		}
		k.recordFailure(failure.From(err))
		async.Sleep(ctx, delays.NextAfter(time.Since(began)))
	}
}

// yieldWhileUnused lets other streams resume before a session that nothing needs yet, because attaching is a write. It
// leaves half of the TTL for attaching.
func (k *Keeper) yieldWhileUnused(ctx context.Context) {
	isUnused := func() bool {
		k.mu.Lock()
		defer k.mu.Unlock()
		return k.machine.IsUnused()
	}
	if !isUnused() {
		return
	}
	k.mu.Lock()
	deadline := k.machine.heartbeats.renewedAt.Add(k.machine.heartbeats.ttl / 2)
	k.mu.Unlock()
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	k.tasks.Go(func() {
		k.conn.Yield(ctx)
		cancel()
	})
	for ctx.Err() == nil && isUnused() {
		select {
		case <-k.hasWork:
		case <-ctx.Done():
		}
	}
}

func (k *Keeper) recordFailure(err *failure.Error) {
	k.faults.Report("the session's stream has ended with "+err.Kind.String(), err)
	k.update(func() {
		if err.Is(failure.ErrLost) && k.machine.identity != nil {
			k.period.end(failure.ErrLost)
			k.machine.End()
			// The member has responded, so it gets the whole time for opening the next session.
			k.machine.heartbeats.soughtAt = time.Now()
			return
		}
		// Other members would refuse a session for the same reason, and a move would interrupt the client's other streams.
		if k.machine.identity == nil && !err.Is(failure.ErrUnavailable) {
			k.machine.heartbeats.soughtAt = time.Now()
		}
		// A client that may not open a session cannot send its calls either.
		if err.Kind == pb.ErrorKind_ERROR_KIND_NO_AUTH {
			k.machine.FailQueued(err)
		}
		k.lastError = err
		k.changed.Notify()
	})
}

// update changes the state under the mutex, and has the result sent.
func (k *Keeper) update(change func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	change()
	k.hasWork.Notify()
}

// lease names the session in a unary call, or is nil if there is no session. The caller holds the mutex.
func (k *Keeper) lease() *pb.Lease {
	if identity := k.machine.identity; identity != nil {
		return &pb.Lease{SessionId: identity.SessionId, Password: identity.Password}
	}
	return nil
}

// extendValidity passes the machine's deadline on to the holders. The caller holds the mutex.
func (k *Keeper) extendValidity() {
	if k.onRenewed != nil {
		k.onRenewed()
	}
	deadline := k.machine.heartbeats.validUntil()
	if k.period != nil && k.period.extend(deadline) {
		return
	}
	// The session can survive an outage in which its validity has lapsed. What was held in that period stays lost.
	k.period = NewValidity(k.open, deadline)
	k.changed.Notify()
	for _, claim := range k.machine.claims.sent {
		claim.onChange()
	}
}
