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
	// bytesAtFrame is what the channel had received at the last frame, or when the client last stayed with it.
	bytesAtFrame int64
	// delay is how long the stream has owed a response without delivering one.
	delay time.Duration
}

// renewBesideStream keeps the claims while large messages delay the heartbeats, or no stream can be attached.
func (k *Keeper) renewBesideStream(ctx context.Context) {
	for ctx.Err() == nil {
		grace := k.StopMargin()
		k.mu.Lock()
		wait := time.Until(k.machine.heartbeats.renewedAt.Add(k.machine.heartbeats.interval() + grace))
		hasClaims := len(k.machine.claims.sent) > 0
		lease := k.lease()
		k.mu.Unlock()
		// A client whose credential was revoked must lose its locks.
		if wait <= 0 && hasClaims && !k.conn.IsRejected() {
			k.extend(ctx, lease)
		}
		if wait <= 0 {
			wait = grace
		}
		async.Sleep(ctx, wait)
	}
}

func (k *Keeper) extend(ctx context.Context, lease *pb.Lease) {
	ctx, cancel := context.WithTimeout(ctx, k.TTL()/2)
	defer cancel()
	sent := time.Now()
	if _, err := pb.NewLocksClient(k.conn).Extend(ctx, &pb.ExtendRequest{Lease: lease}); err == nil {
		k.confirm(lease, sent)
	}
}

// confirm records a renewal beside the stream.
func (k *Keeper) confirm(lease *pb.Lease, sent time.Time) {
	k.update(func() {
		if k.machine.identity.GetSessionId() == lease.SessionId {
			k.machine.heartbeats.confirm(sent)
			k.extendValidity()
		}
	})
}

// seekWhenOverdue looks for a better member whenever the current one stops renewing the session. A health check cannot
// show that, because a member may take many seconds to notice that it is cut off.
func (k *Keeper) seekWhenOverdue(ctx context.Context) {
	for ctx.Err() == nil {
		state, changed := k.conn.Observe()
		current := k.conn.Current()
		var due <-chan time.Time
		// Without a member that accepts the credential, the connection is already looking for one.
		if state.Connected && current != nil && !current.FoundAt.IsZero() {
			k.mu.Lock()
			wait := time.Until(k.machine.heartbeats.seekAt(current.FoundAt))
			k.mu.Unlock()
			if wait <= 0 {
				// If this process was paused, the member first gets the time to acknowledge a heartbeat.
				async.Sleep(ctx, min(-wait, transport.ResponseDelayMax))
				k.seek(ctx, current)
				continue
			}
			// A new session can bring the time forward.
			due = time.After(min(wait, k.TTL()/heartbeatsPerTTL))
		}
		select {
		case <-due:
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// seek returns once another member has proved that it reaches a quorum, or the current one has caught up.
func (k *Keeper) seek(ctx context.Context, current *transport.Channel) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	k.mu.Lock()
	lease := k.lease()
	k.onRenewed = func() {
		if time.Now().Before(k.machine.heartbeats.seekAt(current.FoundAt)) {
			cancel()
		}
	}
	k.onRenewed()
	k.mu.Unlock()

	var renewedAt atomic.Pointer[time.Time]
	prove := func(ctx context.Context, other *transport.Channel) error {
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
	hasFound := k.conn.Seek(ctx, current, prove, func() bool { return k.isBusy(current) })

	k.mu.Lock()
	k.onRenewed = nil
	if hasFound {
		k.machine.heartbeats.soughtAt = time.Now()
	}
	k.mu.Unlock()
	if sent := renewedAt.Load(); sent != nil {
		k.confirm(lease, *sent)
	}
}

// isBusy reports whether a large transfer explains the missing acknowledgements. A new stream would start it again,
// and so might never finish it.
func (k *Keeper) isBusy(current *transport.Channel) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	isReceiving := current.Received()-k.progress.bytesAtFrame >= largeFrameBytes
	k.progress.bytesAtFrame = current.Received()
	// A few small requests explain no delay.
	isSending := k.conn.UploadTime() > max(k.progress.delay, transport.ResponseDelayMax)
	return isReceiving || isSending
}
