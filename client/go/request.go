package quorate

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// sessionConsistency is for reads that only need to reflect what the session has already seen.
var sessionConsistency = &pb.Consistency{Level: pb.Consistency_LEVEL_SESSION}

// perform makes a request about nodes, and retries it. A rejected request has a reply too.
func (c *Client) perform(ctx context.Context, request *sessionpb.Request) (reply *sessionpb.Reply, err error) {
	if c.config.Trace != nil {
		name, path := describeRequest(request)
		end := c.config.Trace(ctx, name, path)
		defer func() { end(err) }()
	}
	template, err := newSessionCall(request)
	if err != nil {
		return nil, err
	}
	phase := requesting
	if template.IsWrite && c.config.DisableWriteRetries {
		template.IsSentOnce = true
		phase = sendingOnce
	}
	reply, err = retry(ctx, c, phase, func(ctx context.Context) (*sessionpb.Reply, error) {
		return c.session.exchange(ctx, template)
	})
	if err == errNoSession {
		return c.performWithoutSession(ctx, request)
	}
	return reply, err
}

// newSessionCall encodes a request. One that cannot be sent must fail here, or it would end the stream for all.
func newSessionCall(request *sessionpb.Request) (session.Call, error) {
	encoded, err := proto.Marshal(request)
	if err != nil {
		return session.Call{}, badArguments("cannot encode the request: %v", err)
	}
	if len(encoded) > messageBytesMax {
		message := fmt.Sprintf("the request has %d bytes, and no member accepts over %d", len(encoded), messageBytesMax)
		return session.Call{}, kindError(pb.ErrorKind_ERROR_KIND_TOO_LARGE, message)
	}
	call := session.Call{Operation: encoded}
	switch request.Operation.(type) {
	case *sessionpb.Request_Create, *sessionpb.Request_Delete, *sessionpb.Request_DeleteRecursive,
		*sessionpb.Request_SetData, *sessionpb.Request_SetAcl, *sessionpb.Request_Multi:
		call.IsWrite = true
	case *sessionpb.Request_Get, *sessionpb.Request_Exists, *sessionpb.Request_GetAcl:
		// A member pipelines these reads with writes.
	default:
		call.IsBarrier = true
	}
	return call, nil
}

// exchange sends copies of a call until one is not interrupted.
func (s *sessionKeeper) exchange(ctx context.Context, template session.Call) (*sessionpb.Reply, error) {
	for ctx.Err() == nil {
		call := template
		if err := s.submit(&call); err != nil {
			return nil, err
		}
		isDone := s.wait(ctx, &call)
		if !isDone && call.IsWrite {
			return nil, ErrOutcomeUnknown
		}
		if isDone && call.Err != session.ErrInterrupted {
			return s.outcome(&call)
		}
	}
	return nil, ctx.Err()
}

// outcome returns the result of a call that is done.
func (s *sessionKeeper) outcome(call *session.Call) (*sessionpb.Reply, error) {
	isClosed := call.Err != nil && s.client.open.Err() != nil
	switch {
	case call.Reply.GetError() != nil:
		return call.Reply, fromReply(call.Reply.GetError())
	case call.Err == nil:
		return call.Reply, nil
	case errors.Is(call.Err, session.ErrUnknown) && isClosed:
		return nil, fmt.Errorf("%w: %w", ErrOutcomeUnknown, ErrClosed)
	case errors.Is(call.Err, session.ErrUnknown):
		return nil, ErrOutcomeUnknown
	case isClosed:
		return nil, ErrClosed
	case errors.Is(call.Err, session.ErrEnded):
		return nil, ErrLost
	default:
		return nil, kindError(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, call.Err.Error())
	}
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
