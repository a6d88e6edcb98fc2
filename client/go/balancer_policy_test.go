package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime/pprof"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

var plaintextCalls = grpc.WithTransportCredentials(insecure.NewCredentials())

// writeThroughStub adds the retries that a stub lacks, and waits until the client's member has applied the write.
func writeThroughStub[Q, R any](f *fixture, send func(context.Context, Q, ...grpc.CallOption) (R, error), request Q) {
	f.eventually("the write succeeds", func() bool {
		_, err := send(f.ctx, request)
		return err == nil || status.Code(err) == codes.AlreadyExists
	})
	must(f.client.Instances(f.ctx, "web"))
}

// setPolicy takes the policy of the service web in protobuf's text format.
func (f *fixture) setPolicy(text string) {
	request := &pb.SetPolicyRequest{Namespace: f.name, Service: "web", Policy: &pb.Policy{}}
	f.is(prototext.Unmarshal([]byte(text), request.Policy), nil)
	writeThroughStub(f, pb.NewRegistryClient(f.client.Conn()).SetPolicy, request)
}

// listenAs registers a persistent instance of web, with further fields in protobuf's text format.
func (f *fixture) listenAs(id, fields string) net.Listener {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	f.Cleanup(func() { listener.Close() })
	request := &pb.RegisterRequest{Namespace: f.name, Service: "web", Instance: &pb.Instance{}}
	port := listener.Addr().(*net.TCPAddr).Port
	text := fmt.Sprintf(`id: %q address: "127.0.0.1" ports {key: "main" value: %d} %s`, id, port, fields)
	f.is(prototext.Unmarshal([]byte(text), request.Instance), nil)
	writeThroughStub(f, pb.NewRegistryClient(f.client.Conn()).Register, request)
	return listener
}

func serveCalls(
	t testing.TB, listener net.Listener, handle func(grpc.ServerStream) error, options ...grpc.ServerOption,
) *grpc.Server {
	server := grpc.NewServer(append(options, grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		// Like a unary handler, this reads first. gRPC hides the status of a call that ends while it is still sending.
		if method, _ := grpc.MethodFromServerStream(stream); method == "/test.Backend/Identify" {
			_ = stream.RecvMsg(&wrapperspb.StringValue{})
		}
		return handle(stream)
	}))...)
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return server
}

func respondWith(id string) func(grpc.ServerStream) error {
	return func(stream grpc.ServerStream) error { return stream.SendMsg(wrapperspb.String(id)) }
}

func (f *fixture) dialWeb(options ...grpc.DialOption) *grpc.ClientConn {
	// With the race detector on a busy machine, a TLS handshake can exceed the default timeout.
	slow := grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: time.Minute})
	conn := must(f.client.Dial("quorate:///web", append(options, slow)...))
	f.Cleanup(func() { conn.Close() })
	return conn
}

func codeOfCall(ctx context.Context, conn *grpc.ClientConn) codes.Code {
	return status.Code(errorOf(identify(ctx, conn, "")))
}

// withoutDeadline returns a context that ends with the test's, but leaves the timeout to the policy.
func (f *fixture) withoutDeadline() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	context.AfterFunc(f.ctx, cancel)
	return ctx
}

func TestCallsLeaveTheirZoneAndReturnDuringAnOutage(t *testing.T) {
	f := setUp(t)
	listener := f.listenAs("near", `locality {zone: "a"}`)
	near := serveCalls(t, listener, respondWith("near"))
	serveCalls(t, f.listenAs("far", `locality {zone: "b"}`), respondWith("far"))
	f.setPolicy("zone_aware: true")
	client, proxy := f.connectThroughProxy()
	must(client.Instances(f.ctx, "web"))
	conn := must(client.Dial("quorate:///web", plaintextCalls, quorate.WithZone("a")))
	defer conn.Close()
	for range 10 {
		f.equal(must(identify(f.ctx, conn, "")), "near")
	}
	proxy.cut()
	defer proxy.heal()
	near.GracefulStop()
	f.equal(must(identify(f.ctx, conn, "")), "far")
	serveCalls(t, must(net.Listen("tcp", listener.Addr().String())), respondWith("near"))
	f.eventually("calls return", func() bool { return must(identify(f.ctx, conn, "")) == "near" })
}

func TestPolicyTimeoutYieldsToTheCallerAndSparesAnsweredStreams(t *testing.T) {
	f := setUp(t)
	finish := make(chan struct{})
	serveCalls(t, f.listenAs("a", ""), func(stream grpc.ServerStream) error {
		if method, _ := grpc.MethodFromServerStream(stream); method == "/test.Backend/Answered" {
			stream.SendHeader(metadata.MD{})
		}
		<-finish
		return respondWith("a")(stream)
	})
	f.setPolicy("timeout_ms: 3000")
	conn, ctx := f.dialWeb(plaintextCalls), f.withoutDeadline()
	configured := f.dialWeb(plaintextCalls,
		grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "timeout": "80s"}]}`))
	stream := func(method string) codes.Code {
		opened := must(conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/test.Backend/"+method))
		return status.Code(opened.RecvMsg(&wrapperspb.StringValue{}))
	}
	spared := []<-chan codes.Code{
		inBackground(func() codes.Code { return codeOfCall(f.ctx, conn) }),
		inBackground(func() codes.Code { return codeOfCall(ctx, configured) }),
		inBackground(func() codes.Code { return stream("Answered") }),
	}
	f.equal(codeOfCall(ctx, conn), codes.DeadlineExceeded)
	f.equal(stream("Silent"), codes.DeadlineExceeded)
	close(finish)
	for _, code := range spared {
		f.equal(receive(f, code), codes.OK)
	}
}

func TestCallThatMayHaveRunIsRepeatedOnlyOnRequest(t *testing.T) {
	f := setUp(t)
	var count atomic.Int32
	serveCalls(t, f.listenAs("a", ""), func(grpc.ServerStream) error {
		count.Add(1)
		return status.Error(codes.Unavailable, "failing")
	})
	f.setPolicy("retry_budget {per_second_min: 10 attempts_max: 4}")
	attempts := func(options ...grpc.DialOption) int {
		f.equal(codeOfCall(f.ctx, f.dialWeb(append(options, plaintextCalls)...)), codes.Unavailable)
		return int(count.Swap(0))
	}
	own := grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"pick_first": {}}], "methodConfig": [{
		"name": [{}], "retryPolicy": {"maxAttempts": 2, "initialBackoff": "0.01s", "maxBackoff": "0.01s",
		"backoffMultiplier": 1, "retryableStatusCodes": ["UNAVAILABLE"]}}]}`)
	f.equal(attempts(), 1)
	f.equal(attempts(own), 2)
	f.equal(attempts(own, grpc.WithDisableServiceConfig(), quorate.WithIdempotentCalls()), 2)
	f.equal(attempts(quorate.WithIdempotentCalls()), 4)
}

func TestOnlyAReturnedRejectionRepeatsACall(t *testing.T) {
	another := status.Error(codes.Unavailable, "another failure")
	for name, test := range map[string]struct {
		handle   func(rejection error) error
		want     codes.Code
		trailers int
	}{
		"wrapped":   {func(err error) error { return fmt.Errorf("debit: %w", err) }, codes.OK, 0},
		"ignored":   {func(error) error { return another }, codes.Unavailable, 0},
		"inspected": {func(err error) error { return status.Error(status.Code(err), "other") }, codes.Unavailable, 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := setUp(t)
			loading := must(f.client.Register(f.ctx, "loading", quorate.NewInstance("a", "127.0.0.1", 1),
				quorate.WithShards(1, func(shard *quorate.Shard) { <-shard.Revoked() })))
			var count atomic.Int32
			serveCalls(t, f.listenAs("a", ""), func(stream grpc.ServerStream) error {
				if count.Add(1) > 1 {
					return respondWith("a")(stream)
				}
				return test.handle(errorOf(loading.ShardFor(stream.Context(), "key")))
			})
			// A caller whose key is only in the request relies on the repetition to find the holder.
			for _, key := range []string{"key", ""} {
				count.Store(0)
				var trailer metadata.MD
				_, err := identify(f.ctx, f.dialWeb(plaintextCalls), key, grpc.Trailer(&trailer))
				f.equal(status.Code(err), test.want)
				f.equal(len(trailer["quorate-shard"]), test.trailers)
			}
		})
	}
}

func TestLastChannelToCloseEndsTheServicesStreams(t *testing.T) {
	f := setUp(t)
	serveCalls(t, f.listenAs("a", ""), respondWith("a"))
	// Goroutines inherit labels, which tells this test's from those of other tests.
	var first, second *grpc.ClientConn
	pprof.Do(f.ctx, pprof.Labels("test", f.name), func(context.Context) {
		first, second = f.dialWeb(plaintextCalls), f.dialWeb(plaintextCalls)
		must(identify(f.ctx, first, ""))
		must(identify(f.ctx, second, ""))
	})
	first.Close()
	serveCalls(t, f.listenAs("b", ""), respondWith("b"))
	f.eventually("the other channel sees a change", func() bool { return must(identify(f.ctx, second, "")) == "b" })
	hasGoroutines := func() bool {
		var profile strings.Builder
		pprof.Lookup("goroutine").WriteTo(&profile, 1)
		return strings.Contains(profile.String(), f.name)
	}
	f.equal(hasGoroutines(), true)
	second.Close()
	f.eventually("nothing is left", func() bool { return !hasGoroutines() })
}

func TestIdleChannelResumesDuringAnOutage(t *testing.T) {
	f := setUp(t)
	serveCalls(t, f.listenAs("a", ""), respondWith("a"))
	client, proxy := f.connectThroughProxy()
	defer proxy.heal()
	must(client.Instances(f.ctx, "web"))
	conn := must(client.Dial("quorate:///web", plaintextCalls, grpc.WithIdleTimeout(100*time.Millisecond)))
	defer conn.Close()
	for range 2 {
		f.equal(must(identify(f.ctx, conn, "")), "a")
		f.eventually("the channel is idle", func() bool { return conn.GetState().String() == "IDLE" })
		proxy.cut()
	}
}

func TestOwnerNamesTheFaultBehindATimeout(t *testing.T) {
	f := setUp(t)
	client, proxy := f.connectThroughProxy()
	defer proxy.heal()
	proxy.cut()
	f.eventually("the client has noticed", func() bool { return client.State().Err != nil })
	ctx, cancel := context.WithTimeout(f.ctx, 100*time.Millisecond)
	defer cancel()
	_, err := client.Owner(ctx, "web", "key")
	if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), ", after ") {
		t.Fatal(err)
	}
}

func TestCancelledCallsEjectNoInstance(t *testing.T) {
	f := setUp(t)
	arrivals := make(chan string, 1)
	for id, fields := range map[string]string{"primary": "", "standby": "priority: 1"} {
		serveCalls(t, f.listenAs(id, fields), func(stream grpc.ServerStream) error {
			arrivals <- id
			<-stream.Context().Done()
			return stream.Context().Err()
		})
	}
	conn := f.dialWeb(plaintextCalls)
	for range 10 {
		ctx, cancel := context.WithCancel(f.ctx)
		code := inBackground(func() codes.Code { return codeOfCall(ctx, conn) })
		f.equal(receive(f, arrivals), "primary")
		cancel()
		f.equal(receive(f, code), codes.Canceled)
	}
}

func TestInvalidAndExpiredCallsEjectNoInstance(t *testing.T) {
	f := setUp(t)
	serveCalls(t, f.listenAs("primary", ""), respondWith("primary"))
	serveCalls(t, f.listenAs("standby", "priority: 1"), respondWith("standby"))
	f.setPolicy("outlier {failures: 1 ejection_ms: 60000 ejected_permille_max: 500}")
	conn := f.dialWeb(plaintextCalls)
	err := conn.Invoke(f.ctx, "/test.Backend/Get", wrapperspb.String("\xff"), &wrapperspb.StringValue{})
	f.equal(status.Code(err), codes.Internal)
	expired, cancel := context.WithDeadline(f.ctx, time.Now())
	defer cancel()
	f.equal(codeOfCall(expired, conn), codes.DeadlineExceeded)
	f.equal(must(identify(f.ctx, conn, "")), "primary")
}
