package quorate

import (
	"context"
	"sync"
	"time"
)

// validity is one uninterrupted period in which a lease is known to be alive. Once it has lapsed, no late response
// revives it, because the application may already have acted on the loss.
type validity struct {
	ctx context.Context
	end context.CancelCauseFunc

	mu       sync.Mutex
	deadline time.Time
	timer    *time.Timer
}

func newValidity(parent context.Context, deadline time.Time) *validity {
	v := &validity{deadline: deadline}
	v.ctx, v.end = context.WithCancelCause(parent)
	v.timer = time.AfterFunc(time.Until(deadline), func() { v.remaining() })
	return v
}

// remaining returns the time that is left, or 0. It reads the clock, because the timer is late after a pause.
func (v *validity) remaining() time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.remainingLocked()
}

func (v *validity) remainingLocked() time.Duration {
	left := time.Until(v.deadline)
	if left <= 0 || v.ctx.Err() != nil {
		// If another goroutine is ending the context, this waits until all its children have ended too.
		v.end(ErrLost)
		return 0
	}
	return left
}

// extend moves the deadline forward, and returns false if the period has already ended.
func (v *validity) extend(deadline time.Time) bool {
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

// heldContext is the context of one thing that is held in a period. It reads the clock whenever it is asked, so that
// it agrees with Valid even directly after a pause.
type heldContext struct {
	context.Context
	cancel context.CancelCauseFunc
	period *validity
}

func (v *validity) newHeldContext() *heldContext {
	ctx, cancel := context.WithCancelCause(v.ctx)
	return &heldContext{Context: ctx, cancel: cancel, period: v}
}

func (h *heldContext) Done() <-chan struct{} {
	h.period.remaining()
	return h.Context.Done()
}

func (h *heldContext) Err() error {
	h.period.remaining()
	return h.Context.Err()
}

// end ends the context. A lapse that has not been noticed yet remains the cause.
func (h *heldContext) end(cause error) {
	h.period.remaining()
	h.cancel(cause)
}

func (h *heldContext) remaining() time.Duration {
	if left := h.period.remaining(); h.Context.Err() == nil {
		return left
	}
	return 0
}
