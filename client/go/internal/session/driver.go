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
	passwordBytes     = 16
)

// Driver gives a client one session from Start to Close, and replaces it when it expires.
type Driver struct {
	conn   *transport.Connection
	faults *failure.Log
	// ttl is what the client asks for. The cluster may grant another.
	ttl time.Duration
	// timeoutMax is the ceiling of the failover's timeout.
	timeoutMax time.Duration
	// open ends when the client begins to close, and with it all that the client holds.
	open context.Context

	// hasWork wakes the goroutine that sends frames.
	hasWork     async.Wakeup
	lastWatchID atomic.Uint64
	// running ends, under the mutex, when Close begins.
	running context.Context
	stop    context.CancelFunc
	tasks   sync.WaitGroup
	// closed is closed once closeErr is set.
	closed   chan struct{}
	closeErr error

	mu      sync.Mutex
	machine *Machine
	// period is the latest period in which the session was valid, or nil before the first stream.
	period *Validity
	// lastError is why the session is not attached.
	lastError error
	// changed reports a new period, stay or lastError.
	changed async.Broadcast

	failover *failover
	// stay is the latest, and has ended while the failover's stream has.
	stay *stay
	// timer calls advance.
	timer *time.Timer
	// probedAt is when the last probe began, or zero if there are no spare connections.
	probedAt       time.Time
	isUnresponsive bool
	// isRejected is set from a member's rejection of the credential until any member accepts it.
	isRejected bool
}

// Start opens a session in the background.
func Start(
	open context.Context, conn *transport.Connection, label string, ttl, timeoutMax time.Duration, faults *failure.Log,
) *Driver {
	d := &Driver{
		conn: conn, faults: faults, ttl: ttl, timeoutMax: timeoutMax, open: open,
		hasWork: async.NewWakeup(), closed: make(chan struct{}), machine: NewMachine(),
		failover: newFailover(conn.Addresses(), async.Jitter),
	}
	d.machine.label = label
	d.running, d.stop = context.WithCancel(context.Background())
	d.failover.setTTL(ttl, timeoutMax)
	conn.OnDelay(ResponseDelayMax, d.hasten)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.timer = time.AfterFunc(0, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.advance()
	})
	d.beginStay(conn.Open(0))
	d.tasks.Go(d.serveStreams)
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
	d.mu.Lock()
	d.stop()
	d.timer.Stop()
	d.mu.Unlock()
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

// release ends the session in the cluster. It tries one member after another, and lets slow attempts continue, until
// ctx ends.
func (d *Driver) release(ctx context.Context, lease *pb.Lease) error {
	if lease == nil {
		return nil
	}
	d.mu.Lock()
	first, count, timeout := d.failover.current, len(d.failover.members), d.failover.timeout
	d.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	var attempts sync.WaitGroup
	defer attempts.Wait()
	defer cancel()
	results := make(chan error, count)
	var delays async.Backoff
	var fault error
	for member, pending := first, 0; ctx.Err() == nil; member = (member + 1) % count {
		if pending < count {
			pending++
			channel := d.conn.Open(member)
			attempts.Go(func() {
				_, err := pb.NewLocksClient(channel).Release(ctx, &pb.ReleaseRequest{Lease: lease})
				results <- err
			})
		}
		select {
		case err := <-results:
			if err == nil {
				return nil
			}
			pending--
			fault = failure.From(err)
			async.Sleep(ctx, delays.Next())
		case <-time.After(timeout / 2):
		case <-ctx.Done():
		}
	}
	return failure.After(ctx.Err(), fault)
}

// serveStreams serves one stream after another until the driver stops.
func (d *Driver) serveStreams() {
	var delays async.Backoff
	for d.running.Err() == nil {
		d.mu.Lock()
		current, changed := d.stay, d.changed.Next()
		d.mu.Unlock()
		if current.ctx.Err() != nil {
			select {
			case <-changed:
			case <-d.running.Done():
			}
			continue
		}
		began := time.Now()
		err := serveStream(current, d)
		d.update(func() {
			d.machine.Detach()
			// Otherwise the client has ended the stream itself, so there is no failure to report.
			if err != errCredentialChanged && current.ctx.Err() == nil {
				d.onStreamFailed(failure.From(err))
			}
		})
		if err != errCredentialChanged {
			async.Sleep(current.ctx, delays.NextAfter(time.Since(began)))
			d.yieldWhileUnused()
		}
	}
}

// yieldWhileUnused lets other streams resume before a session that nothing needs yet, because attaching is a write.
func (d *Driver) yieldWhileUnused() {
	isUnused := func() bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.machine.IsUnused() && !d.isRejected
	}
	if !isUnused() {
		return
	}
	ctx, cancel := context.WithTimeout(d.running, d.TTL()/2)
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

// onStreamFailed decides where the next stream goes. The caller holds the mutex.
func (d *Driver) onStreamFailed(err *failure.Error) {
	defer d.advance()
	channel := d.stay.channel
	switch {
	case err.Is(failure.ErrLost) && d.machine.identity != nil:
		d.faults.Report("the session has ended", err)
		d.period.end(failure.ErrLost)
		d.machine.End()
		d.failover.onAcknowledged(time.Now())
		return
	case mustLeave(err):
		isRejected := err.Is(failure.ErrAuthFailed)
		d.failover.onEnded(time.Now(), isRejected)
		d.stay.end()
		if err.Detail == nil || isRejected {
			d.conn.Discard(channel)
		}
	// Other members would reject a new session too. An existing one still needs its renewals.
	case d.machine.identity == nil:
		d.failover.onAcknowledged(time.Now())
	}
	// A client that may not open a session cannot send its calls either.
	if err.Kind == pb.ErrorKind_ERROR_KIND_NO_AUTH {
		d.machine.FailQueued(err)
	}
	d.recordFailure(channel, err)
}

// recordFailure publishes why the session is not attached. The caller holds the mutex.
func (d *Driver) recordFailure(channel *transport.Channel, err *failure.Error) {
	d.faults.Report("no session on "+channel.Endpoint+" after "+err.Kind.String(), err)
	d.isRejected = d.isRejected || err.Is(failure.ErrAuthFailed)
	if mustLeave(err) {
		d.conn.NoteFailure(channel, err)
	}
	d.lastError = err
	d.changed.Notify()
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
