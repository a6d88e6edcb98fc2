package quorate

import (
	"context"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// Ephemeral is a node that exists until its handle is closed or lost. A lost node is not created again,
// unlike a [KeptNode].
type Ephemeral struct{ handle }

// Ephemeral creates an ephemeral node, and fails like [Client.Create].
func (c *Client) Ephemeral(ctx context.Context, path string, data []byte, options ...CreateOption) (*Ephemeral, error) {
	return c.ephemeral(ctx, failure.Requesting, newEphemeralNode(c.root, path, data, options))
}

// Path returns the node's path, with its number if it is sequential.
func (e *Ephemeral) Path() string { return e.client.root.toClient(e.node) }

// Guard makes a transaction fail unless this node still exists.
func (e *Ephemeral) Guard() Op { return e.guardNode() }

func (c *Client) ephemeral(ctx context.Context, phase failure.Phase, node *pb.Create) (*Ephemeral, error) {
	e := &Ephemeral{}
	request := &sessionpb.Claim{Subject: &sessionpb.Claim_Node{Node: node}}
	if err := e.acquire(ctx, c, phase, session.UntilHeld, request); err != nil {
		return nil, err
	}
	return e, nil
}

func newEphemeralNode(root chroot, path string, data []byte, options []CreateOption) *pb.Create {
	node := newNode(root, path, data, options)
	node.TtlMs = 0
	if node.Mode == pb.CreateMode_CREATE_MODE_PERSISTENT_SEQUENTIAL {
		node.Mode = pb.CreateMode_CREATE_MODE_EPHEMERAL_SEQUENTIAL
	} else {
		node.Mode = pb.CreateMode_CREATE_MODE_EPHEMERAL
	}
	return node
}
