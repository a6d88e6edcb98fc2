package quorate_test

import (
	"context"
	"io"
	"log/slog"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"quorate.invalid/quorate"
)

func TestLockOutlastsAStreamThatCannotBeReplaced(t *testing.T) {
	f := setUp(t)
	broken, breakStreams := context.WithCancel(f.ctx)
	intercept := grpc.WithStreamInterceptor(func(
		_ context.Context, kind *grpc.StreamDesc, conn *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		return open(broken, kind, conn, method, options...)
	})
	config := quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}, DialOptions: []grpc.DialOption{intercept}}
	lock := must(f.connect(config).Lock(f.ctx, "/"+f.name+"/lock"))
	breakStreams()
	left := lock.ValidFor()
	renewals := 0
	f.eventually("the lock is renewed", func() bool {
		previous := left
		if left = lock.ValidFor(); left > previous {
			renewals++
		}
		return renewals == 2 || left == 0
	})
	f.equal(lock.Valid(), true)
}

type blockedWriter struct{ until <-chan struct{} }

func (w blockedWriter) Write(line []byte) (int, error) {
	<-w.until
	return len(line), nil
}

func TestBlockedLoggerDoesNotStopAFailover(t *testing.T) {
	f := setUp(t)
	proxy := f.startProxy()
	logger := slog.New(slog.NewTextHandler(blockedWriter{f.ctx.Done()}, nil))
	client := must(quorate.New(f.ctx, quorate.Config{Endpoints: []string{proxy.address}, Logger: logger}))
	defer client.Close()
	proxy.cut()
	f.eventually("the client notices the outage", func() bool { return !client.State().Connected })
	proxy.heal()
	f.is(errorOf(client.Get(f.ctx, "/")), nil)
}

func TestEphemeralCanBeRepeatedAfterATimeout(t *testing.T) {
	f := setUp(t)
	client, proxy := f.connectThroughProxy()
	proxy.dropsResponses.Store(true)
	ctx, cancel := context.WithCancel(f.ctx)
	failed := inBackground(func() error { return errorOf(client.Ephemeral(ctx, "/a", []byte("first"))) })
	f.awaitChildren("/", 1)
	cancel()
	f.is(receive(f, failed), context.Canceled)
	proxy.heal()
	f.is(errorOf(client.Ephemeral(f.ctx, "/a", []byte("second"))), nil)
	f.equal(must(f.client.Get(f.ctx, "/a")).Data, []byte("second"))
}

func TestLocksStayExclusiveWhileConnectionsBreak(t *testing.T) {
	f := setUpAlone(t)
	must(f.client.Create(f.ctx, "/lock", nil))
	address := f.relay(func(client io.Writer, member io.Reader) { io.CopyN(client, member, 1500) })
	client := f.connect(quorate.Config{Endpoints: []string{address + "/" + f.name}, TTL: 40 * time.Second})
	var contenders sync.WaitGroup
	for range 6 {
		contenders.Go(func() {
			for range 5 {
				lock := must(client.Lock(f.ctx, "/lock"))
				version := must(f.client.Get(f.ctx, "/")).Stat.Version
				must(f.client.Txn(f.ctx, lock.Guard(), quorate.OpSet("/", nil, version)))
				lock.Close()
			}
		})
	}
	contenders.Wait()
	// Each contender was created once and deleted once.
	f.equal(must(f.client.Get(f.ctx, "/lock")).Stat.Cversion, int32(60))
}

func TestKeptNodeWaitsForItsPredecessorAndKeepsItsLatestValue(t *testing.T) {
	f := setUp(t)
	predecessor := must(f.admin.Ephemeral(f.ctx, "/"+f.name+"/a", nil))
	keeping := inBackground(func() *quorate.KeptNode { return must(f.client.KeepEphemeral(f.ctx, "/a", nil)) })
	f.eventually("the path is taken", func() bool { return strings.Contains(f.log.String(), "cannot create") })
	f.is(predecessor.Close(), nil)
	f.is(receive(f, keeping).Set(f.ctx, []byte("ready")), nil)
	f.is(f.client.Delete(f.ctx, "/a", quorate.AnyVersion), nil)
	f.awaitChildren("/", 1)
	f.equal(must(f.client.Get(f.ctx, "/a")).Data, []byte("ready"))
	f.is(errorOf(f.client.KeepEphemeral(f.ctx, "/a", nil)), quorate.ErrNodeExists)
}

func TestInstancesOfOneClientStayApart(t *testing.T) {
	f := setUp(t)
	register := func(id string) error {
		instance := quorate.NewInstance(id, "127.0.0.1", 9000+int(id[0]))
		instance.Generation = 7
		return errorOf(f.client.Register(f.ctx, "other", instance))
	}
	f.is(register("a"), nil)
	f.is(register("b"), nil)
	f.is(register("a"), quorate.ErrNodeExists)

	shards := &ledger{f: f}
	old := shards.join(f.client, "a", doNothing)
	shards.await("a", 8)
	successor := shards.join(f.client, "a", doNothing)
	f.endsWith(old.Context(), quorate.ErrRemoved)
	shards.await("a", 8)
	f.equal(successor.Valid(), true)
}

func TestHTTPHandlerRejectsAShardThatIsNotConfirmed(t *testing.T) {
	f := setUp(t)
	granted := make(chan *quorate.Shard, 1)
	registration := f.register(f.client, "a", quorate.WithShards(1, func(shard *quorate.Shard) {
		granted <- shard
		<-shard.Revoked()
	}))
	response := httptest.NewRecorder()
	_, ok := registration.ShardForHTTP(response, "key")
	f.equal([]any{ok, response.Code, response.Header().Get("quorate-shard")}, []any{false, 421, "0"})
	receive(f, granted).Confirm()
	_, ok = registration.ShardForHTTP(httptest.NewRecorder(), "key")
	f.equal(ok, true)
}

// congestedStream holds its frames back once congested has ended, as large writes on a slow link would.
type congestedStream struct {
	grpc.ClientStream
	congested context.Context
}

func (s congestedStream) SendMsg(frame any) error {
	if s.congested.Err() != nil {
		<-s.Context().Done()
	}
	return s.ClientStream.SendMsg(frame)
}

func TestReleasePassesACongestedStream(t *testing.T) {
	f := setUp(t)
	congested, congest := context.WithCancel(f.ctx)
	intercept := grpc.WithStreamInterceptor(func(
		ctx context.Context, kind *grpc.StreamDesc, conn *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		stream, err := open(ctx, kind, conn, method, options...)
		return congestedStream{stream, congested}, err
	})
	config := quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}, DialOptions: []grpc.DialOption{intercept}}
	lock := must(f.connect(config).Lock(f.ctx, "/"+f.name+"/lock"))
	congest()
	f.equal(lock.Close(), nil)
	must(f.client.TryLock(f.ctx, "/lock"))
}
