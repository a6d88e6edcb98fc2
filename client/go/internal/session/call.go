package session

import (
	"container/list"
	"errors"

	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// These errors end a call that has no reply.
var (
	// ErrInterrupted means that the call had no effect, and may be repeated.
	ErrInterrupted = errors.New("the session's stream has ended")
	// ErrUnknown means that a write may have taken effect.
	ErrUnknown = errors.New("the write got no reply")
	// ErrEnded means that the session to which the call was tied has ended.
	ErrEnded = errors.New("the session has ended")
)

// Call is one request, from its submission to its reply.
type Call struct {
	// Operation is an encoded Request without a number. Unlike a message, it shares no memory with the caller.
	Operation []byte
	IsWrite   bool
	// IsBarrier marks a read for which the member waits until all earlier writes are committed.
	IsBarrier bool
	// IsUrgent lets the call overtake those that are not sent yet.
	IsUrgent bool
	// IsSentOnce makes a write fail with ErrUnknown if its stream ends.
	IsSentOnce bool
	// Session ties the call to one session, unless it is 0.
	Session uint64
	// Watch is the watch that the call adds or checks. A successful reply advances its position.
	Watch *Watch

	// Done is closed once Reply or Err is set.
	Done  chan struct{}
	Reply *sessionpb.Reply
	Err   error

	// place is set while the call is in the queue.
	queue       *list.List
	place       *list.Element
	isAbandoned bool
}

// IsPlainRead reports whether the call would have the same result without the session.
func (c *Call) IsPlainRead() bool { return !c.IsWrite && c.Session == 0 && c.Watch == nil }

func (c *Call) finish(reply *sessionpb.Reply, err error) {
	// A call can fail before its reply arrives.
	if c.Reply != nil || c.Err != nil {
		return
	}
	c.Reply = reply
	c.Err = err
	close(c.Done)
}
