package quorate

import (
	"context"
	"errors"

	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// AnyVersion makes a write unconditional.
const AnyVersion int32 = -1

// Stat is a node's metadata.
//
//	Version, Cversion, Aversion int32  // count the changes to its data, its children and its ACL
//	Czxid, Mzxid, Pzxid         uint64 // the writes that created it, last set it, and last changed its children
//	CtimeMs, MtimeMs            int64  // when it was created and last set, in Unix milliseconds
//	EphemeralOwner              uint64 // the session of an ephemeral node, or 0
//	DataLength, NumChildren     int32
type Stat = pb.Stat

// ACLEntry grants permissions to an identity.
//
//	Permissions uint32 // PermitRead, PermitWrite and so on
//	Scheme      string // such as "world", "digest" or "x509"
//	Id          string // such as "anyone"
type ACLEntry = pb.AclEntry

// The bits of an [ACLEntry]'s Permissions.
const (
	PermitRead uint32 = 1 << iota
	PermitWrite
	PermitCreate
	PermitDelete
	PermitAdmin
	PermitAll = PermitRead | PermitWrite | PermitCreate | PermitDelete | PermitAdmin
)

// Node is the result of [Client.Get].
type Node struct {
	// Data is nil for a node with null data.
	Data []byte
	Stat *Stat
	// Zxid is the last write that the read reflects. Pass it to [Client.Watch] to get all later changes.
	Zxid uint64
}

// CreateOption changes how a node is created.
type CreateOption func(*pb.Create)

// Sequential appends a rising ten-digit number to the node's name.
func Sequential() CreateOption {
	return func(node *pb.Create) { node.Mode = pb.CreateMode_CREATE_MODE_PERSISTENT_SEQUENTIAL }
}

// WithACL sets the node's access control list. By default it grants all permissions.
func WithACL(entries ...*pb.AclEntry) CreateOption {
	return func(node *pb.Create) { node.Acl = &pb.Acl{Entries: entries} }
}

// Get reads a node. Like all reads, it is linearizable. If it fails with [ErrNoNode], the result still has the Zxid
// from which to watch for the node.
func (c *Client) Get(ctx context.Context, path string) (Node, error) {
	return c.get(ctx, c.root.toServer(path))
}

func (c *Client) get(ctx context.Context, serverPath string) (Node, error) {
	reply, err := c.perform(ctx, getRequest(serverPath))
	node := reply.GetRead().GetData()
	return Node{Data: node.GetData(), Stat: node.GetStat(), Zxid: reply.GetZxid()}, err
}

// Exists returns a node's metadata, or nil if it does not exist, and the zxid from which to watch it.
func (c *Client) Exists(ctx context.Context, path string) (stat *Stat, zxid uint64, err error) {
	reply, err := c.perform(ctx, existsRequest(c.root.toServer(path)))
	if errors.Is(err, ErrNoNode) {
		err = nil
	}
	return reply.GetRead().GetExists(), reply.GetZxid(), err
}

// Children returns the sorted names of a node's children, and the zxid from which to watch them. The zxid also comes
// with [ErrNoNode].
func (c *Client) Children(ctx context.Context, path string) (names []string, zxid uint64, err error) {
	reply, err := c.perform(ctx, listRequest(c.root.toServer(path)))
	for _, child := range reply.GetRead().GetChildren().GetChildren() {
		names = append(names, child.Name)
	}
	return names, reply.GetZxid(), err
}

// Create creates a persistent node, and returns its path. It fails with [ErrNodeExists], or with [ErrNoNode] if the
// parent is missing.
func (c *Client) Create(ctx context.Context, path string, data []byte, options ...CreateOption) (string, error) {
	node := newNode(c.root, path, data, options)
	if err := rejectEphemeral(node); err != nil {
		return "", err
	}
	reply, err := c.perform(ctx, createRequest(node))
	if err != nil {
		return "", err
	}
	return c.root.toClient(reply.GetWrite().GetCreated().GetPath()), nil
}

// Set replaces a node's data if the node has the given version, and otherwise fails with [ErrBadVersion].
func (c *Client) Set(ctx context.Context, path string, data []byte, version int32) (*Stat, error) {
	set := &pb.SetData{Path: c.root.toServer(path), Data: data, Version: &version}
	reply, err := c.perform(ctx, &sessionpb.Request{Operation: &sessionpb.Request_SetData{SetData: set}})
	return reply.GetWrite().GetDataSet(), err
}

// Delete deletes a node if it has the given version. It fails with [ErrNotEmpty] if the node has children.
func (c *Client) Delete(ctx context.Context, path string, version int32) error {
	deletion := &pb.Delete{Path: c.root.toServer(path), Version: &version}
	_, err := c.perform(ctx, &sessionpb.Request{Operation: &sessionpb.Request_Delete{Delete: deletion}})
	return err
}

// ACL returns a node's access control list, and its metadata.
func (c *Client) ACL(ctx context.Context, path string) ([]*pb.AclEntry, *Stat, error) {
	get := &pb.GetAcl{Path: c.root.toServer(path)}
	reply, err := c.perform(ctx, &sessionpb.Request{Operation: &sessionpb.Request_GetAcl{GetAcl: get}})
	acl := reply.GetRead().GetAcl()
	return acl.GetAcl().GetEntries(), acl.GetStat(), err
}

// SetACL replaces a node's access control list if its Stat has the given Aversion, and otherwise fails with
// [ErrBadVersion].
func (c *Client) SetACL(ctx context.Context, path string, version int32, entries ...*pb.AclEntry) (*Stat, error) {
	set := &pb.SetAcl{Path: c.root.toServer(path), Acl: &pb.Acl{Entries: entries}, Version: &version}
	reply, err := c.perform(ctx, &sessionpb.Request{Operation: &sessionpb.Request_SetAcl{SetAcl: set}})
	return reply.GetWrite().GetAclSet(), err
}

func newNode(root chroot, path string, data []byte, options []CreateOption) *pb.Create {
	node := &pb.Create{Path: root.toServer(path), Data: data}
	for _, option := range options {
		option(node)
	}
	// Without the slash, the number would be appended to the chroot's own name.
	if path == "/" && node.Mode == pb.CreateMode_CREATE_MODE_PERSISTENT_SEQUENTIAL {
		node.Path = string(root) + "/"
	}
	return node
}

// rejectEphemeral keeps a caller's own option from creating a node that no handle would keep or release.
func rejectEphemeral(node *pb.Create) error {
	switch node.GetMode() {
	case pb.CreateMode_CREATE_MODE_EPHEMERAL, pb.CreateMode_CREATE_MODE_EPHEMERAL_SEQUENTIAL:
		return failure.BadArguments("mode: use Client.Ephemeral for an ephemeral node")
	default:
		return nil
	}
}
