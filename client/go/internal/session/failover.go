package session

import "time"

const (
	// ResponseDelayMax is how late a response may be before the client sends a heartbeat. It is also the least timeout.
	ResponseDelayMax = 400 * time.Millisecond
	timeoutsPerTTL   = 5
	// A single address counts as this many members, because it may be a proxy that leads to any of them.
	membersBehindAddress = 6
	// doublingsMax limits how much longer a member gets after moves that have not helped.
	doublingsMax = 2
	// probeBackoffMin is the delay after the first failure.
	probeBackoffMin = 20 * time.Millisecond
	// probeTimeout is how long a probe may take, and how long spare connections outlast the last probe.
	probeTimeout = 10 * time.Second
	// A connection that delivers this much without completing a frame is carrying a large one.
	largeFrameBytes = 16 << 10
)

// failover decides when to probe which member, and when to move the stream, by the rule in session-protocol.md. It reads
// no clock, and is not safe for concurrent use. A member has at most one probe in flight.
type failover struct {
	// timeout is how late an acknowledgement may be, and interval the time between two renewals.
	timeout, interval time.Duration
	// silenceMax is how long a stream may be silent before the client stops counting as connected.
	silenceMax    time.Duration
	jitter        func(limit time.Duration) time.Duration
	hasOneAddress bool

	members []memberState
	// current has the stream, unless hasEnded is set. next is the first candidate for a probe.
	current, next int
	hasEnded      bool
	// owedSince is when the oldest unacknowledged heartbeat or attach was sent, or zero.
	owedSince  time.Time
	progressAt time.Time
	movedAt    time.Time
	// pausedUntil is the earliest time for the next probe.
	pausedUntil time.Time
	backoff     time.Duration
	// moves counts the moves since the last acknowledgement.
	moves int
}

type memberState struct{ isProbed, hasFailed bool }

func newFailover(addresses int, jitter func(time.Duration) time.Duration) *failover {
	f := &failover{jitter: jitter, hasOneAddress: addresses == 1, members: make([]memberState, addresses), next: 1}
	if f.hasOneAddress {
		f.members = make([]memberState, membersBehindAddress)
	}
	return f
}

// setTTL derives the timers from the session's TTL.
func (f *failover) setTTL(ttl, timeoutMax time.Duration) {
	f.timeout = min(max(ttl/timeoutsPerTTL, ResponseDelayMax), timeoutMax)
	f.silenceMax = max(2*f.timeout, min(ttl/timeoutsPerTTL, probeTimeout))
	f.interval = min(ttl/heartbeatsPerTTL, heartbeatIntervalMax)
}

// onSent records a heartbeat or an attach.
func (f *failover) onSent(now time.Time) {
	if f.owedSince.IsZero() {
		f.owedSince = now
	}
}

// onProgress records that the stream has delivered a response, or that a large frame is in transit.
func (f *failover) onProgress(now time.Time) { f.progressAt = now }

// onOpening records that a member has received the request for a new session. A move would leave that session behind,
// and no lock is at stake, so the member gets the longest time.
func (f *failover) onOpening() { f.moves = doublingsMax }

// onAcknowledged records that the current member works, which ends the search for another.
func (f *failover) onAcknowledged(now time.Time) {
	f.owedSince = time.Time{}
	f.pausedUntil = time.Time{}
	f.progressAt = now
	f.next = f.current + 1
	f.moves = 0
	for index := range f.members {
		f.members[index].hasFailed = false
	}
	// A stream that ends immediately after each attach must not cause a tight loop.
	if now.Sub(f.movedAt) >= ResponseDelayMax {
		f.backoff = 0
	}
}

// onEnded records that the stream has ended because its member is unavailable, or has rejected the credential.
func (f *failover) onEnded(now time.Time, isRejected bool) {
	f.hasEnded = true
	f.next = f.current + 1
	f.fail(f.current, now, isRejected)
}

// probeAt returns when the next probe is due, or false if none is.
func (f *failover) probeAt() (time.Time, bool) {
	if _, isFree := f.candidate(); !isFree || !f.isSearching() {
		return time.Time{}, false
	}
	if f.hasEnded {
		return f.pausedUntil, true
	}
	return latest(f.pausedUntil, f.owedSince.Add(f.timeout)), true
}

// takeProbe returns the member to probe now, if any. With mayWait, it has failed before, and so should hold the probe
// until it recovers.
func (f *failover) takeProbe(now time.Time) (member int, mayWait, isDue bool) {
	if due, exists := f.probeAt(); !exists || now.Before(due) {
		return 0, false, false
	}
	member, _ = f.candidate()
	f.members[member].isProbed = true
	f.next = member + 1
	mayWait = f.members[member].hasFailed
	switch {
	case mayWait:
		f.pausedUntil = now.Add(f.timeout / 4)
	// All other members get their probe within one timeout, however many of them are silent.
	default:
		f.pausedUntil = now.Add(f.timeout / time.Duration(max(len(f.members)-2, 1)))
	}
	return member, mayWait, true
}

// isScout reports whether a member's connection is replaced after each held probe. Behind a single address one is, so
// that a balancer can choose another member before locks are lost.
func (f *failover) isScout(member int) bool { return f.hasOneAddress && member == 0 }

// waitOf returns how long a stale member should hold a probe.
func (f *failover) waitOf(member int) time.Duration {
	if f.isScout(member) {
		return f.timeout / 4
	}
	return probeTimeout / 2
}

// onProbeFailed records that a member is unavailable, or has rejected the credential.
func (f *failover) onProbeFailed(member int, now time.Time, isRejected bool) {
	f.members[member].isProbed = false
	if f.isSearching() {
		f.fail(member, now, isRejected)
		if f.isScout(member) {
			f.next = member
		}
	}
}

// onProbeSucceeded records that a member reaches a quorum, and returns whether the stream moves there.
func (f *failover) onProbeSucceeded(member int, now time.Time) bool {
	f.members[member] = memberState{}
	if !f.isSearching() {
		return false
	}
	// The member has a connection now, so it gets the next probe too.
	f.next = member
	// A move discards work in progress, so members that are all slow get longer after each.
	if !f.hasEnded && now.Sub(f.silentSince()) < f.timeout<<min(f.moves, doublingsMax) {
		f.pausedUntil = now.Add(f.interval)
		if member == f.current {
			f.next++
		}
		return false
	}
	f.current = member
	f.hasEnded = false
	f.moves++
	f.movedAt = now
	f.owedSince = now
	f.pausedUntil = now
	return true
}

// unresponsiveAt returns when the client no longer counts as connected, or false if the stream owes nothing.
func (f *failover) unresponsiveAt() (time.Time, bool) {
	return f.silentSince().Add(f.silenceMax), !f.hasEnded && !f.owedSince.IsZero()
}

func (f *failover) isSearching() bool { return f.hasEnded || !f.owedSince.IsZero() }

func (f *failover) silentSince() time.Time { return latest(f.owedSince, f.progressAt) }

func (f *failover) candidate() (int, bool) {
	for step := range f.members {
		if member := (f.next + step) % len(f.members); !f.members[member].isProbed {
			return member, true
		}
	}
	return 0, false
}

func (f *failover) fail(member int, now time.Time, isRejected bool) {
	f.members[member].hasFailed = true
	limit := f.timeout / 4
	// Each attempt then costs a new connection, and the next member will probably reject it too.
	if isRejected {
		limit = f.timeout
	}
	f.backoff = min(max(2*f.backoff, probeBackoffMin), limit)
	f.pausedUntil = now.Add(f.jitter(f.backoff))
}
