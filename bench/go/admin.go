package main

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"

	pb "quorate.invalid/quorate/quoratepb"
)

// status takes a member's ADDRESS, waits until it knows a leader, and reports its term and counts.
func (*program) status(ctx context.Context, a arguments) (reply figures, _ error) {
	retryAt(ctx, a[0], func(ctx context.Context, s stubs) error {
		response, err := s.admin.Status(ctx, &pb.StatusRequest{})
		if err == nil && response.LeaderId == nil {
			return errors.New("no leader")
		}
		reply = figures{"term": response.GetTerm(), "counts": response.GetCounts()}
		return err
	})
	return reply, nil
}

// moveLeader takes a member's ID and ADDRESS, and makes it the leader.
func (*program) moveLeader(ctx context.Context, a arguments) (figures, error) {
	request := &pb.TransferLeaderRequest{To: new(uint64(a.number(0)))}
	retryAt(ctx, a[1], func(ctx context.Context, s stubs) error { return errorOf(s.admin.TransferLeader(ctx, request)) })
	return nil, nil
}

// addObserver takes a new member's ID, PEER_ADDRESS and CLIENT_ADDRESS.
func (p *program) addObserver(ctx context.Context, a arguments) (figures, error) {
	request := &pb.AddLearnerRequest{Id: uint64(a.number(0)), PeerAddress: a[1], ClientAddress: a[2]}
	add := func(ctx context.Context, s stubs) error { return errorOf(s.admin.AddLearner(ctx, request)) }
	retryAt(ctx, p.endpoints[0], add)
	return nil, nil
}

// awaitWrite takes a member's ADDRESS, and waits until a new client can write through it.
func (*program) awaitWrite(ctx context.Context, a arguments) (figures, error) {
	retryAt(ctx, a[0], func(ctx context.Context, s stubs) error {
		// A write that was forwarded to a dead leader would fail only after seconds.
		ctx, cancel := context.WithTimeout(ctx, 2*retryDelay)
		defer cancel()
		return ignoreCode(errorOf(s.znodes.Create(ctx, &pb.CreateRequest{Path: "/written"})), codes.AlreadyExists)
	})
	return nil, nil
}

// retryAt repeats a call until it succeeds, each time on a new connection.
func retryAt(ctx context.Context, address string, call func(context.Context, stubs) error) {
	retry(ctx, func() error {
		ctx, disconnect := context.WithCancel(ctx)
		defer disconnect()
		conn, err := dialGRPC(ctx, address)
		if err != nil {
			return err
		}
		return call(ctx, newStubs(conn))
	})
}
