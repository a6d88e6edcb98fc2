package session

import (
	"context"
	"time"

	"google.golang.org/grpc/connectivity"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/transport"
	pb "quorate.invalid/quorate/quoratepb"
)

var errUnresponsive = failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the member has stopped responding")

// stay is the time during which the client uses one member.
type stay struct {
	channel *transport.Channel
	ctx     context.Context
	end     context.CancelFunc
}

// beginStay makes a channel the one for the stream and all calls. The caller holds the mutex.
func (d *Driver) beginStay(channel *transport.Channel) {
	if d.stay != nil {
		d.stay.end()
	}
	d.stay = &stay{channel: channel}
	d.stay.ctx, d.stay.end = context.WithCancel(d.running)
	d.conn.Use(channel)
	d.changed.Notify()
}

// advance starts the probe that is due, and sets the timer for the next step. The caller holds the mutex.
func (d *Driver) advance() {
	if d.running.Err() != nil {
		return
	}
	now := time.Now()
	if member, mayWait, isDue := d.failover.takeProbe(now); isDue {
		d.probedAt = now
		// The other members have had their turn, and a proxy may have lost this connection without closing it.
		if member == d.failover.current && d.isUnresponsive {
			d.conn.Discard(d.stay.channel)
		}
		d.tasks.Go(func() { d.probe(member, mayWait) })
	}
	if !d.probedAt.IsZero() && now.Sub(d.probedAt) > probeTimeout && !d.failover.isSearching() {
		d.probedAt = time.Time{}
		d.conn.CloseSpares()
	}
	unresponsiveAt, isOwed := d.failover.unresponsiveAt()
	if isUnresponsive := isOwed && !now.Before(unresponsiveAt); isUnresponsive != d.isUnresponsive {
		d.isUnresponsive = isUnresponsive
		if isUnresponsive {
			d.conn.NoteFailure(d.stay.channel, errUnresponsive)
		} else if !d.failover.hasEnded {
			d.conn.NoteWorking(d.stay.channel)
		}
	}
	next, isDue := d.failover.probeAt()
	if isOwed && !d.isUnresponsive && (!isDue || unresponsiveAt.Before(next)) {
		next, isDue = unresponsiveAt, true
	}
	if d.timer.Stop(); isDue {
		d.timer.Reset(next.Sub(now))
	}
}

// probe renews the session through a member, which also shows whether that member reaches a quorum.
func (d *Driver) probe(member int, mayWait bool) {
	channel := d.conn.Open(member)
	d.mu.Lock()
	lease := d.lease()
	// A client whose credential was revoked must lose its locks. A lease that cannot exist only tests the member.
	if lease == nil || d.isRejected {
		lease = &pb.Lease{Password: make([]byte, passwordBytes)}
	}
	var wait time.Duration
	if mayWait {
		wait = d.failover.waitOf(member)
	}
	d.mu.Unlock()
	request := &pb.ExtendRequest{Lease: lease, WaitMs: new(uint32(wait.Milliseconds()))}
	ctx, cancel := context.WithTimeout(d.running, probeTimeout)
	defer cancel()
	sent, received := time.Now(), channel.Received()
	_, err := pb.NewLocksClient(channel).Extend(ctx, request)

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.running.Err() != nil {
		return
	}
	defer d.advance()
	// The session may have been replaced while the call was in flight.
	if err == nil && d.machine.identity.GetSessionId() == lease.SessionId {
		d.machine.heartbeats.confirm(sent)
		d.extendValidity()
	}
	// Any other error, such as ErrLost for a session without nodes, comes from a member that works.
	if err == nil || !mustLeave(failure.From(err)) {
		if d.machine.identity == nil && d.stay.channel.GetState() == connectivity.Ready {
			d.failover.onOpening()
		}
		hadEnded := d.failover.hasEnded
		if d.failover.onProbeSucceeded(member, time.Now()) {
			if !hadEnded {
				d.faults.Report("leaving "+d.stay.channel.Endpoint, errUnresponsive)
			}
			d.beginStay(d.conn.Open(member))
			if !d.isRejected {
				d.conn.NoteWorking(d.stay.channel)
			}
		}
		return
	}
	fault := failure.From(err)
	isRejected := fault.Is(failure.ErrAuthFailed)
	d.failover.onProbeFailed(member, time.Now(), isRejected)
	// A member's own response keeps its connection, unless a new certificate may need a new one. A slow link may
	// delay the response on the stream's connection.
	isReplaced := mayWait && d.failover.isScout(member)
	isInUse := channel == d.stay.channel && !d.failover.hasEnded
	if isInUse && channel.Received() == received || !isInUse && (fault.Detail == nil || isRejected || isReplaced) {
		d.conn.Discard(channel)
	}
	if d.failover.hasEnded || d.period == nil {
		d.recordFailure(channel, fault)
	}
}

// mustLeave reports whether another member may do better. After other errors, a move would only interrupt the client's
// other streams.
func mustLeave(err *failure.Error) bool {
	return err.Is(failure.ErrUnavailable) || err.Is(failure.ErrAuthFailed) || err.Is(failure.ErrOldMember) ||
		err.Kind == pb.ErrorKind_ERROR_KIND_MEMBER_BEHIND
}

// hasten sends a heartbeat early, because another response is late.
func (d *Driver) hasten() {
	d.update(func() { d.machine.heartbeats.hasten(time.Now()) })
}
