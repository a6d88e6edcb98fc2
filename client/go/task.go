package quorate

import (
	"cmp"
	"context"
	"sync/atomic"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
)

// task is the goroutine that keeps a registration, a kept node or a cache going, from one session to the next.
type task struct {
	ctx  context.Context
	stop context.CancelCauseFunc
	// ready is closed once the task's handle can be returned, and done once the goroutine has ended.
	ready, done chan struct{}
	// retried is the error after which the task is retrying. The task's context leads retry to it.
	retried atomic.Pointer[Error]
}

type taskKey struct{}

// lastError returns the fault that the task is waiting out, or nil.
func (t *task) lastError() error {
	if err := t.retried.Load(); err != nil {
		return err
	}
	return nil
}

// setLastError records a fault in the task to which ctx belongs, if there is one.
func setLastError(ctx context.Context, err *Error) {
	if t, ok := ctx.Value(taskKey{}).(*task); ok {
		t.retried.Store(err)
	}
}

// close stops the task, and waits for its goroutine.
func (t *task) close() {
	t.stop(ErrClosed)
	<-t.done
}

// start runs the task, and waits until it is ready. If ctx ends first, the task releases what it has requested.
func (t *task) start(ctx context.Context, c *Client, run func() error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	t.ctx, t.stop = context.WithCancelCause(context.WithValue(c.open, taskKey{}, t))
	t.ready = make(chan struct{})
	t.done = make(chan struct{})
	err := c.spawn(func() {
		t.stop(run())
		close(t.done)
	})
	if err != nil {
		return err
	}
	select {
	case <-t.ready:
		return nil
	case <-t.ctx.Done():
		// A handle that has ended at once reports that itself.
		if async.IsDone(t.ready) {
			return nil
		}
		return context.Cause(t.ctx)
	case <-ctx.Done():
		err := context.Cause(ctx)
		if ctx.Err() == context.DeadlineExceeded {
			err = failure.After(err, cmp.Or(t.lastError(), c.session.Outage()))
		}
		t.close()
		return err
	}
}
