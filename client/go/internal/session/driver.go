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

const (
	// emptyCloseTimeout is how long Close tries to end a session without claims.
	emptyCloseTimeout = time.Second
	// closeTimeoutMin is the least time that Close tries to end a session with claims.
	closeTimeoutMin = 2 * time.Second
	// stopMarginsPerTTL follows from the validity, which ends a tenth of the TTL before the earliest expiry.
	stopMarginsPerTTL = 10
)

// Driver gives a client one session from Start to Close, and replaces it when it expires.
type Driver struct {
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
	// period is the latest period in which the session was valid, or nil before the first stream.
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
func Start(open context.Context, conn *transport.Connection, ttl time.Duration, faults *failure.Log) *Driver {
	ctx, stop := context.WithCancel(context.Background())
	d := &Driver{
		conn: conn, faults: faults, ttl: ttl, open: open,
		hasWork: async.NewWakeup(), stop: stop, closed: make(chan struct{}), machine: NewMachine(),
	}
	d.tasks.Go(func() { d.serveStreams(ctx) })
	d.tasks.Go(func() { d.renewBesideStream(ctx) })
	d.tasks.Go(func() { d.seekWhenOverdue(ctx) })
	return d
}

// AwaitResponse waits until a member has responded, and fails if it has rejected the client for good.
func (d *Driver) AwaitResponse(ctx context.Context) error {
	for {
		d.mu.Lock()
		hasConnected := d.period != nil
		err := d.lastError
		changed := d.changed.Next()
		d.mu.Unlock()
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
			return failure.After(context.Cause(ctx), d.Outage())
		}
	}
}

// Outage returns the fault that keeps requests from being sent, or nil.
func (d *Driver) Outage() error {
	state, _ := d.conn.Observe()
	d.mu.Lock()
	defer d.mu.Unlock()
	return cmp.Or(state.Err, d.lastError)
}

// ID returns the id of the current session, or 0.
func (d *Driver) ID() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.machine.identity.GetSessionId()
}

// TTL returns the timeout that the cluster has granted.
func (d *Driver) TTL() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return cmp.Or(d.machine.heartbeats.ttl, d.ttl)
}

// StopMargin is the time that the application gets to stop after a loss, before the client lets a successor start.
func (d *Driver) StopMargin() time.Duration { return d.TTL() / stopMarginsPerTTL }

// Exchange sends a call once, and waits for its reply.
func (d *Driver) Exchange(ctx context.Context, call Call) (*sessionpb.Reply, error) {
	d.update(func() {
		if d.open.Err() == nil {
			d.machine.Submit(&call)
		}
	})
	// The call was not submitted, because the client is closing.
	if call.Done == nil {
		return nil, failure.ErrClosed
	}
	select {
	case <-call.Done:
	case <-ctx.Done():
		d.update(func() { d.machine.Abandon(&call) })
	}
	switch isDone := async.IsDone(call.Done); {
	// Abandon has finished a queued call, so this one is in flight and may still take effect.
	case !isDone && call.Kind == Write:
		return nil, failure.ErrOutcomeUnknown
	case !isDone:
		return nil, ctx.Err()
	case call.Err == failure.ErrOutcomeUnknown && d.open.Err() != nil:
		return nil, fmt.Errorf("%w: %w", call.Err, failure.ErrClosed)
	default:
		return call.outcome()
	}
}

// Close ends the session with Locks.Release, which needs neither a stream nor a permission. The context that was passed
// to Start must have ended.
func (d *Driver) Close() {
	d.stop()
	d.tasks.Wait()
	d.mu.Lock()
	lease := d.lease()
	// An empty session blocks no other client, and a lapsed one is about to expire anyway.
	timeout := emptyCloseTimeout
	if len(d.machine.claims.sent) > 0 {
		timeout = max(time.Until(d.machine.heartbeats.validUntil()), closeTimeoutMin)
	}
	d.machine.End()
	d.machine.FailQueued(failure.ErrClosed)
	d.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	d.closeErr = d.release(ctx, lease)
	close(d.closed)
}

// Expire ends the session in the cluster, as a long outage would, and waits until the client has noticed that.
func (d *Driver) Expire(ctx context.Context) error {
	d.mu.Lock()
	lease := d.lease()
	period := d.period
	d.mu.Unlock()
	if err := d.release(ctx, lease); err != nil || lease == nil {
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

// release ends the session in the cluster, and retries until ctx ends.
func (d *Driver) release(ctx context.Context, lease *pb.Lease) error {
	if lease == nil {
		return nil
	}
	var delays async.Backoff
	for {
		_, err := pb.NewLocksClient(d.conn).Release(ctx, &pb.ReleaseRequest{Lease: lease})
		if err == nil {
			return nil
		}
		if !async.Sleep(ctx, delays.Next()) {
			return failure.After(ctx.Err(), failure.From(err))
		}
	}
}

// serveStreams serves one stream after another until ctx ends.
func (d *Driver) serveStreams(ctx context.Context) {
	var delays async.Backoff
	for ctx.Err() == nil {
		d.yieldWhileUnused(ctx)
		began := time.Now()
		err := serveStream(ctx, d)
		d.update(d.machine.Detach)
		// The client has ended the stream itself, so there is no failure to report or to back off from.
		if err == errCredentialChanged || ctx.Err() != nil {
			continue
		}
		d.recordFailure(failure.From(err))
		async.Sleep(ctx, delays.NextAfter(time.Since(began)))
	}
}

// yieldWhileUnused lets other streams resume before a session that nothing needs yet, because attaching is a write. It
// leaves half of the TTL for attaching.
func (d *Driver) yieldWhileUnused(ctx context.Context) {
	isUnused := func() bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.machine.IsUnused()
	}
	if !isUnused() {
		return
	}
	d.mu.Lock()
	deadline := d.machine.heartbeats.renewedAt.Add(d.machine.heartbeats.ttl / 2)
	d.mu.Unlock()
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	d.tasks.Go(func() {
		d.conn.Yield(ctx)
		cancel()
	})
	for ctx.Err() == nil && isUnused() {
		select {
		case <-d.hasWork:
		case <-ctx.Done():
		}
	}
}

func (d *Driver) recordFailure(err *failure.Error) {
	d.faults.Report("the session's stream has ended with "+err.Kind.String(), err)
	d.update(func() {
		if err.Is(failure.ErrLost) && d.machine.identity != nil {
			d.period.end(failure.ErrLost)
			d.machine.End()
			// The member has responded, so it gets the whole time for opening the next session.
			d.machine.heartbeats.soughtAt = time.Now()
			return
		}
		// Other members would reject a new session too, and a move would interrupt the client's other streams.
		if d.machine.identity == nil && !err.Is(failure.ErrUnavailable) {
			d.machine.heartbeats.soughtAt = time.Now()
		}
		// A client that may not open a session cannot send its calls either.
		if err.Kind == pb.ErrorKind_ERROR_KIND_NO_AUTH {
			d.machine.FailQueued(err)
		}
		d.lastError = err
		d.changed.Notify()
	})
}

// update changes the state under the mutex, and wakes the goroutine that sends frames.
func (d *Driver) update(change func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	change()
	d.hasWork.Notify()
}

// lease names the session in a unary call, or is nil if there is no session. The caller holds the mutex.
func (d *Driver) lease() *pb.Lease {
	if identity := d.machine.identity; identity != nil {
		return &pb.Lease{SessionId: identity.SessionId, Password: identity.Password}
	}
	return nil
}

// extendValidity passes the machine's deadline on to the holders. The caller holds the mutex.
func (d *Driver) extendValidity() {
	if d.onRenewed != nil {
		d.onRenewed()
	}
	deadline := d.machine.heartbeats.validUntil()
	if d.period != nil && d.period.extend(deadline) {
		return
	}
	// The session can survive an outage in which its validity has lapsed. What was held in that period stays lost.
	d.period = NewValidity(d.open, deadline)
	d.changed.Notify()
	for _, claim := range d.machine.claims.sent {
		claim.onChange()
	}
}
