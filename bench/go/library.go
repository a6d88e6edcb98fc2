package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/internal/testhook"
	pb "quorate.invalid/quorate/quoratepb"
)

func closeLibraryClients(clients []*quorate.Client) {
	// Without a cluster, each client takes a TTL to close.
	var closing sync.WaitGroup
	for _, client := range clients {
		closing.Go(client.Close)
	}
	closing.Wait()
}

// countExpiredLeases reads the members' metrics, because the library hides an expiry by registering again.
func (t *testbed) countExpiredLeases(ctx context.Context) error {
	const metric = "quorate_sessions_expired_total"
	for _, m := range t.cluster.members {
		text, err := callHTTP(ctx, http.DefaultClient, "GET", "http://"+m.extra.address()+"/metrics", nil)
		if err != nil {
			return err
		}
		_, rest, _ := strings.Cut(string(text), "\n"+metric+" ")
		var count int64
		if _, err := fmt.Sscan(rest, &count); err != nil {
			return fmt.Errorf("reading %s: %w", metric, err)
		}
		t.expired.Add(count)
	}
	return nil
}

// libraryConfig returns the settings of a client that logs nothing.
func libraryConfig(members []member, options ...grpc.DialOption) quorate.Config {
	config := quorate.Config{Logger: slog.New(slog.DiscardHandler), DialOptions: options}
	for _, m := range members {
		config.Endpoints = append(config.Endpoints, m.grpc.address())
	}
	return config
}

// followLibrary follows the service with a client of the Go library. An update counts once the library has applied it,
// and passes the table on as it would to a balancer. There is none, because it would connect to the made-up instances.
func followLibrary(ctx context.Context, f *follower) error {
	var mu sync.Mutex
	var received []*pb.WatchRoutingResponse
	observer := observeRoutes(func(update proto.Message) {
		mu.Lock()
		defer mu.Unlock()
		received = append(received, update.(*pb.WatchRoutingResponse))
	})
	client, err := quorate.New(ctx, libraryConfig([]member{f.member}, grpc.WithContextDialer(f.dial), observer))
	if err != nil {
		return err
	}
	defer client.Close()
	testhook.FollowTables(ctx, client, f.service, func(version uint64) {
		mu.Lock()
		defer mu.Unlock()
		for len(received) > 0 && received[0].Version <= version {
			var content []byte
			if f.isSampled {
				// A message that was just decoded can be encoded.
				content, _ = proto.Marshal(received[0])
			}
			f.record(content)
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
