package main

import (
	"context"

	"google.golang.org/grpc"

	pb "quorate.invalid/quorate/quoratepb"
)

// followRing opens the two streams with which the Go and Java libraries of 0.7.0 follow a service.
func followRing(ctx context.Context, f *follower) error {
	conn, err := dialGRPC(ctx, f.member, grpc.WithContextDialer(f.dial))
	if err != nil {
		return err
	}
	if _, err := pb.NewShardsClient(conn).Watch(ctx, &pb.WatchShardsRequest{Service: f.service}); err != nil {
		return err
	}
	request := message{}.withString(2, f.service)
	return receiveAll(ctx, conn, pb.Ring_WatchRing_FullMethodName, request, func(response message) { f.record(response) })
}
