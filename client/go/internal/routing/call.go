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

	// Table is the table of the last pick, or nil.
	Table *Table

	balancer *Balancer
	retries  uint32
	// A stream can end on another goroutine than the one that picks.
	pendingAt atomic.Pointer[Balancer]
	failedAt  atomic.Pointer[Backend]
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

	backend, err := v.acquire(call)
	if err == errBusy && call.pendingAt.Swap(b) == nil {
		if limit := policy.GetCircuitBreaker().GetPending(); b.pending.Add(1) > int64(limit) {
			call.StopWaiting()
			return Attempt{}, fmt.Errorf("%w: %d calls may wait for a busy instance", ErrLimited, limit)
		}
		// A call that has ended since the first try did not see this one waiting.
		backend, err = v.acquire(call)
	}
	if err == errBusy {
		return Attempt{}, ErrWait
	}
	call.StopWaiting()
	return Attempt{Backend: backend, call: call, table: v.table, started: now}, err
}

// acquire chooses an instance, and counts the call as in flight there.
func (v *view) acquire(call *Call) (*Backend, error) {
	// Only the circuit breaker needs the choice and the count to be one step.
	if v.table.Plan.GetPolicy().GetCircuitBreaker() != nil {
		call.balancer.acquiring.Lock()
		defer call.balancer.acquiring.Unlock()
	}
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
	if balancer := c.pendingAt.Swap(nil); balancer != nil {
		balancer.pending.Add(-1)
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
	Backend *Backend
	call    *Call
	table   *Table
	started time.Time
}

// Finish ends the attempt. It must be called once.
func (a Attempt) Finish(outcome Outcome) {
	backend := a.Backend
	defer backend.balancer.release(backend)
	if outcome == Inconclusive {
		return
	}
	if a.table.Plan.GetPolicy().GetBalancing() == pb.Balancing_BALANCING_PEAK_EWMA {
		a.measure(outcome)
	}
	if outcome != Timeout {
		backend.timeouts.Store(0)
	}
	if outcome == Success {
		backend.failures.Store(0)
		return
	}
	a.call.failedAt.Store(backend)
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

func (a Attempt) measure(outcome Outcome) {
	now := time.Now()
	elapsed := now.Sub(a.started).Seconds()
	// A quick failure must not attract more calls.
	if known, _ := a.Backend.latency.at(now); outcome == Success || elapsed > known {
		a.Backend.latency.add(elapsed, now)
	}
}
