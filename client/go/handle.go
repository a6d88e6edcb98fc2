package quorate

import (
	"context"
	"errors"
	"sync"
	"time"
)

// handle holds one ephemeral node, for a lock or for its own sake. Once it is lost, it stays lost.
type handle struct {
	task task
	// These do not change once the task is ready.
	node *holding
	held *heldContext

	closing  sync.Once
	closeErr error
}

// claim has the steps in which kinds of handles differ.
type claim interface {
	// create makes one attempt to create the node.
	create(context.Context, *holding) error
	// await returns once the node gives the caller what it asked for.
	await(context.Context, *holding) error
	// verify fails with ErrLost if the node is gone.
	verify(context.Context, *holding) error
}

// Context returns a context that ends when the handle is lost or closed. Its [context.Cause] tells which: [ErrLost] or
// [ErrClosed]. During an outage it ends before the cluster can expire the lease.
func (h *handle) Context() context.Context { return h.held }

// Valid reports whether the handle is held. It reads the clock, so it is correct even directly after a pause.
func (h *handle) Valid() bool { return h.ValidFor() > 0 }

// ValidFor returns how long the handle stays valid without another renewal, or 0 if it has ended.
func (h *handle) ValidFor() time.Duration { return h.held.remaining() }

// Close releases the handle, and may be called repeatedly. It fails if no member confirms the release within the TTL.
// The client then keeps trying until the lease has expired.
func (h *handle) Close() error {
	h.closing.Do(func() {
		h.held.end(ErrClosed)
		h.task.stop(ErrClosed)
		select {
		case <-h.task.done:
			h.closeErr = h.task.releaseErr
		case <-time.After(h.node.term.lease.ttl()):
			h.closeErr = after(context.DeadlineExceeded, h.node.client.outage())
		}
	})
	return h.closeErr
}

// acquire returns once the claim is held, and keeps it in the background.
func (h *handle) acquire(ctx context.Context, c *Client, phase phase, claim claim) error {
	return h.task.start(ctx, c, func() error {
		for {
			node, err := retry(h.task.ctx, c, phase, func(ctx context.Context) (*holding, error) {
				return createHolding(ctx, c, claim)
			})
			if err == nil {
				phase = maintaining
				err = h.hold(node, claim)
				h.task.releaseErr = node.release()
			}
			// A waiter that loses its node has held nothing yet, so it can start again.
			if !errors.Is(err, ErrLost) || h.task.ctx.Err() != nil {
				return err
			}
		}
	})
}

// createHolding returns a node that the caller must release.
func createHolding(ctx context.Context, c *Client, claim claim) (*holding, error) {
	c.session.pin()
	term, _, err := c.session.awaitValid(ctx)
	node := &holding{client: c, term: term, doubt: newWakeup()}
	if err == nil {
		err = claim.create(ctx, node)
	}
	if err != nil {
		c.session.unpin()
		return nil, err
	}
	return node, nil
}

// hold returns when the node must be released. It fails if the handle was never held.
func (h *handle) hold(node *holding, claim claim) error {
	ctx := h.task.ctx
	if err := claim.await(ctx, node); err != nil {
		return err
	}
	// In this order, either unblockLock sees the holder, or awaitValid sees that the session is about to end.
	node.isHeld.Store(true)
	defer node.isHeld.Store(false)
	period, err := retry(ctx, node.client, maintaining, func(ctx context.Context) (*validity, error) {
		term, period, err := node.client.session.awaitValid(ctx)
		if err == nil && term != node.term {
			return nil, ErrLost
		}
		return period, err
	})
	if err != nil {
		return err
	}
	h.node = node
	h.held = period.newHeldContext()
	close(h.task.ready)

	for h.held.Err() == nil {
		select {
		case <-h.held.Done():
		case <-ctx.Done():
			h.held.end(ErrClosed)
		case <-node.doubt:
			if err := node.tolerate(h.held, claim.verify(h.held, node)); err != nil {
				h.held.end(err)
			}
		}
	}
	if !node.isGone {
		sleep(ctx, node.term.lease.stopMargin())
	}
	return nil
}
