package session

import (
	"context"

	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// Subscription is a watch on one stream.
type Subscription struct {
	*Watch
	driver  *Driver
	request *pb.AddWatch
}

// Subscribe adds a watch. It sets the id in the request.
func (d *Driver) Subscribe(ctx context.Context, add *pb.AddWatch) (*Subscription, error) {
	add.Id = d.lastWatchID.Add(1)
	s := &Subscription{Watch: NewWatch(add.Id), driver: d, request: add}
	reply, err := s.exchange(ctx, &sessionpb.Request{Operation: &sessionpb.Request_AddWatch{AddWatch: add}})
	// The member is current, so the position comes from another cluster's history.
	if err == nil && reply.Zxid < add.Since.GetZxid() {
		err = failure.New(pb.ErrorKind_ERROR_KIND_WATCH_GAP, "the cluster has not reached the watch's zxid")
	}
	if err != nil {
		s.Cancel()
		return nil, err
	}
	return s, nil
}

// Flush asks the member to report the watch's position.
func (s *Subscription) Flush(ctx context.Context) {
	check := &pb.CheckWatch{Path: s.request.Path, Kind: s.request.Kind}
	// If this fails, the stream ends, and the next subscription reports its position.
	_, _ = s.exchange(ctx, &sessionpb.Request{Operation: &sessionpb.Request_CheckWatch{CheckWatch: check}})
}

// Cancel removes the watch, and returns at once.
func (s *Subscription) Cancel() {
	remove := &pb.RemoveWatch{Id: &s.ID, Path: s.request.Path, Kind: s.request.Kind}
	// The call is only sent if the watch was, so its path is known to encode.
	call, _ := NewCall(&sessionpb.Request{Operation: &sessionpb.Request_RemoveWatch{RemoveWatch: remove}})
	s.driver.update(func() {
		if s.driver.machine.Forget(s.Watch) {
			s.driver.machine.Submit(&call)
		}
	})
}

func (s *Subscription) exchange(ctx context.Context, request *sessionpb.Request) (*sessionpb.Reply, error) {
	call, err := NewCall(request)
	if err != nil {
		return nil, err
	}
	call.Watch = s.Watch
	return s.driver.Exchange(ctx, call)
}
