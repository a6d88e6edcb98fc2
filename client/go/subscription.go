package quorate

import (
	"context"
	"time"

	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// subscription is a watch on one stream.
type subscription struct {
	*session.Watch
	// cancel removes the watch.
	cancel func()
	// flush asks the member to report the watch's position.
	flush func(context.Context)
}

// subscribe adds a watch to the session. It ignores the id in the request.
func (s *sessionKeeper) subscribe(
	ctx context.Context, add *pb.AddWatch, consistency *pb.Consistency,
) (*subscription, error) {
	add.Id = s.client.lastWatchID.Add(1)
	request := &sessionpb.Request{Consistency: consistency, Operation: &sessionpb.Request_AddWatch{AddWatch: add}}
	call, err := newSessionCall(request)
	if err != nil {
		return nil, err
	}
	watch := session.NewWatch(add.Id)
	call.Watch = watch
	if err := s.submit(&call); err != nil {
		return nil, err
	}
	var reply *sessionpb.Reply
	if s.wait(ctx, &call) {
		reply, err = s.outcome(&call)
	} else {
		err = ctx.Err()
	}
	// The member is current, so the position comes from another cluster's history.
	if err == nil && reply.Zxid < add.Since.GetZxid() {
		err = kindError(pb.ErrorKind_ERROR_KIND_WATCH_GAP, "the cluster has not reached the watch's zxid")
	}
	if err != nil {
		s.unsubscribe(watch, add)
		return nil, err
	}
	return &subscription{
		Watch:  watch,
		cancel: func() { s.unsubscribe(watch, add) },
		flush:  func(ctx context.Context) { s.flush(ctx, watch, add) },
	}, nil
}

func (s *sessionKeeper) unsubscribe(watch *session.Watch, add *pb.AddWatch) {
	remove := &pb.RemoveWatch{Id: &watch.ID, Path: add.Path, Kind: add.Kind}
	// The same path was encoded before.
	call, _ := newSessionCall(&sessionpb.Request{Operation: &sessionpb.Request_RemoveWatch{RemoveWatch: remove}})
	s.update(func() {
		if s.machine.Forget(watch) {
			call.Session = s.term.id()
			s.machine.Submit(&call)
		}
	})
}

func (s *sessionKeeper) flush(ctx context.Context, watch *session.Watch, add *pb.AddWatch) {
	check := &pb.CheckWatch{Path: add.Path, Kind: add.Kind}
	call, _ := newSessionCall(&sessionpb.Request{Operation: &sessionpb.Request_CheckWatch{CheckWatch: check}})
	call.Watch = watch
	// If this fails, the stream ends, and the next subscription reports its position.
	if s.submit(&call) == nil {
		s.wait(ctx, &call)
	}
}

// subscribeWithoutSession gives a watch a stream of its own, until the client can have a session again.
func (c *Client) subscribeWithoutSession(ctx context.Context, add *pb.AddWatch) (*subscription, error) {
	release, err := c.conn.reserveLongCall()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(ctx, release)
	request := &pb.WatchRequest{Path: add.Path, Kind: add.Kind, Since: add.Since, WithValue: add.WithValue}
	stream, err := pb.NewZnodesClient(c.conn).Watch(ctx, request)
	var first *pb.WatchResponse
	if err == nil {
		first, err = stream.Recv()
	}
	if err != nil {
		cancel()
		return nil, err
	}
	watch := session.NewWatch(0)
	watch.Advance(first.GetStarted())
	go func() {
		defer cancel()
		watch.End(c.receiveEvents(stream, watch))
	}()
	// This stream reports its position unasked, whenever it has been idle for a second.
	return &subscription{Watch: watch, cancel: cancel, flush: func(context.Context) {}}, nil
}

func (c *Client) receiveEvents(stream pb.Znodes_WatchClient, watch *session.Watch) error {
	for {
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		if event := response.GetEvent(); event != nil {
			watch.Push(event)
			continue
		}
		watch.Advance(response.GetDeliveredThrough())
		if c.session.isThereToStay() {
			return session.ErrInterrupted
		}
	}
}

// isThereToStay reports whether a session is attached that does not depend on its handles.
func (s *sessionKeeper) isThereToStay() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.term != nil && s.fault == nil && !s.isScarce && s.takesCalls(time.Now())
}
