// Package async has the signals and delays with which the library's goroutines wait.
package async

import (
	"context"
	"math/rand/v2"
	"time"
)

// Wakeup wakes one goroutine. Notifications that it has not taken yet are merged.
type Wakeup chan struct{}

func NewWakeup() Wakeup { return make(Wakeup, 1) }

func (w Wakeup) Notify() {
	select {
	case w <- struct{}{}:
	default:
	}
}

// Broadcast wakes all goroutines that wait for a change of some state. That state's mutex guards it.
type Broadcast struct{ waiting chan struct{} }

func (b *Broadcast) Next() <-chan struct{} {
	if b.waiting == nil {
		b.waiting = make(chan struct{})
	}
	return b.waiting
}

func (b *Broadcast) Notify() {
	if b.waiting != nil {
		close(b.waiting)
		b.waiting = nil
	}
}

func IsDone(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// The delays of a Backoff stay short, because a session may be running out.
const (
	backoffMin = 20 * time.Millisecond
	backoffMax = 500 * time.Millisecond
	// A stream that has lasted this long has worked, so its end begins a new series of failures.
	stableAfter = time.Second
)

// Backoff produces growing delays with jitter.
type Backoff struct{ limit time.Duration }

func (b *Backoff) Next() time.Duration {
	b.limit = min(max(2*b.limit, backoffMin), backoffMax)
	return Jitter(b.limit)
}

// Jitter returns a random delay from half of limit up to limit.
func Jitter(limit time.Duration) time.Duration { return limit/2 + rand.N(limit/2+1) }

// NextAfter returns the delay after a stream that has ended at the given age.
func (b *Backoff) NextAfter(age time.Duration) time.Duration {
	if age > stableAfter {
		b.limit = 0
	}
	return b.Next()
}

// Sleep returns false if ctx ends first.
func Sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}
