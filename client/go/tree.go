package quorate

import (
	"context"
	"errors"
	"path"
	"slices"

	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// deleteTreeMax is the most nodes that the cluster deletes in one transaction.
const deleteTreeMax = 100_000

// CreateWithParents is like [Client.Create], but also creates the missing ancestors below the chroot, in the same
// transaction. They are persistent, have no data, and grant all permissions.
func (c *Client) CreateWithParents(
	ctx context.Context, path string, data []byte, options ...CreateOption,
) (string, error) {
	created, err := c.createWithParents(ctx, path, data, options)
	return created.Path, err
}

// Put sets a node's data whatever its version. It creates the node and its ancestors if they are missing.
func (c *Client) Put(ctx context.Context, path string, data []byte) (*Stat, error) {
	for {
		if stat, err := c.Set(ctx, path, data, AnyVersion); !errors.Is(err, ErrNoNode) {
			return stat, err
		}
		if created, err := c.createWithParents(ctx, path, data, nil); !errors.Is(err, ErrNodeExists) {
			return created.Stat, err
		}
	}
}

// DeleteTree deletes a node and its descendants in one transaction, and returns their number. It fails with
// [ErrTooLarge] if there are more than 100,000.
func (c *Client) DeleteTree(ctx context.Context, path string) (int, error) {
	return c.deleteTree(ctx, c.root.toServer(path))
}

func (c *Client) deleteTree(ctx context.Context, serverPath string) (int, error) {
	tree := &pb.DeleteRecursive{Path: serverPath, Limit: deleteTreeMax}
	request := &sessionpb.Request{Operation: &sessionpb.Request_DeleteRecursive{DeleteRecursive: tree}}
	reply, err := c.perform(ctx, request)
	return int(reply.GetWrite().GetDeletedRecursive()), err
}

// Tree returns a node and all descendants that the client may read, by their paths. The result is not a snapshot: it
// may reflect some writes after the nodes' Zxid. A [Cache] always has a snapshot.
func (c *Client) Tree(ctx context.Context, path string) (map[string]Node, error) {
	nodes := map[string]Node{}
	if err := c.scan(ctx, path, func(path string, node Node) { nodes[path] = node }); err != nil {
		return nil, err
	}
	return nodes, nil
}

// scan visits a subtree. Its pages have calls of their own, so that they do not delay the session's requests.
func (c *Client) scan(ctx context.Context, path string, visit func(string, Node)) error {
	root, err := c.Get(ctx, path)
	if err != nil {
		return err
	}
	visit(path, root)
	var last *string
	for hasMore := root.Stat.NumChildren > 0; hasMore; {
		request := &pb.ScanRequest{Path: c.root.toServer(path), WithData: true, After: last}
		page, err := call(ctx, c, func(ctx context.Context) (*pb.ScanResponse, error) {
			return pb.NewZnodesClient(c.conn).Scan(ctx, request)
		})
		if err != nil {
			return err
		}
		for _, node := range page.Nodes {
			last = &node.Path
			if node.Stat != nil {
				visit(c.root.toClient(node.Path), Node{Data: node.Data, Stat: node.Stat, Zxid: root.Zxid})
			}
		}
		hasMore = page.More
	}
	return nil
}

func (c *Client) createWithParents(
	ctx context.Context, target string, data []byte, options []CreateOption,
) (Result, error) {
	// The added character stands for a sequence number, which may follow a slash.
	if err := checkPath(target + "0"); err != nil {
		return Result{}, checkPath(target)
	}
	parent := c.root.toServer(path.Dir(target))
	var missing []string
	for {
		var ops []Op
		for _, ancestor := range missing {
			ops = append(ops, OpCreate(ancestor, nil).withoutChroot())
		}
		results, err := c.Txn(ctx, append(ops, OpCreate(target, data, options...))...)
		if err == nil {
			return results[len(missing)], nil
		}
		// Another client may have created an ancestor meanwhile.
		isRace := errors.Is(err, ErrNodeExists) && int(failure.From(err).Detail.GetOperation()) < len(missing)
		if !isRace && !errors.Is(err, ErrNoNode) {
			return Result{}, err
		}
		if missing, err = c.missingNodes(ctx, c.root.toServer("/"), parent); err != nil {
			return Result{}, err
		}
	}
}

// missingNodes returns which of a node and its ancestors do not exist, from the top. It fails if top is among them.
func (c *Client) missingNodes(ctx context.Context, top, node string) ([]string, error) {
	var missing []string
	for ; ; node = path.Dir(node) {
		_, err := c.perform(ctx, existsRequest(node))
		// A client may be allowed to create children of a node that it cannot read.
		if err == nil || errors.Is(err, ErrPermissionDenied) && len(missing) > 0 {
			slices.Reverse(missing)
			return missing, nil
		}
		if !errors.Is(err, ErrNoNode) || node == top {
			return nil, err
		}
		missing = append(missing, node)
	}
}

func checkPath(node string) error {
	if !path.IsAbs(node) || path.Clean(node) != node {
		return failure.BadArguments("path %q must be absolute, without empty or relative parts", node)
	}
	return nil
}
