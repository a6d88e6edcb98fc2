package quorate

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
)

// recreateDelay is the time between two attempts to create a node whose path is taken, or whose parent is missing.
const recreateDelay = time.Second

// KeptNode is an ephemeral node that the client creates again whenever it is lost or deleted.
type KeptNode struct {
	task   task
	latest atomic.Pointer[Ephemeral]
	// data is what a new node gets. The semaphore writing guards it, so that no Set is missed by a creation.
	data    []byte
	writing chan struct{}
}

// KeepEphemeral creates an ephemeral node like [Client.Ephemeral], and keeps it until the result is closed.
//
// If another session's ephemeral node has the path, as after a restart of the process, it waits a little over one TTL for
// that node to expire. If the path is taken or the parent is missing when a lost node should return, the client logs
// that and keeps trying.
func (c *Client) KeepEphemeral(
	ctx context.Context, path string, data []byte, options ...CreateOption,
) (*KeptNode, error) {
	node := newEphemeralNode(c.root, path, nil, options)
	k := &KeptNode{data: bytes.Clone(data), writing: make(chan struct{}, 1)}
	if err := k.task.start(ctx, c, func() error { return k.run(c, node) }); err != nil {
		return nil, err
	}
	return k, nil
}

// Set replaces the node's data, which every later node gets too. While there is no node, it waits for the next.
func (k *KeptNode) Set(ctx context.Context, data []byte) error {
	var delays async.Backoff
	for k.task.ctx.Err() == nil {
		err := k.exclusively(ctx, func() error {
			node := k.latest.Load()
			if !node.Valid() {
				return ErrGuardFailed
			}
			_, err := node.client.Txn(ctx, node.Guard(), OpSet(node.node, data, AnyVersion).withoutChroot())
			if err == nil || errors.Is(err, ErrOutcomeUnknown) {
				k.data = bytes.Clone(data)
			}
			return err
		})
		if !errors.Is(err, ErrGuardFailed) {
			return err
		}
		async.Sleep(ctx, delays.Next())
	}
	return context.Cause(k.task.ctx)
}

// Path returns the path of the latest node. A sequential node gets a new number each time.
func (k *KeptNode) Path() string { return k.latest.Load().Path() }

// Valid reports whether the node is known to exist now.
func (k *KeptNode) Valid() bool { return k.task.ctx.Err() == nil && k.latest.Load().Valid() }

// Context returns a context that ends when the client has stopped keeping the node, which an outage does not cause.
func (k *KeptNode) Context() context.Context { return k.task.ctx }

// Close deletes the node, like that of an [Ephemeral].
func (k *KeptNode) Close() error {
	k.task.close()
	return k.latest.Load().Close()
}

func (k *KeptNode) run(c *Client, node *pb.Create) error {
	ctx := k.task.ctx
	// A dead client's session lasts somewhat longer than its TTL.
	predecessorGoneAt := time.Now().Add(c.session.TTL()*6/5 + 2*recreateDelay)
	for phase := failure.Requesting; ; {
		err := k.exclusively(ctx, func() error {
			node.Data = k.data
			created, err := c.ephemeral(ctx, phase, node)
			if err == nil && k.latest.Swap(created) == nil {
				close(k.task.ready)
			}
			return err
		})
		isTaken := errors.Is(err, ErrNodeExists)
		switch {
		case err == nil:
			phase = failure.Maintaining
			select {
			case <-k.latest.Load().Context().Done():
			case <-ctx.Done():
			}
			k.latest.Load().release()
		case phase == failure.Maintaining && (isTaken || errors.Is(err, ErrNoNode)),
			isTaken && time.Now().Before(predecessorGoneAt) && c.mayExpire(ctx, node.Path):
			setLastError(ctx, failure.From(err))
			c.faults.Report("cannot create an ephemeral node yet", err)
			async.Sleep(ctx, recreateDelay)
		default:
			return err
		}
	}
}

func (k *KeptNode) exclusively(ctx context.Context, write func() error) error {
	select {
	case k.writing <- struct{}{}:
		defer func() { <-k.writing }()
		return write()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// mayExpire reports whether a node is gone, or belongs to another session.
func (c *Client) mayExpire(ctx context.Context, serverPath string) bool {
	reply, err := c.perform(ctx, existsRequest(serverPath))
	owner := reply.GetRead().GetExists().GetEphemeralOwner()
	return errors.Is(err, ErrNoNode) || owner != 0 && owner != c.session.ID()
}
