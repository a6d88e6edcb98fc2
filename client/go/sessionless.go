package quorate

import (
	"context"
	"errors"
	"io"

	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// performWithoutSession makes a session's request as a call of its own, for a client that cannot have a session.
func (c *Client) performWithoutSession(ctx context.Context, request *sessionpb.Request) (*sessionpb.Reply, error) {
	znodes := pb.NewZnodesClient(c.conn)
	switch request.Operation.(type) {
	case *sessionpb.Request_Get, *sessionpb.Request_Exists, *sessionpb.Request_List, *sessionpb.Request_GetAcl:
		return call(ctx, c, func(ctx context.Context) (*sessionpb.Reply, error) {
			result, zxid, err := readOrFindMissing(ctx, znodes, request)
			return &sessionpb.Reply{Zxid: zxid, Outcome: &sessionpb.Reply_Read{Read: result}}, err
		})
	default:
		return write(ctx, c, func(ctx context.Context, id *pb.RequestId) (*sessionpb.Reply, error) {
			result, err := unaryWrite(ctx, znodes, request, id)
			if err != nil {
				return nil, err
			}
			return &sessionpb.Reply{Outcome: &sessionpb.Reply_Write{Write: result}}, nil
		})
	}
}

// readOrFindMissing adds the zxid at which a node is missing, which only Znodes.Exists reports.
func readOrFindMissing(
	ctx context.Context, znodes pb.ZnodesClient, request *sessionpb.Request,
) (*pb.ReadResult, uint64, error) {
	_, path := describeRequest(request)
	for {
		missing := ErrNoNode
		if request.GetExists() == nil {
			result, zxid, err := unaryRead(ctx, znodes, request, path)
			if err == nil {
				return result, zxid, nil
			}
			if missing = fromStatus(err); !errors.Is(missing, ErrNoNode) {
				return nil, 0, err
			}
		}
		response, err := znodes.Exists(ctx, &pb.ExistsRequest{Path: path})
		switch {
		case err != nil:
			return nil, 0, err
		case response.Stat == nil:
			return nil, response.Zxid, missing
		case request.GetExists() != nil:
			return &pb.ReadResult{Result: &pb.ReadResult_Exists{Exists: response.Stat}}, response.Zxid, nil
		// Exists alone takes the empty path for the root.
		case path == "":
			return nil, response.Zxid, missing
		}
	}
}

func unaryRead(
	ctx context.Context, znodes pb.ZnodesClient, request *sessionpb.Request, path string,
) (*pb.ReadResult, uint64, error) {
	switch request.Operation.(type) {
	case *sessionpb.Request_Get:
		response, err := znodes.Get(ctx, &pb.GetRequest{Path: path})
		node := &pb.NodeData{Data: response.GetData(), Stat: response.GetStat()}
		return &pb.ReadResult{Result: &pb.ReadResult_Data{Data: node}}, response.GetZxid(), err
	case *sessionpb.Request_GetAcl:
		response, err := znodes.GetAcl(ctx, &pb.GetAclRequest{Path: path})
		acl := &pb.NodeAcl{Acl: response.GetAcl(), Stat: response.GetStat()}
		return &pb.ReadResult{Result: &pb.ReadResult_Acl{Acl: acl}}, response.GetZxid(), err
	}
	stream, err := znodes.List(ctx, &pb.ListRequest{Path: path})
	if err != nil {
		return nil, 0, err
	}
	listed := &pb.Children{}
	var zxid uint64
	for {
		part, err := stream.Recv()
		if err == io.EOF {
			return &pb.ReadResult{Result: &pb.ReadResult_Children{Children: listed}}, zxid, nil
		}
		if err != nil {
			return nil, 0, err
		}
		zxid = part.Zxid
		listed.Stat = part.Stat
		listed.Children = append(listed.Children, part.Children...)
	}
}

func unaryWrite(
	ctx context.Context, znodes pb.ZnodesClient, request *sessionpb.Request, id *pb.RequestId,
) (*pb.WriteResult, error) {
	switch operation := request.Operation.(type) {
	case *sessionpb.Request_Create:
		node := operation.Create
		response, err := znodes.Create(ctx, &pb.CreateRequest{
			Path: node.Path, Data: node.Data, Acl: node.Acl, Mode: node.Mode, TtlMs: node.TtlMs, RequestId: id,
		})
		created := &pb.Created{Path: response.GetPath(), Stat: response.GetStat()}
		return &pb.WriteResult{Result: &pb.WriteResult_Created{Created: created}}, err
	case *sessionpb.Request_SetData:
		set := operation.SetData
		response, err := znodes.Set(ctx, &pb.SetRequest{
			Path: set.Path, Data: set.Data, Version: set.Version, RequestId: id,
		})
		return &pb.WriteResult{Result: &pb.WriteResult_DataSet{DataSet: response.GetStat()}}, err
	case *sessionpb.Request_SetAcl:
		set := operation.SetAcl
		response, err := znodes.SetAcl(ctx, &pb.SetAclRequest{
			Path: set.Path, Acl: set.Acl, Version: set.Version, RequestId: id,
		})
		return &pb.WriteResult{Result: &pb.WriteResult_AclSet{AclSet: response.GetStat()}}, err
	case *sessionpb.Request_Delete:
		node := operation.Delete
		_, err := znodes.Delete(ctx, &pb.DeleteRequest{Path: node.Path, Version: node.Version, RequestId: id})
		return nil, err
	case *sessionpb.Request_DeleteRecursive:
		tree := operation.DeleteRecursive
		response, err := znodes.Delete(ctx, &pb.DeleteRequest{
			Path: tree.Path, Recursive: true, Limit: tree.Limit, RequestId: id,
		})
		return &pb.WriteResult{Result: &pb.WriteResult_DeletedRecursive{DeletedRecursive: response.GetCount()}}, err
	default:
		response, err := znodes.Multi(ctx, &pb.MultiRequest{Operations: request.GetMulti().Operations, RequestId: id})
		results := &pb.MultiResult{Results: response.GetResults()}
		return &pb.WriteResult{Result: &pb.WriteResult_Multi{Multi: results}}, err
	}
}
