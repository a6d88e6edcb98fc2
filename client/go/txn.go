package quorate

import (
	"context"

	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// Op is an operation or a guard of a transaction.
type Op struct {
	encode func(chroot) *pb.MultiOperation
	// acknowledged is set instead of encode by OpAck, which takes several of the cluster's operations.
	acknowledged *Delivery
}

// Result is the result of one [Op].
type Result struct {
	// Path is the path of a created node.
	Path string
	// Stat is the metadata of a node that was created or set.
	Stat *Stat
}

// Txn applies all operations or none, and returns one result for each. If a guard does not hold, it fails with
// [ErrGuardFailed]. The Detail of an [Error] has the index of the operation that failed.
func (c *Client) Txn(ctx context.Context, ops ...Op) (results []Result, err error) {
	var operations []*pb.MultiOperation
	// indexes has the index in ops of each of the operations.
	var indexes []uint32
	for index, op := range ops {
		steps := []Op{op}
		if op.acknowledged != nil {
			steps = op.acknowledged.removal()
			finish := op.acknowledged.beginAck()
			defer func() { finish(err) }()
		}
		for _, step := range steps {
			if step.encode == nil {
				return nil, failure.BadArguments("operation %d is empty", index)
			}
			operation := step.encode(c.root)
			if err := rejectEphemeral(operation.GetCreate()); err != nil {
				return nil, err
			}
			operations = append(operations, operation)
			indexes = append(indexes, uint32(index))
		}
	}
	multi := &pb.Multi{Operations: operations}
	reply, err := c.perform(ctx, &sessionpb.Request{Operation: &sessionpb.Request_Multi{Multi: multi}})
	if detail := reply.GetError(); detail != nil && detail.Operation != nil && int(*detail.Operation) < len(indexes) {
		detail.Operation = &indexes[*detail.Operation]
	}
	for position, result := range reply.GetWrite().GetMulti().GetResults() {
		if int(indexes[position]) < len(results) {
			continue
		}
		if created := result.GetCreated(); created != nil {
			results = append(results, Result{Path: c.root.toClient(created.Path), Stat: created.Stat})
		} else {
			results = append(results, Result{Stat: result.GetDataSet()})
		}
	}
	return results, err
}

// OpCreate is [Client.Create] in a transaction.
func OpCreate(path string, data []byte, options ...CreateOption) Op {
	return Op{encode: func(root chroot) *pb.MultiOperation {
		return &pb.MultiOperation{Operation: &pb.MultiOperation_Create{Create: newNode(root, path, data, options)}}
	}}
}

// OpSet is [Client.Set] in a transaction.
func OpSet(path string, data []byte, version int32) Op {
	return Op{encode: func(root chroot) *pb.MultiOperation {
		set := &pb.SetData{Path: root.toServer(path), Data: data, Version: &version}
		return &pb.MultiOperation{Operation: &pb.MultiOperation_SetData{SetData: set}}
	}}
}

// OpDelete is [Client.Delete] in a transaction.
func OpDelete(path string, version int32) Op {
	return Op{encode: func(root chroot) *pb.MultiOperation {
		deletion := &pb.Delete{Path: root.toServer(path), Version: &version}
		return &pb.MultiOperation{Operation: &pb.MultiOperation_Delete{Delete: deletion}}
	}}
}

// OpCheck requires that a node has the given version, and otherwise fails with [ErrBadVersion] or [ErrNoNode].
func OpCheck(path string, version int32) Op {
	return Op{encode: func(root chroot) *pb.MultiOperation {
		check := &pb.Check{Path: root.toServer(path), Version: &version}
		return &pb.MultiOperation{Operation: &pb.MultiOperation_Check{Check: check}}
	}}
}

// GuardAbsent requires that no node exists at path.
func GuardAbsent(path string) Op {
	return guard(path, func(path string) *pb.Guard {
		return &pb.Guard{Condition: &pb.Guard_Absent{Absent: path}}
	})
}

// GuardCreated requires that a node's Stat has this Czxid, so that the node was not replaced.
func GuardCreated(path string, czxid uint64) Op {
	return guard(path, func(path string) *pb.Guard {
		return &pb.Guard{Condition: &pb.Guard_Created{Created: &pb.NodeAtZxid{Path: path, Zxid: czxid}}}
	})
}

// GuardModified requires that a node's Stat has this Mzxid, so that the node was neither set nor replaced.
func GuardModified(path string, mzxid uint64) Op {
	return guard(path, func(path string) *pb.Guard {
		return &pb.Guard{Condition: &pb.Guard_Modified{Modified: &pb.NodeAtZxid{Path: path, Zxid: mzxid}}}
	})
}

// GuardLock requires that the lock at path is held with this fencing token. The holder itself uses [Lock.Guard].
func GuardLock(path string, token uint64) Op {
	return guard(path, func(path string) *pb.Guard {
		return &pb.Guard{Condition: &pb.Guard_Lock{Lock: &pb.LockHeld{Path: path, Token: token}}}
	})
}

func guard(path string, condition func(serverPath string) *pb.Guard) Op {
	return Op{encode: func(root chroot) *pb.MultiOperation {
		return &pb.MultiOperation{Operation: &pb.MultiOperation_Guard{Guard: condition(root.toServer(path))}}
	}}
}

// withoutChroot marks the operation's path as the server's own.
func (op Op) withoutChroot() Op {
	return Op{encode: func(chroot) *pb.MultiOperation { return op.encode("") }}
}
