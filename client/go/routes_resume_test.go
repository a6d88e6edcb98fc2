package quorate_test

import (
	"context"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// routingUpdates passes on the updates of routing tables that a client receives.
type routingUpdates struct {
	inbound
	received chan *pb.WatchRoutingResponse
}

func (r *routingUpdates) HandleRPC(_ context.Context, event stats.RPCStats) {
	if message, ok := event.(*stats.InPayload); ok {
		if update, ok := message.Payload.(*pb.WatchRoutingResponse); ok {
			r.received <- update
		}
	}
}

func TestRoutesResumeAtAnotherMember(t *testing.T) {
	f := setUp(t)
	leaving := f.register(f.client, "leaving")
	// The proxy leads each new connection to the next member.
	proxy := f.startProxy()
	updates := &routingUpdates{received: make(chan *pb.WatchRoutingResponse, 16)}
	caller := f.connect(quorate.Config{
		Endpoints: []string{proxy.address}, DialOptions: []grpc.DialOption{grpc.WithStatsHandler(updates)},
	})
	f.equal(must(caller.Owner(f.ctx, "web", "key")).ID, "leaving")
	f.equal(receive(f, updates.received).Snapshot, true)

	proxy.cut()
	f.register(f.client, "joining")
	f.is(leaving.Close(), nil)
	proxy.heal()
	resumed := receive(f, updates.received)
	f.equal(resumed.Snapshot, false)
	f.equal(resumed.Removed, []string{"leaving"})
	f.eventually("the caller has the new owner", func() bool {
		return must(caller.Owner(f.ctx, "web", "key")).ID == "joining"
	})
}

// stalledLink is a client's network. It reports each stream that the client tries to open.
type stalledLink struct {
	// Each connection takes an item from allowed.
	allowed chan struct{}
	conns   chan net.Conn
	methods chan string
}

// connectSubscriber returns a client that follows a service, and whose next connection waits until the test allows it.
func (f *fixture) connectSubscriber() (*quorate.Client, *stalledLink) {
	link := &stalledLink{make(chan struct{}, 1), make(chan net.Conn, 16), make(chan string, 64)}
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		select {
		case <-link.allowed:
		case <-ctx.Done():
		}
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		link.conns <- conn
		return conn, err
	}
	report := func(
		ctx context.Context, stream *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
		options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		link.methods <- method
		return open(ctx, stream, conn, method, options...)
	}
	f.register(f.client, "first")
	link.allowed <- struct{}{}
	client := f.connect(quorate.Config{
		Endpoints: []string{setting("TEST_MEMBERS")}, TTL: 40 * time.Second, HealthTimeout: time.Minute,
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithStreamInterceptor(report)},
	})
	must(client.Owner(f.ctx, "web", "key"))
	for len(link.methods) > 0 {
		<-link.methods
	}
	return client, link
}

func TestRoutesResumeBeforeWhatIsUnused(t *testing.T) {
	f := setUp(t)
	client, link := f.connectSubscriber()
	receive(f, link.conns).Close()
	// This gives the streams time to begin before a member has responded.
	time.Sleep(200 * time.Millisecond)
	f.equal(len(link.methods), 0)

	link.allowed <- struct{}{}
	f.equal(receive(f, link.methods), pb.Routing_Watch_FullMethodName)
	opened := map[string]bool{receive(f, link.methods): true, receive(f, link.methods): true}
	f.equal(opened, map[string]bool{sessionpb.Session_Open_FullMethodName: true, pb.Shards_Watch_FullMethodName: true})
	f.eventually("the copy is current", func() bool { return !must(client.Owner(f.ctx, "web", "key")).Stale })
}

func TestASessionInUseResumesAtOnce(t *testing.T) {
	for _, use := range []string{"earlier write", "lock", "new call"} {
		t.Run(use, func(t *testing.T) {
			f := setUp(t)
			client, link := f.connectSubscriber()
			path := "/" + f.name + "/node"
			switch use {
			case "earlier write":
				must(client.Create(f.ctx, path, nil))
			case "lock":
				must(client.Lock(f.ctx, path))
			}
			receive(f, link.conns).Close()
			if use == "new call" {
				go client.Create(f.ctx, path, nil)
			}
			link.allowed <- struct{}{}
			// The stream of a service without shards yields, so it comes last.
			opened := map[string]bool{receive(f, link.methods): true, receive(f, link.methods): true}
			f.equal(opened, map[string]bool{sessionpb.Session_Open_FullMethodName: true, pb.Routing_Watch_FullMethodName: true})
		})
	}
}
