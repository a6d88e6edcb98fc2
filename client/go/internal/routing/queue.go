package routing

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

// queue has the calls that wait for capacity under the circuit breaker, oldest first. The policy limits its length.
type queue struct {
	// mu also makes choosing an instance and counting the call one step. It is taken before the balancer's mutex.
	mu    sync.Mutex
	calls []*Call
	// hasCalls spares calls the mutex while there is no circuit breaker.
	hasCalls atomic.Bool
}

// acquire returns the instance for a call, or makes the call wait if there is no capacity.
func (q *queue) acquire(v *view, call *Call) (*Backend, error) {
	breaker := v.table.Plan.GetPolicy().GetCircuitBreaker()
	if breaker == nil && call.pendingAt.Load() == nil {
		return v.acquire(call)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if call.granted != nil {
		return q.remove(call), nil
	}
	backend, err := v.acquire(call)
	if err != errBusy {
		q.remove(call)
		return backend, err
	}
	if call.pendingAt.Load() == nil {
		if int64(len(q.calls)) >= int64(breaker.GetPending()) {
			return nil, fmt.Errorf("%w: %d calls may wait for a busy instance", ErrLimited, breaker.GetPending())
		}
		call.pendingAt.Store(call.balancer)
		q.calls = append(q.calls, call)
		q.hasCalls.Store(true)
	}
	return nil, ErrWait
}

// release ends a call, and reports whether others were waiting. It reserves the capacity for the oldest call that can use
// it, because a new call would take the capacity before that one has woken up.
func (q *queue) release(v *view, backend *Backend) bool {
	if v.table.Plan.GetPolicy().GetCircuitBreaker() == nil {
		backend.inFlight.Add(-1)
		return q.hasCalls.Load()
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	backend.inFlight.Add(-1)
	for index, call := range q.calls {
		if granted, err := v.acquire(call); err == nil {
			call.granted = granted
			q.delete(index)
			return true
		}
	}
	return len(q.calls) > 0
}

// leave ends a call's wait, and returns the instance that was reserved for it, if any.
func (q *queue) leave(call *Call) *Backend {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.remove(call)
}

func (q *queue) remove(call *Call) *Backend {
	if index := slices.Index(q.calls, call); index >= 0 {
		q.delete(index)
	}
	granted := call.granted
	call.granted = nil
	call.pendingAt.Store(nil)
	return granted
}

func (q *queue) delete(index int) {
	q.calls = slices.Delete(q.calls, index, index+1)
	q.hasCalls.Store(len(q.calls) > 0)
}
