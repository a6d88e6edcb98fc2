package quorate_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

// backend responds to each call with its id. If it takes shards, it rejects the keys that it does not hold.
type backend struct {
	*grpc.Server
	rejections atomic.Int32
}

func (f *fixture) startBackend(id string, options ...quorate.RegisterOption) *backend {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	instance := quorate.NewInstance(id, "127.0.0.1", listener.Addr().(*net.TCPAddr).Port)
	registration := must(f.client.Register(f.ctx, "web", instance, options...))
	b := &backend{}
	b.Server = grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		var key wrapperspb.StringValue
		if err := stream.RecvMsg(&key); err != nil {
			return err
		}
		if len(options) > 0 && key.Value != "" {
			if _, err := registration.ShardFor(stream.Context(), key.Value); err != nil {
				b.rejections.Add(1)
				return err
			}
		}
		return stream.SendMsg(wrapperspb.String(id))
	}))
	go b.Serve(listener)
	f.Cleanup(b.Stop)
	return b
}

func (f *fixture) dial(client *quorate.Client, service string) *grpc.ClientConn {
	conn := must(client.Dial("quorate:///"+service, grpc.WithTransportCredentials(insecure.NewCredentials())))
	f.Cleanup(func() { conn.Close() })
	return conn
}

func identify(ctx context.Context, conn *grpc.ClientConn, key string, options ...grpc.CallOption) (string, error) {
	if key != "" {
		ctx = quorate.WithKey(ctx, key)
	}
	var id wrapperspb.StringValue
	err := conn.Invoke(ctx, "/test.Backend/Identify", wrapperspb.String(key), &id, options...)
	return id.Value, err
}

func TestKeysReachTheirOwnersAlsoDuringAnOutage(t *testing.T) {
	f := setUp(t)
	for _, id := range []string{"a", "b", "c"} {
		f.startBackend(id)
	}
	client, proxy := f.connectThroughProxy()
	conn := f.dial(client, f.name+"/web")
	isStale := func() bool { return must(client.Owner(f.ctx, "web", "")).Stale }
	f.equal(isStale(), false)
	proxy.cut()
	f.eventually("the copy is stale", isStale)
	for number := range 20 {
		key := fmt.Sprint("key-", number)
		request := &pb.LocateRequest{Namespace: f.name, Service: "web", Key: []byte(key)}
		owner := must(pb.NewRingClient(f.admin.Conn()).Locate(f.ctx, request)).Owners[0].Id
		f.equal(must(identify(f.ctx, conn, key)), owner)
		f.equal(must(identify(metadata.AppendToOutgoingContext(f.ctx, "quorate-key", key), conn, "")), owner)
	}
	f.startBackend("d")
	proxy.heal()
	f.eventually("the copy is current", func() bool { return !isStale() })
	f.eventually("four calls reach four instances", func() bool {
		reached := map[string]bool{}
		for range 4 {
			reached[must(identify(f.ctx, conn, ""))] = true
		}
		return len(reached) == 4
	})
}

func TestOnlyCallsWithoutAKeyAvoidADeadInstance(t *testing.T) {
	f := setUp(t)
	backends := map[string]*backend{"a": f.startBackend("a"), "b": f.startBackend("b")}
	backends[must(f.client.Owner(f.ctx, "web", "key")).ID].Stop()
	conn := f.dial(f.client, "web")
	for range 4 {
		f.is(errorOf(identify(f.ctx, conn, "")), nil)
		f.equal(status.Code(errorOf(identify(f.ctx, conn, "key"))), codes.Unavailable)
	}
}

func TestEmptyServiceFailsUnlessTheCallWaits(t *testing.T) {
	f := setUp(t)
	conn := f.dial(f.client, "web")
	f.is(errorOf(f.client.Owner(f.ctx, "web", "key")), quorate.ErrNoOwner)
	f.equal(status.Code(errorOf(identify(f.ctx, conn, "key"))), codes.Unavailable)
	waiting := inBackground(func() string { return must(identify(f.ctx, conn, "key", grpc.WaitForReady(true))) })
	f.startBackend("a")
	f.equal(receive(f, waiting), "a")
}

func TestInvalidTargetsAreExplained(t *testing.T) {
	f := setUp(t)
	f.is(errorOf(f.client.Dial("quorate://web")), quorate.ErrBadArguments)
	f.is(errorOf(f.client.Owner(f.ctx, "No_Label", "key")), quorate.ErrBadArguments)
	_, err := identify(f.ctx, f.dial(f.client, "No_Label"), "")
	f.equal(strings.Contains(err.Error(), "InvalidArgument"), true)
}

func TestCallFollowsItsShardThroughAHandOver(t *testing.T) {
	f := setUp(t)
	revoked, finish := make(chan struct{}), make(chan struct{})
	a := f.startBackend("a", quorate.WithShards(1, func(shard *quorate.Shard) {
		shard.Confirm()
		<-shard.Revoked()
		close(revoked)
		<-finish
	}))
	conn := f.dial(f.client, "web")
	f.equal(must(identify(f.ctx, conn, "key")), "a")

	drain := &pb.SetModeRequest{Namespace: f.name, Service: "web", InstanceId: "a", Mode: pb.Mode_MODE_DRAINING}
	f.startBackend("b", quorate.WithShards(1, func(shard *quorate.Shard) {
		shard.Confirm()
		<-shard.Revoked()
	}))
	must(pb.NewRegistryClient(f.admin.Conn()).SetMode(f.ctx, drain))
	receive(f, revoked)
	f.eventually("calls without a key avoid the draining holder", func() bool {
		return must(identify(f.ctx, conn, ""))+must(identify(f.ctx, conn, "")) == "bb"
	})
	a.rejections.Store(0)
	response := inBackground(func() string { return must(identify(f.ctx, conn, "key")) })
	f.eventually("the old holder rejects the call", func() bool { return a.rejections.Load() > 0 })
	close(finish)
	f.equal(receive(f, response), "b")
}

func TestFirstCallFindsAnInstanceThatHasJustRegistered(t *testing.T) {
	f := setUp(t)
	// This caller learns of each change well after the registration has returned.
	caller := f.connectTo(f.relay(func(client io.Writer, member io.Reader) {
		for buffer := make([]byte, 32<<10); ; {
			length, err := member.Read(buffer)
			time.Sleep(20 * time.Millisecond)
			if client.Write(buffer[:length]); err != nil {
				return
			}
		}
	}))
	conn := f.dial(caller, "web")
	// These round trips give the channel the time to fetch the empty table.
	for range 3 {
		must(caller.Get(f.ctx, "/"))
	}
	f.startBackend("a")
	id, err := identify(f.ctx, conn, "")
	f.is(err, nil)
	f.equal(id, "a")
}

func TestNewChannelsShareTheTableOfOneInUse(t *testing.T) {
	f := setUp(t)
	f.startBackend("a")
	received := &inbound{}
	caller := f.connect(quorate.Config{
		Endpoints: []string{setting("TEST_MEMBERS")}, DialOptions: []grpc.DialOption{grpc.WithStatsHandler(received)},
	})
	f.equal(must(identify(f.ctx, f.dial(caller, "web"), "")), "a")
	const channels = 5
	for range channels {
		conn := f.dial(caller, "web")
		// This round trip gives the channel the time to fetch a table of its own.
		must(caller.Get(f.ctx, "/"))
		f.equal(must(identify(f.ctx, conn, "")), "a")
	}
	// The first channel may have fetched a standby table before the one that it uses.
	if fetched := received.tables.Load(); fetched > 2 {
		t.Errorf("%d further channels have raised the number of tables to %d", channels, fetched)
	}
}
