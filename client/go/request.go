package quorate

import (
	"context"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// perform makes a request about nodes, and retries it. A rejected request has a reply too.
func (c *Client) perform(ctx context.Context, request *sessionpb.Request) (reply *sessionpb.Reply, err error) {
	if c.config.Trace != nil {
		name, path := describeRequest(request)
		end := c.config.Trace(ctx, name, path)
		defer func() { end(err) }()
	}
	call, err := session.NewCall(request)
	if err != nil {
		return nil, err
	}
	phase := failure.Requesting
	if call.Kind == session.Write && c.config.DisableWriteRetries {
		call.IsSentOnce = true
		phase = failure.SendingOnce
	}
	return retry(ctx, c, phase, func(ctx context.Context) (*sessionpb.Reply, error) {
		return c.session.Exchange(ctx, call)
	})
}

// describeRequest returns the operation's name in session.proto, and its path if it has one.
func describeRequest(request *sessionpb.Request) (name, path string) {
	message := request.ProtoReflect()
	field := message.WhichOneof(message.Descriptor().Oneofs().ByName("operation"))
	if operation, ok := message.Get(field).Message().Interface().(interface{ GetPath() string }); ok {
		path = operation.GetPath()
	}
	return string(field.Name()), path
}

// The paths of these requests are the server's.

func getRequest(path string) *sessionpb.Request {
	return &sessionpb.Request{Operation: &sessionpb.Request_Get{Get: &pb.Get{Path: path}}}
}

func existsRequest(path string) *sessionpb.Request {
	return &sessionpb.Request{Operation: &sessionpb.Request_Exists{Exists: &pb.Exists{Path: path}}}
}

func listRequest(path string) *sessionpb.Request {
	return &sessionpb.Request{Operation: &sessionpb.Request_List{List: &pb.List{Path: path}}}
}

func createRequest(node *pb.Create) *sessionpb.Request {
	return &sessionpb.Request{Operation: &sessionpb.Request_Create{Create: node}}
}

func multiRequest(ops ...Op) *sessionpb.Request {
	multi := &pb.Multi{}
	for _, op := range ops {
		multi.Operations = append(multi.Operations, op.encode(""))
	}
	return &sessionpb.Request{Operation: &sessionpb.Request_Multi{Multi: multi}}
}
