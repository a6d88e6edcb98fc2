package quorate

import (
	"context"
	"errors"
	"sync"
	"time"

	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// sessionIdleTimeout ends a session that has no node, watch or call, so that an idle client costs little.
	sessionIdleTimeout = 30 * time.Second
	// sessionPause is how long calls do without a session after the cluster has denied the client one, or a lease.
	sessionPause = 5 * time.Second
)

// errNoSession means that a request was not sent, and must be made as a call of its own.
var errNoSession = errors.New("quorate: the client has no session")

// sessionKeeper gives the client a session while it needs one, and replaces one that has expired.
type sessionKeeper struct {
	client *Client
	// wake tells whichever goroutine sends next that there is work.
	wake wakeup
	stop context.CancelFunc
	// tried is closed after the first attempt to open a session, and done once closeErr is set.
	tried, done chan struct{}
	closeErr    error
	tasks       sync.WaitGroup

	mu      sync.Mutex
	machine session.Machine
	term    *term
	// fault is why the last stream ended, until the next is attached.
	fault error
	// changed reports a new fault or period of validity.
	changed broadcast
	// nodes has the nodes of the handles, by their paths.
	nodes map[string]*holding
	// pins counts the handles that have a node, or are about to create one.
	pins       int
	isUsed     bool
	idleUntil  time.Time
	receivedAt time.Time
	// Until stuckUntil, reads do without the session.
	stuckUntil time.Time
	// A refusal keeps all calls off the session. The next two fields do so only while it has no handle.
	refusedUntil time.Time
	yieldedUntil time.Time
	isScarce     bool
}

// term is the life of one session.
type term struct {
	lease *lease
	// grantsAt is when the holders from before a restore have stopped.
	grantsAt time.Time

	// The keeper's mutex guards the rest.
	period *validity
	// orphans counts the nodes that could not be deleted, and that only the end of the session removes.
	orphans int
	// isCondemned ends the session although it has handles.
	isCondemned bool
}

func (t *term) id() uint64 { return t.lease.wire.SessionId }

func newSessionKeeper(c *Client) *sessionKeeper {
	return &sessionKeeper{
		client: c, wake: newWakeup(), nodes: map[string]*holding{},
		tried: make(chan struct{}), done: make(chan struct{}),
	}
}

func (s *sessionKeeper) start() {
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	s.tasks.Go(func() { s.followBudget(ctx) })
	s.tasks.Go(func() { s.pollNodes(ctx) })
	go s.run(ctx)
}

// submit queues calls in order.
func (s *sessionKeeper) submit(calls ...*session.Call) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.client.open.Err() != nil {
		return ErrClosed
	}
	now := time.Now()
	if calls[0].Session == 0 && !s.takesCalls(now) || now.Before(s.stuckUntil) && calls[0].IsPlainRead() {
		return errNoSession
	}
	s.isUsed = true
	s.idleUntil = now.Add(sessionIdleTimeout)
	for _, call := range calls {
		s.machine.Submit(call)
	}
	s.wake.notify()
	return nil
}

// wait reports whether a call is done. If ctx ends first, it abandons the call.
func (s *sessionKeeper) wait(ctx context.Context, call *session.Call) bool {
	select {
	case <-call.Done:
		return true
	case <-ctx.Done():
		s.abandon(call)
		return isDone(call.Done)
	}
}

func (s *sessionKeeper) abandon(call *session.Call) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.machine.Abandon(call)
}

// takesCalls reports whether calls that could do without a session should use one.
func (s *sessionKeeper) takesCalls(now time.Time) bool {
	switch {
	case now.Before(s.refusedUntil):
		return false
	case s.term != nil && s.pins > 0:
		return true
	case s.term != nil && s.term.orphans > 0:
		return false
	// So many watches cannot have a stream each.
	case s.machine.Watches() > longCallsMax:
		return true
	default:
		return !s.isScarce && !now.Before(s.yieldedUntil)
	}
}

// isDispensable reports whether the session should end.
func (s *sessionKeeper) isDispensable(now time.Time) bool {
	if s.term != nil && s.term.isCondemned {
		return s.machine.InFlight() == 0
	}
	if s.term == nil || s.pins > 0 || s.machine.Pending() > 0 {
		return false
	}
	return !s.takesCalls(now) || s.machine.Watches() == 0 && now.After(s.idleUntil)
}

// unblockLock ends a session whose contender cannot be deleted, and so blocks the lock for all clients. Waiters just
// queue again. Ephemeral nodes are given up only if the denial lasts, and held locks never.
func (s *sessionKeeper) unblockLock(blocking *term, deniedFor time.Duration) {
	s.update(func() {
		if s.term != blocking {
			return
		}
		for _, node := range s.nodes {
			if node.isHeld.Load() && (node.isLock || deniedFor < blocking.lease.ttl()) {
				return
			}
		}
		blocking.isCondemned = true
		s.machine.Pause()
	})
}

// update changes the state, and lets the keeper act on it.
func (s *sessionKeeper) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.wake.notify()
}

// pin keeps a session open until unpin.
func (s *sessionKeeper) pin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pins++
	s.machine.SetHolders(true)
	if s.term == nil {
		s.wake.notify()
	}
}

func (s *sessionKeeper) unpin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pins--
	s.machine.SetHolders(s.pins > 0)
}

// awaitValid returns the session once it is valid, or else the next fault. The caller must have pinned it.
func (s *sessionKeeper) awaitValid(ctx context.Context) (*term, *validity, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for hasWaited := false; ctx.Err() == nil; hasWaited = true {
		if s.term != nil && !s.term.isCondemned && s.term.period.remaining() > 0 {
			return s.term, s.term.period, nil
		}
		if hasWaited && s.fault != nil {
			return nil, nil, s.fault
		}
		changed := s.changed.next()
		s.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		s.mu.Lock()
	}
	return nil, nil, context.Cause(ctx)
}

// run serves one stream after another, and ends the last session when ctx ends.
func (s *sessionKeeper) run(ctx context.Context) {
	var delays backoff
	stalls := 0
	for s.awaitDemand(ctx) {
		began := time.Now()
		err := s.serveStream(ctx, stalls)
		if err == errStalled {
			stalls++
		} else {
			stalls = 0
		}
		if time.Since(began) > time.Second {
			delays = backoff{}
		}
		if err == nil || ctx.Err() != nil {
			s.update(s.machine.Detach)
			continue
		}
		s.recordFault(fromStatus(err))
		sleep(ctx, delays.next())
	}
	s.update(func() {
		if s.term != nil {
			s.retire()
		}
		s.machine.Flush()
	})
	s.tasks.Wait()
	close(s.done)
}

// awaitDemand waits until a stream is needed, and returns false if ctx ends first.
func (s *sessionKeeper) awaitDemand(ctx context.Context) bool {
	for ctx.Err() == nil {
		s.mu.Lock()
		if s.isDispensable(time.Now()) {
			s.retire()
		}
		isNeeded := s.term != nil || s.pins > 0 || s.machine.Pending() > 0 || !isDone(s.tried)
		s.mu.Unlock()
		if isNeeded {
			return true
		}
		select {
		case <-s.wake:
		case <-ctx.Done():
		}
	}
	return false
}

func (s *sessionKeeper) recordFault(failure *Error) {
	s.update(func() {
		s.machine.Detach()
		if failure.Is(ErrLost) && s.term != nil {
			s.endTerm()
			return
		}
		if failure.isOverload() || isFinal(failure, requesting) {
			s.refusedUntil = time.Now().Add(sessionPause)
			s.machine.Flush()
		}
		if s.fault != nil || failure == errStalled {
			s.divertReads()
		}
		s.setFault(failure)
	})
	s.client.faults.report("the session's stream has ended with "+failure.Kind.String(), failure)
}

// divertReads keeps reads working in a cluster that cannot commit, as with full disks. Attaching a session is a write,
// and a session's reads wait for its writes.
func (s *sessionKeeper) divertReads() {
	s.stuckUntil = time.Now().Add(time.Second)
	s.machine.InterruptReads()
}

func (s *sessionKeeper) setFault(fault error) {
	s.fault = fault
	s.changed.notify()
	if !isDone(s.tried) {
		close(s.tried)
	}
}

// extendValidity passes the machine's deadline on to the handles.
func (s *sessionKeeper) extendValidity() {
	// The session can survive an outage in which its validity has lapsed. The handles of that period stay lost.
	if deadline := s.machine.ValidUntil(); s.term.period == nil || !s.term.period.extend(deadline) {
		s.term.period = newValidity(s.client.open, deadline)
		s.changed.notify()
	}
}

func (s *sessionKeeper) endTerm() {
	s.term.period.end(ErrLost)
	s.term.lease.forget()
	s.term = nil
	s.machine.End()
}

// retire ends the session by a call that needs neither its stream nor a right.
func (s *sessionKeeper) retire() {
	lease := s.term.lease
	hasNodes := s.pins > 0 || s.term.orphans > 0
	// Once its validity has lapsed, the session is about to expire anyway.
	timeout := max(time.Until(s.machine.ValidUntil()), s.client.config.HealthTimeout)
	s.endTerm()
	s.tasks.Go(func() {
		// An empty session blocks no other client, so it must not delay Close for long.
		if !hasNodes {
			_ = lease.releaseWithin(time.Second)
			return
		}
		err := lease.releaseWithin(timeout)
		s.update(func() { s.closeErr = err })
	})
}

// restoreDelay returns how long a new session gets no lock. A restore drops all locks, while their holders may still
// trust their last renewals.
func restoreDelay(features *pb.GetFeaturesResponse, ttl time.Duration) time.Duration {
	sinceRestore := session.ValidityMax - fromMillis(features.GetRestoreGraceMs())
	return min(ttl, session.ValidityMax) - sinceRestore
}
