package main

import (
	"context"
	"net"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/quoratepb"
)

// protocols has a function for each API, which follows the service on one connection until that fails or ctx ends.
var protocols = map[string]func(context.Context, *subscriber) error{
	"library": followLibrary,
	"watch":   followWatch,
	"ring":    followRing,
	"xds":     followXDS,
	"consul":  followConsul,
}

// subscriber follows a service through one member.
type subscriber struct {
	dialer
	member  member
	service string
	// isSampled is false if record needs no content, which saves the library's subscribers from encoding it.
	isSampled bool
	// record is called for each update.
	record func(update []byte)

	// A reconnection resumes from these. The version is also Consul's index.
	version    uint64
	xdsVersion string
}

func (s *subscriber) follow(ctx context.Context, protocol string) error {
	ctx, disconnect := context.WithCancel(ctx)
	defer disconnect()
	return protocols[protocol](ctx, s)
}

func followWatch(ctx context.Context, s *subscriber) error {
	conn, err := dialGRPC(ctx, s.member.grpc, grpc.WithContextDialer(s.dial))
	if err != nil {
		return err
	}
	request := &pb.WatchServiceRequest{Service: s.service}
	if s.version != 0 {
		request.SinceVersion = &s.version
	}
	encoded, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	return receiveAll(ctx, conn, pb.Registry_WatchService_FullMethodName, encoded, func(response message) {
		s.version = response.uint(6) // version
		s.record(response)
	})
}

func followRing(ctx context.Context, s *subscriber) error {
	conn, err := dialGRPC(ctx, s.member.grpc, grpc.WithContextDialer(s.dial))
	if err != nil {
		return err
	}
	request := message{}.withString(2, s.service) // service
	return receiveAll(ctx, conn, pb.Ring_WatchRing_FullMethodName, request, func(response message) { s.record(response) })
}

// dialer opens connections that count the bytes they receive.
type dialer struct{ received *atomic.Int64 }

func (d dialer) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return countingConn{conn, d.received}, nil
}

type countingConn struct {
	net.Conn
	received *atomic.Int64
}

func (c countingConn) Read(buffer []byte) (int, error) {
	count, err := c.Conn.Read(buffer)
	c.received.Add(int64(count))
	return count, err
}
