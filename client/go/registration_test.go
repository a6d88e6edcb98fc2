package quorate_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

func (f *fixture) register(client *quorate.Client, id string, options ...quorate.RegisterOption) *quorate.Registration {
	return must(client.Register(f.ctx, "web", quorate.NewInstance(id, "127.0.0.1", 9000+int(id[0])), options...))
}

func (f *fixture) instances() []*pb.Instance {
	request := &pb.DiscoverRequest{Namespace: f.name, Service: "web"}
	return must(pb.NewRegistryClient(f.admin.Conn()).Discover(f.ctx, request)).Instances
}

func (f *fixture) deregister(id string) {
	request := &pb.DeregisterRequest{Namespace: f.name, Service: "web", InstanceId: id}
	must(pb.NewRegistryClient(f.admin.Conn()).Deregister(f.ctx, request))
}

// ledger records the latest grant of each of eight shards, and fails the test if two grants overlap.
type ledger struct {
	f       *fixture
	mu      sync.Mutex
	shards  [8]*quorate.Shard
	holders [8]string
}

func (l *ledger) join(client *quorate.Client, id string, finish func(*quorate.Shard)) *quorate.Registration {
	return l.f.register(client, id, quorate.WithEvenPlacement(), quorate.WithShards(8, func(shard *quorate.Shard) {
		l.mu.Lock()
		if old := l.shards[shard.Number()]; old != nil && (old.Valid() || old.Token() >= shard.Token()) {
			l.f.Errorf("shard %d has two holders", shard.Number())
		}
		l.shards[shard.Number()] = shard
		l.holders[shard.Number()] = id
		l.mu.Unlock()
		shard.Confirm()
		<-shard.Revoked()
		finish(shard)
	}))
}

func (l *ledger) await(id string, want int) {
	l.f.Helper()
	l.f.eventually(id+" has its shards", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		count := 0
		for number, holder := range l.holders {
			if holder == id && l.shards[number].Valid() {
				count++
			}
		}
		return count == want
	})
}

func doNothing(*quorate.Shard) {}

func TestRevokedShardsStayHeldUntilTheirWorkIsDone(t *testing.T) {
	f := setUp(t)
	shards := &ledger{f: f}
	flushes := make(chan error, 8)
	a := shards.join(f.client, "a", func(shard *quorate.Shard) {
		flushes <- errorOf(f.client.Txn(shard.Context(), shard.Guard()))
	})
	shards.await("a", 8)
	first := shards.shards[0]
	shards.join(f.client, "b", doNothing)
	shards.await("b", 4)
	f.is(a.Close(), nil)
	f.endsWith(a.Context(), quorate.ErrClosed)
	f.equal(len(flushes), 8)
	for range 8 {
		f.is(<-flushes, nil)
	}
	shards.await("b", 8)
	f.is(errorOf(f.client.Txn(f.ctx, first.Guard())), quorate.ErrGuardFailed)
}

func TestExpiredInstanceReturnsAndTakesShardsAgain(t *testing.T) {
	f := setUp(t)
	client, proxy := f.connectThroughProxy()
	shards := &ledger{f: f}
	a := shards.join(client, "a", doNothing)
	shards.await("a", 8)
	shards.join(f.client, "b", doNothing)
	shards.await("b", 4)
	proxy.cut()
	shards.await("b", 8)
	f.equal(a.Valid(), false)
	proxy.heal()
	shards.await("a", 4)
	f.eventually("the registration is valid", a.Valid)
}

func TestHangingShardCostsOnlyItself(t *testing.T) {
	f := setUp(t)
	granted := make(chan *quorate.Shard, 8)
	hang := quorate.WithShards(8, func(shard *quorate.Shard) {
		shard.Confirm()
		granted <- shard
		<-f.ctx.Done()
	})
	f.register(f.client, "a", hang, quorate.WithEvenPlacement(), quorate.WithRevocationTimeout(time.Millisecond))
	shards := &ledger{f: f}
	for range 8 {
		shard := receive(f, granted)
		shards.shards[shard.Number()] = shard
		shards.holders[shard.Number()] = "a"
	}
	shards.join(f.client, "b", doNothing)
	shards.await("b", 4)
	shards.await("a", 4)
}

func TestShardThatFailsToLoadIsGrantedAgain(t *testing.T) {
	f := setUp(t)
	tokens := make(chan uint64, 100)
	f.register(f.client, "a", quorate.WithShards(1, func(shard *quorate.Shard) { tokens <- shard.Token() }))
	f.equal(receive(f, tokens) < receive(f, tokens), true)
}

func TestWrongShardOptionsFailAtOnce(t *testing.T) {
	f := setUp(t)
	(&ledger{f: f}).join(f.client, "a", doNothing)
	for _, option := range []quorate.RegisterOption{
		quorate.WithShards(9, doNothing), quorate.WithShards(0, doNothing), quorate.WithEvenPlacement(),
	} {
		_, err := f.client.Register(f.ctx, "web", quorate.NewInstance("b", "127.0.0.1", 9000), option)
		f.is(err, quorate.ErrBadArguments)
	}
	f.equal(len(f.instances()), 1)
}

func TestInstanceThatWasRemovedDuringAnOutageStaysRemoved(t *testing.T) {
	f := setUp(t)
	client, proxy := f.connectThroughProxy()
	removed := f.register(client, "a")
	f.register(client, "b")
	proxy.cut()
	f.deregister("a")
	f.eventually("the leases expire", func() bool { return len(f.instances()) == 0 })
	proxy.heal()
	f.endsWith(removed.Context(), quorate.ErrRemoved)
	f.eventually("the other instance is back", func() bool { return len(f.instances()) == 1 })
}

func TestClosingAReplacedInstanceSparesItsSuccessor(t *testing.T) {
	f := setUp(t)
	client, proxy := f.connectThroughProxy()
	shards := &ledger{f: f}
	old := shards.join(client, "a", doNothing)
	shards.await("a", 8)
	proxy.cut()
	successor := shards.join(f.client, "a", doNothing)
	proxy.heal()
	f.is(old.Close(), nil)
	f.equal(len(f.instances()), 1)
	f.is(context.Cause(successor.Context()), nil)
	f.deregister("a")
	f.endsWith(successor.Context(), quorate.ErrRemoved)
}

func TestHealthReportPassesASlowLoadReport(t *testing.T) {
	f := setUp(t)
	isHeld, proceed := make(chan struct{}), make(chan struct{})
	holdLoad := func(
		ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		if report, ok := request.(*pb.ReportRequest); ok && report.Reports[0].Load != nil {
			close(isHeld)
			<-proceed
		}
		return invoke(ctx, method, request, reply, conn, options...)
	}
	registration := f.register(f.connect(quorate.Config{
		Endpoints: []string{setting("TEST_MEMBERS")}, DialOptions: []grpc.DialOption{grpc.WithUnaryInterceptor(holdLoad)},
	}), "a")
	load := inBackground(func() error { return registration.ReportLoad(f.ctx, 500) })
	receive(f, isHeld)
	err := registration.ReportHealth(f.ctx, quorate.Critical, "the disk is full")
	close(proceed)
	f.is(err, nil)
	f.is(receive(f, load), nil)
}
