package main

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/internal/testhook"
	pb "quorate.invalid/quorate/quoratepb"
)

// libraryConfig returns the settings of a client that logs nothing. The endpoints are separated by commas.
func libraryConfig(endpoints string, options ...grpc.DialOption) quorate.Config {
	return quorate.Config{
		Endpoints: strings.Split(endpoints, ","), Logger: slog.New(slog.DiscardHandler), DialOptions: options,
	}
}

// followLibrary follows the service with a client of the Go library. An update counts once the library has applied it,
// and passes the table on as it would to a balancer. There is none, because it would connect to the made-up instances.
func followLibrary(ctx context.Context, s *subscriber) error {
	var mu sync.Mutex
	var received []*pb.WatchRoutingResponse
	observer := observeRoutes(func(update proto.Message) {
		mu.Lock()
		defer mu.Unlock()
		received = append(received, update.(*pb.WatchRoutingResponse))
	})
	client, err := quorate.New(ctx, libraryConfig(s.member.grpc, grpc.WithContextDialer(s.dial), observer))
	if err != nil {
		return err
	}
	defer client.Close()
	testhook.FollowTables(ctx, client, s.service, func(version uint64) {
		mu.Lock()
		defer mu.Unlock()
		for len(received) > 0 && received[0].Version <= version {
			var content []byte
			if s.isSampled {
				// A message that was just decoded can be encoded.
				content, _ = proto.Marshal(received[0])
			}
			s.record(content)
			received = slices.Delete(received, 0, 1)
		}
	})
	return ctx.Err()
}

// followRoutes makes a client follow a service until it is closed. A lookup starts that even if it is cancelled, and
// then neither connects to the made-up instances nor builds a ring, of which one process cannot hold thousands.
func followRoutes(client *quorate.Client, service string) {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_, _ = client.Owner(ctx, service, "")
}

// observeRoutes reports each update of a service that the library receives. The library has no callback for them.
func observeRoutes(report func(proto.Message)) grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(
		ctx context.Context, description *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
		options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		stream, err := open(ctx, description, conn, method, options...)
		if err == nil && (method == pb.Routing_Watch_FullMethodName || method == pb.Ring_WatchRing_FullMethodName) {
			stream = observedStream{stream, report}
		}
		return stream, err
	})
}

type observedStream struct {
	grpc.ClientStream
	report func(proto.Message)
}

func (s observedStream) RecvMsg(update any) error {
	err := s.ClientStream.RecvMsg(update)
	if err == nil {
		s.report(update.(proto.Message))
	}
	return err
}
