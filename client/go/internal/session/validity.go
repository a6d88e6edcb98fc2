package session

import (
	"context"
	"sync"
	"time"

	"quorate.invalid/quorate/internal/failure"
)

// Validity is one uninterrupted period in which a session is known to be alive. Once it has lapsed, no late response
// revives it, because the application may already have acted on the loss.
type Validity struct {
	ctx context.Context
	end context.CancelCauseFunc

	mu       sync.Mutex
	deadline time.Time
	timer    *time.Timer
}

// NewValidity starts a period, which also ends with parent.
func NewValidity(parent context.Context, deadline time.Time) *Validity {
	v := &Validity{deadline: deadline}
	v.ctx, v.end = context.WithCancelCause(parent)
	v.timer = time.AfterFunc(time.Until(deadline), func() { v.Remaining() })
	return v
}

// Remaining returns the time that is left, or 0. It reads the clock, because the timer is late after a pause.
func (v *Validity) Remaining() time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.remainingLocked()
}

func (v *Validity) remainingLocked() time.Duration {
	left := time.Until(v.deadline)
	if left <= 0 || v.ctx.Err() != nil {
		// If another goroutine is ending the context, this waits until all its children have ended too.
		v.end(failure.ErrLost)
		return 0
	}
	return left
}

// Done returns a channel that is closed when the period ends.
func (v *Validity) Done() <-chan struct{} { return v.ctx.Done() }

// extend moves the deadline forward, and returns false if the period has already ended.
func (v *Validity) extend(deadline time.Time) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.remainingLocked() == 0 {
		return false
	}
	if deadline.After(v.deadline) {
		v.deadline = deadline
		v.timer.Reset(time.Until(deadline))
	}
	return true
}

// HeldContext is the context of one thing that is held in a period. It reads the clock whenever it is asked, so that
// it agrees with Valid even directly after a pause.
type HeldContext struct {
	context.Context
	cancel context.CancelCauseFunc
	period *Validity
}

// NewHeldContext returns a context that ends with the period at the latest.
func (v *Validity) NewHeldContext() *HeldContext {
	ctx, cancel := context.WithCancelCause(v.ctx)
	return &HeldContext{Context: ctx, cancel: cancel, period: v}
}

// Child returns a context that ends with this one at the latest.
func (h *HeldContext) Child() *HeldContext {
	ctx, cancel := context.WithCancelCause(h.Context)
	return &HeldContext{Context: ctx, cancel: cancel, period: h.period}
}

func (h *HeldContext) Done() <-chan struct{} {
	h.period.Remaining()
	return h.Context.Done()
}

func (h *HeldContext) Err() error {
	h.period.Remaining()
	return h.Context.Err()
}

// End ends the context. A lapse that has not been noticed yet remains the cause.
func (h *HeldContext) End(cause error) {
	h.period.Remaining()
	h.cancel(cause)
}

// Remaining returns the time that is left without another heartbeat, or 0 if the context has ended.
func (h *HeldContext) Remaining() time.Duration {
	if left := h.period.Remaining(); h.Context.Err() == nil {
		return left
	}
	return 0
}
