package quorate

import (
	"bytes"
	"context"
	"errors"

	pb "quorate.invalid/quorate/quoratepb"
)

// Ephemeral is a node that exists until its handle is closed or lost. A lost node is not created again,
// unlike a [KeptNode].
type Ephemeral struct{ handle }

// Ephemeral creates an ephemeral node, and fails like [Client.Create].
func (c *Client) Ephemeral(ctx context.Context, path string, data []byte, options ...CreateOption) (*Ephemeral, error) {
	return c.ephemeral(ctx, requesting, newEphemeralClaim(c.root, path, data, options))
}

// Path returns the node's path, with its number if it is sequential.
func (e *Ephemeral) Path() string { return e.node.client.root.toClient(e.node.path) }

// Guard makes a transaction fail unless this node still exists.
func (e *Ephemeral) Guard() Op { return GuardCreated(e.node.path, e.node.token).withoutChroot() }

func (c *Client) ephemeral(ctx context.Context, phase phase, claim ephemeralClaim) (*Ephemeral, error) {
	e := &Ephemeral{}
	if err := e.acquire(ctx, c, phase, &claim); err != nil {
		return nil, err
	}
	return e, nil
}

type ephemeralClaim struct {
	node *pb.Create
	// isUnreadable is set once the client was denied a read of its own node.
	isUnreadable bool
}

func newEphemeralClaim(root chroot, path string, data []byte, options []CreateOption) ephemeralClaim {
	// The request can outlive a cancelled call, so it needs its own copy of the data.
	node := newNode(root, path, bytes.Clone(data), options)
	node.TtlMs = 0
	if node.Mode == pb.CreateMode_CREATE_MODE_PERSISTENT_SEQUENTIAL {
		node.Mode = pb.CreateMode_CREATE_MODE_EPHEMERAL_SEQUENTIAL
	} else {
		node.Mode = pb.CreateMode_CREATE_MODE_EPHEMERAL
	}
	return ephemeralClaim{node: node}
}

func (e *ephemeralClaim) create(ctx context.Context, node *holding) error {
	calls, err := node.submit(createRequest(e.node))
	if err != nil {
		return err
	}
	return node.awaitCreation(ctx, calls[0])
}

func (e *ephemeralClaim) await(context.Context, *holding) error { return nil }

func (e *ephemeralClaim) verify(ctx context.Context, node *holding) error {
	if !e.isUnreadable {
		if err := node.verify(ctx); !errors.Is(err, ErrPermissionDenied) {
			return err
		}
		e.isUnreadable = true
	}
	return node.verifyByName(ctx)
}
