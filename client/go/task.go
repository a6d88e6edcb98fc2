package quorate

import (
	"cmp"
	"context"
)

// task is the goroutine that owns what a handle holds, from the request to the release, so that no path leaks it.
type task struct {
	ctx  context.Context
	stop context.CancelCauseFunc
	// ready is closed once the handle can be returned, and done once releaseErr is set.
	ready, done chan struct{}
	releaseErr  error
	obstacle    obstacle
}

// start runs the task, and waits until it is ready. If ctx ends first, the task cleans up in the background.
func (t *task) start(ctx context.Context, c *Client, run func() error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	t.ctx, t.stop = context.WithCancelCause(context.WithValue(c.open, obstacleKey{}, &t.obstacle))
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
		if isDone(t.ready) {
			return nil
		}
		return context.Cause(t.ctx)
	case <-ctx.Done():
		err := context.Cause(ctx)
		if ctx.Err() == context.DeadlineExceeded {
			err = after(err, cmp.Or(t.obstacle.load(), c.outage()))
		}
		t.stop(ErrClosed)
		return err
	}
}
