package quorate

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// KeptNode is an ephemeral node that the client creates again whenever it is lost or deleted.
type KeptNode struct {
	task   task
	latest atomic.Pointer[Ephemeral]
}

// KeepEphemeral creates an ephemeral node like [Client.Ephemeral], and keeps it until the result is closed. If the path
// is taken or the parent is missing when the node should return, the client logs that and keeps trying.
func (c *Client) KeepEphemeral(
	ctx context.Context, path string, data []byte, options ...CreateOption,
) (*KeptNode, error) {
	claim := newEphemeralClaim(c.root, path, data, options)
	k := &KeptNode{}
	if err := k.task.start(ctx, c, func() error { return k.run(c, claim) }); err != nil {
		return nil, err
	}
	return k, nil
}

// Path returns the path of the latest node. A sequential node gets a new number each time.
func (k *KeptNode) Path() string { return k.latest.Load().Path() }

// Valid reports whether the node is known to exist now.
func (k *KeptNode) Valid() bool { return k.task.ctx.Err() == nil && k.latest.Load().Valid() }

// Context returns a context that ends when the client has stopped keeping the node, which an outage does not cause.
func (k *KeptNode) Context() context.Context { return k.task.ctx }

// Close deletes the node, like that of an [Ephemeral].
func (k *KeptNode) Close() error {
	k.task.stop(ErrClosed)
	<-k.task.done
	return k.task.releaseErr
}

func (k *KeptNode) run(c *Client, claim ephemeralClaim) error {
	ctx := k.task.ctx
	for phase := requesting; ; phase = maintaining {
		node, err := c.ephemeral(ctx, phase, claim)
		if phase == maintaining && (errors.Is(err, ErrNodeExists) || errors.Is(err, ErrNoNode)) {
			c.faults.report("cannot create an ephemeral node again", err)
			sleep(ctx, time.Second)
			continue
		}
		if err != nil {
			return err
		}
		if k.latest.Swap(node) == nil {
			close(k.task.ready)
		}
		select {
		case <-node.Context().Done():
		case <-ctx.Done():
		}
		k.task.releaseErr = node.Close()
	}
}
