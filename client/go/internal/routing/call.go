package routing

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

// countedTimeoutMin is the shortest timeout that counts as evidence of a dead connection.
const countedTimeoutMin = 500 * time.Millisecond

// ErrLimited matches the error of a call that exceeds the rate limit or the circuit breaker's queue.
var ErrLimited = errors.New("a limit of the service's policy is exceeded")

// Call is a request over all its attempts, which must not overlap.
type Call struct {
	Path    string
	Headers interface{ Values(name string) []string }
	// Hash is the XXH64 hash of the key, if HasKey.
	Hash   uint64
	HasKey bool
	// IsStream means that the call's duration is up to the application, and so is no latency.
	IsStream bool

	// Table is the table of the last pick, or nil.
	Table *Table

	balancer *Balancer
	retries  uint32
	// A stream can end on another goroutine than the one that picks.
	pendingAt atomic.Pointer[Balancer]
	failedAt  atomic.Pointer[failedAttempt]
	// granted is the instance on which the queue has reserved capacity. The queue's mutex guards it.
	granted *Backend
}

type failedAttempt struct {
	id      string
	earlier *failedAttempt
}

func (c *Call) hasFailedAt(id string) bool {
	for attempt := c.failedAt.Load(); attempt != nil; attempt = attempt.earlier {
		if attempt.id == id {
			return true
		}
	}
	return false
}

// Pick starts an attempt, which the caller must finish. It fails with [ErrWait], with [ErrLimited], or with the reason
// why the service is unavailable, as the rest of a sentence that starts with the service's name.
func (b *Balancer) Pick(call *Call) (Attempt, error) {
	now := time.Now()
	v := b.viewAt(now)
	policy := v.table.Plan.GetPolicy()
	if limit := policy.GetRateLimit(); call.Table == nil && !b.limits.admit(limit, now) {
		return Attempt{}, fmt.Errorf("%w: %d calls a second", ErrLimited, limit.PerSecond)
	}
	call.Table = v.table
	call.balancer = b

	backend, err := b.queue.acquire(v, call)
	if err == nil && call.IsStream {
		backend.streams.Add(1)
	}
	return Attempt{Backend: backend, call: call, table: v.table, started: now}, err
}

// acquire chooses an instance, and counts the call as in flight there.
func (v *view) acquire(call *Call) (*Backend, error) {
	chosen, err := v.choose(call)
	if err != nil {
		return nil, err
	}
	if err := chosen.obstacle(); err != nil {
		return nil, err
	}
	if chosen.backend.inFlight.Load() >= v.table.inFlightMax() {
		return nil, errBusy
	}
	chosen.backend.inFlight.Add(1)
	return chosen.backend, nil
}

// StopWaiting gives up the call's place in the circuit breaker's queue, if it has one.
func (c *Call) StopWaiting() {
	if balancer := c.pendingAt.Load(); balancer != nil {
		if granted := balancer.queue.leave(c); granted != nil {
			balancer.release(granted)
		}
	}
}

// TakeRetry reports whether the policy allows another attempt after a failed one, and charges it to the budget.
func (c *Call) TakeRetry() bool {
	c.retries++
	budget := c.Table.retries()
	return c.retries < budget.AttemptsMax && c.balancer.limits.admitRetry(budget, time.Now())
}

// Outcome is what an attempt says about its instance.
type Outcome int

const (
	// Inconclusive means nothing, as when the request was never sent.
	Inconclusive Outcome = iota
	// Success includes errors that are the request's fault.
	Success
	// Failure counts towards an ejection.
	Failure
	// Timeout is a failure without any response.
	Timeout
)

// Attempt is a call in flight to one instance.
type Attempt struct {
	Backend      *Backend
	call         *Call
	table        *Table
	started      time.Time
	hasResponded bool
}

// Exclude takes a delay that the caller has caused out of the latency.
func (a *Attempt) Exclude(delay time.Duration) { a.started = a.started.Add(delay) }

// Responded records the latency at the response's headers, so that a long body does not count.
func (a *Attempt) Responded(outcome Outcome) {
	a.measure(outcome)
	a.hasResponded = true
}

// Finish ends the attempt. It must be called once.
func (a Attempt) Finish(outcome Outcome) {
	backend := a.Backend
	defer backend.balancer.release(backend)
	if a.call.IsStream {
		backend.streams.Add(-1)
	} else if !a.hasResponded {
		a.measure(outcome)
	}
	if outcome == Inconclusive {
		return
	}
	if outcome != Timeout {
		backend.timeouts.Store(0)
	}
	if outcome == Success {
		backend.failures.Store(0)
		return
	}
	a.Avoid()
	limit := a.table.outlier().Failures
	if limit == 0 {
		return
	}
	if backend.failures.Add(1) >= limit {
		backend.balancer.eject(backend)
	}
	if outcome == Timeout && time.Since(a.started) >= countedTimeoutMin && backend.timeouts.Add(1) >= limit {
		backend.balancer.reconnect(backend)
	}
}

// Avoid sends the call's later attempts to other instances.
func (a Attempt) Avoid() { a.call.failedAt.Store(&failedAttempt{a.Backend.ID, a.call.failedAt.Load()}) }

func (a Attempt) measure(outcome Outcome) {
	if outcome == Inconclusive || a.table.Plan.GetPolicy().GetBalancing() != pb.Balancing_BALANCING_PEAK_EWMA {
		return
	}
	now := time.Now()
	elapsed := now.Sub(a.started).Seconds()
	// A quick failure must not attract more calls.
	if known, _ := a.Backend.latency.at(now); outcome == Success || elapsed > known {
		a.Backend.latency.add(elapsed, now)
	}
}
