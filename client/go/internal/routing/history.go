package routing

import (
	"math"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// An instance's nth ejection lasts n times as long as its first, up to this factor. The count restarts after as
	// many first ejections' worth of time without one.
	ejectionFactorMax = 10
	// slowStartShareMin is the part of its weight with which an instance returns from an ejection.
	slowStartShareMin = 0.1
	// slowStartTick is how often weights grow during a slow start.
	slowStartTick = 250 * time.Millisecond
	// latencyDecay is the time constant of the moving average of latencies.
	latencyDecay = 10 * time.Second
)

// history is what a caller has learnt from its calls to one instance. It outlasts a connection.
type history struct {
	// inFlight includes the streams.
	inFlight, streams atomic.Int64
	// These count consecutive outcomes.
	failures, timeouts atomic.Uint32
	latency            peakAverage

	// The balancer's mutex guards these.
	ejections    int
	ejectedUntil time.Time
}

func (h *history) isEjected(now time.Time) bool { return now.Before(h.ejectedUntil) }

func (h *history) eject(base time.Duration, now time.Time) {
	if now.Sub(h.ejectedUntil) >= ejectionFactorMax*base {
		h.ejections = 0
	}
	h.ejections = min(h.ejections+1, ejectionFactorMax)
	h.ejectedUntil = now.Add(time.Duration(h.ejections) * base)
	h.failures.Store(0)
}

// share returns the part of its weight that the instance has, and when that or its ejection next changes, if ever.
func (h *history) share(slowStart time.Duration, now time.Time) (float64, time.Time) {
	if h.isEjected(now) {
		return 1, h.ejectedUntil
	}
	if h.ejections == 0 || now.Sub(h.ejectedUntil) >= slowStart {
		return 1, time.Time{}
	}
	return max(float64(now.Sub(h.ejectedUntil))/float64(slowStart), slowStartShareMin), now.Add(slowStartTick)
}

// peakAverage is a moving average that follows a peak at once. It decays even without calls, so that an instance that
// was once slow is tried again.
type peakAverage struct {
	mu       sync.Mutex
	seconds  float64
	measured time.Time
}

func (a *peakAverage) at(now time.Time) (seconds float64, isKnown bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.seconds * a.keptAt(now), !a.measured.IsZero()
}

func (a *peakAverage) add(seconds float64, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	kept := a.keptAt(now)
	a.seconds = max(seconds, a.seconds*kept+seconds*(1-kept))
	a.measured = now
}

func (a *peakAverage) keptAt(now time.Time) float64 {
	return math.Exp(-float64(now.Sub(a.measured)) / float64(latencyDecay))
}
