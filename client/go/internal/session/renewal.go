package session

import (
	"context"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/transport"
	pb "quorate.invalid/quorate/quoratepb"
)

// A connection that delivers largeFrameBytes without completing a frame is carrying a large one.
const largeFrameBytes = 16 << 10

// progress says why a stream's acknowledgements may be late although its member works.
type progress struct {
	// bytesAtFrame is what the channel had received at the last frame, or at the last call of isBusy.
	bytesAtFrame int64
	// delay is how long the stream has owed a response without delivering one.
	delay time.Duration
}

// renewBesideStream calls Locks.Extend while large messages delay the heartbeats, or no stream can be attached.
func (d *Driver) renewBesideStream(ctx context.Context) {
	for ctx.Err() == nil {
		grace := d.StopMargin()
		d.mu.Lock()
		wait := time.Until(d.machine.heartbeats.renewedAt.Add(d.machine.heartbeats.interval() + grace))
		hasClaims := len(d.machine.claims.sent) > 0
		lease := d.lease()
		d.mu.Unlock()
		// A client whose credential was revoked must lose its locks.
		if wait <= 0 && hasClaims && !d.conn.IsRejected() {
			d.extend(ctx, lease)
		}
		if wait <= 0 {
			wait = grace
		}
		async.Sleep(ctx, wait)
	}
}

func (d *Driver) extend(ctx context.Context, lease *pb.Lease) {
	ctx, cancel := context.WithTimeout(ctx, d.TTL()/2)
	defer cancel()
	sent := time.Now()
	if _, err := pb.NewLocksClient(d.conn).Extend(ctx, &pb.ExtendRequest{Lease: lease}); err == nil {
		d.confirm(lease, sent)
	}
}

// confirm records a renewal beside the stream.
func (d *Driver) confirm(lease *pb.Lease, sent time.Time) {
	d.update(func() {
		// The session may have been replaced while the call was in flight.
		if d.machine.identity.GetSessionId() == lease.SessionId {
			d.machine.heartbeats.confirm(sent)
			d.extendValidity()
		}
	})
}

// seekWhenOverdue looks for a better member whenever the current one stops renewing the session. A health check cannot
// show that, because a member may take many seconds to notice that it is cut off.
func (d *Driver) seekWhenOverdue(ctx context.Context) {
	for ctx.Err() == nil {
		state, changed := d.conn.Observe()
		current := d.conn.Current()
		var due <-chan time.Time
		// Without a member that accepts the credential, the connection is already looking for one.
		if state.Connected && current != nil && !current.FoundAt.IsZero() {
			d.mu.Lock()
			wait := time.Until(d.machine.heartbeats.seekAt(current.FoundAt))
			d.mu.Unlock()
			if wait <= 0 {
				// If this process was paused, the member first gets the time to acknowledge a heartbeat.
				async.Sleep(ctx, min(-wait, transport.ResponseDelayMax))
				d.seek(ctx, current)
				continue
			}
			// Check again soon, because a new session can make the search due earlier.
			due = time.After(min(wait, d.TTL()/heartbeatsPerTTL))
		}
		select {
		case <-due:
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// seek returns once another member has shown that it reaches a quorum, or the current one has caught up.
func (d *Driver) seek(ctx context.Context, current *transport.Channel) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	d.mu.Lock()
	lease := d.lease()
	d.onRenewed = func() {
		if time.Now().Before(d.machine.heartbeats.seekAt(current.FoundAt)) {
			cancel()
		}
	}
	d.onRenewed()
	d.mu.Unlock()

	var renewedAt atomic.Pointer[time.Time]
	verify := func(ctx context.Context, other *transport.Channel) error {
		// Without a session to renew, the health check has to suffice.
		if lease == nil {
			return nil
		}
		sent := time.Now()
		_, err := pb.NewLocksClient(other).Extend(ctx, &pb.ExtendRequest{Lease: lease})
		if err == nil {
			renewedAt.Store(&sent)
		} else if !failure.From(err).Is(failure.ErrLost) {
			return err
		}
		// ErrLost, which a session without nodes gets too, also comes from a quorum.
		return nil
	}
	hasFound := d.conn.Seek(ctx, current, verify, func() bool { return d.isBusy(current) })

	d.mu.Lock()
	d.onRenewed = nil
	if hasFound {
		d.machine.heartbeats.soughtAt = time.Now()
	}
	d.mu.Unlock()
	if sent := renewedAt.Load(); sent != nil {
		d.confirm(lease, *sent)
	}
}

// isBusy reports whether a large transfer explains the missing acknowledgements. A new stream would start it again,
// and so might never finish it.
func (d *Driver) isBusy(current *transport.Channel) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	isReceiving := current.Received()-d.progress.bytesAtFrame >= largeFrameBytes
	d.progress.bytesAtFrame = current.Received()
	// A few small requests explain no delay.
	isSending := d.conn.UploadTime() > max(d.progress.delay, transport.ResponseDelayMax)
	return isReceiving || isSending
}
