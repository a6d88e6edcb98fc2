package session

import (
	"container/list"
	"fmt"

	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/transport"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// ErrInterrupted ends a call that had no effect and may be repeated, and a watch that may be resumed.
var ErrInterrupted = failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the session's stream has ended")

// Kind says how a member orders a request.
type Kind int

const (
	// Write is numbered, and takes effect once.
	Write Kind = iota
	// Read is a read of one node, which a member pipelines with writes.
	Read
	// Barrier is any other read. It waits until all earlier writes are committed, and later writes wait for it.
	Barrier
)

// Call is one request, from its submission to its reply.
type Call struct {
	// Operation is an encoded Request without a number. Unlike a message, it shares no memory with the caller.
	Operation []byte
	Kind      Kind
	// IsSentOnce gives a write an unknown outcome if its stream ends.
	IsSentOnce bool
	// Watch is the watch that the call adds or checks. A successful reply advances its position.
	Watch *Watch

	// Done is closed once Reply or Err is set.
	Done  chan struct{}
	Reply *sessionpb.Reply
	Err   error

	// queued is set while the call is in a queue.
	queued      *list.Element
	isAbandoned bool
}

// NewCall encodes a request.
func NewCall(request *sessionpb.Request) (Call, error) {
	encoded, err := encode(request)
	call := Call{Operation: encoded, Kind: Barrier}
	switch request.Operation.(type) {
	case *sessionpb.Request_Create, *sessionpb.Request_Delete, *sessionpb.Request_DeleteRecursive,
		*sessionpb.Request_SetData, *sessionpb.Request_SetAcl, *sessionpb.Request_Multi:
		call.Kind = Write
	case *sessionpb.Request_Get, *sessionpb.Request_Exists, *sessionpb.Request_GetAcl:
		call.Kind = Read
	}
	return call, err
}

// encode rejects a message that cannot be sent, which would otherwise end the stream for all callers.
func encode(message proto.Message) ([]byte, error) {
	encoded, err := proto.Marshal(message)
	if err != nil {
		return nil, failure.BadArguments("cannot encode the request: %v", err)
	}
	if limit := transport.MessageBytesMax; len(encoded) > limit {
		text := fmt.Sprintf("the request has %d bytes, and no member accepts over %d", len(encoded), limit)
		return nil, failure.New(pb.ErrorKind_ERROR_KIND_TOO_LARGE, text)
	}
	return encoded, nil
}

func (c *Call) finish(reply *sessionpb.Reply, err error) {
	// A call can fail before its reply arrives.
	if c.Reply != nil || c.Err != nil {
		return
	}
	c.Reply = reply
	c.Err = err
	close(c.Done)
}

// outcome returns the result of a call that is done. A rejected request has a reply too.
func (c *Call) outcome() (*sessionpb.Reply, error) {
	if c.Reply.GetError() == nil {
		return c.Reply, c.Err
	}
	rejection := failure.FromDetail(c.Reply.GetError())
	// The cluster has dropped the write's response. Without the detail, the error does not invite a retry.
	if rejection.Is(failure.ErrOutcomeUnknown) {
		rejection.Detail = nil
	}
	return c.Reply, rejection
}
