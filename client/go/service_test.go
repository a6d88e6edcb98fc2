package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
	"quorate.invalid/quorate/quoratetest"
)

func TestLockIsLostInAnOutage(t *testing.T) {
	server := quoratetest.Start(t)
	client := server.Client()
	lock := must(client.Lock(t.Context(), "/locks/report"))
	server.Expire(client)
	if lock.Valid() {
		t.Fatal("the lock is still held")
	}
}

func TestServiceRecoversFromAnExpiry(t *testing.T) {
	f := setUp(t)
	server := quoratetest.Start(t)
	f.admin = server.Client()
	f.client = f.connect(server.Config())
	bystander := must(f.admin.Lock(f.ctx, "/lock"))
	kept := must(f.client.KeepEphemeral(f.ctx, "/kept", []byte("here")))
	next := pull(f, f.client.Watch(f.ctx, "/kept", bystander.Token()))
	f.equal(must(next()).Kind, quorate.NodeCreated)
	registration := f.register(f.client, "a")
	f.is(registration.ReportHealth(f.ctx, quorate.Warning, "slow disk"), nil)
	f.is(registration.ReportLoad(f.ctx, 700), nil)
	isReported := func() bool {
		all := f.instances()
		return len(all) == 1 && all[0].Health == quorate.Warning && all[0].GetLoad() == 700
	}
	f.eventually("the reports are published", isReported)
	terms := make(chan context.Context, 2)
	ctx, cancel := context.WithCancel(f.ctx)
	led := inBackground(func() error {
		return f.client.Lead(ctx, "/election", nil, func(ctx context.Context, _ *quorate.Lock) error {
			terms <- ctx
			<-ctx.Done()
			return ctx.Err()
		})
	})
	first := receive(f, terms)

	server.Expire(f.client)
	f.is(context.Cause(first), quorate.ErrLost)
	f.is(receive(f, terms).Err(), nil)
	f.equal(must(next()).Kind, quorate.NodeDeleted)
	f.equal(must(next()).Data, []byte("here"))
	f.eventually("the instance is back with its reports", isReported)
	f.eventually("the node is valid", kept.Valid)
	f.equal(bystander.Valid(), true)

	cancel()
	f.is(receive(f, led), context.Canceled)
	f.is(errorOf(f.client.Leader(f.ctx, "/election")), quorate.ErrNoNode)
	f.is(kept.Close(), nil)
	f.is(errorOf(f.client.Get(f.ctx, "/kept")), quorate.ErrNoNode)
}

func TestLeadTellsAFailedJobFromALostLeadership(t *testing.T) {
	f := setUp(t)
	failure := errors.New("the job has failed")
	terms := 0
	f.is(f.client.Lead(f.ctx, "/election", nil, func(ctx context.Context, lock *quorate.Lock) error {
		if terms++; terms == 2 {
			return failure
		}
		must(f.client.DeleteTree(f.ctx, "/election"))
		return errorOf(f.client.Txn(ctx, lock.Guard()))
	}), failure)
	f.equal(len(f.children("/election")), 0)
}

func TestLeadReturnsTheErrorOfACancelledJob(t *testing.T) {
	f := setUp(t)
	unsaved := errors.New("the state was not saved")
	ctx, cancel := context.WithCancel(f.ctx)
	err := f.client.Lead(ctx, "/election", nil, func(context.Context, *quorate.Lock) error {
		cancel()
		return unsaved
	})
	f.is(err, unsaved)
	f.is(err, context.Canceled)
}

func TestDrainWaitsForTheShards(t *testing.T) {
	f := setUp(t)
	shards := &ledger{f: f}
	finished := make(chan bool, 8)
	a := shards.join(f.client, "a", func(shard *quorate.Shard) { finished <- shard.Valid() })
	shards.await("a", 8)
	b := shards.join(f.client, "b", doNothing)
	shards.await("b", 4)
	f.is(a.Drain(f.ctx), nil)
	f.equal(len(finished), 8)
	request := &pb.DiscoverRequest{Namespace: f.name, Service: "web"}
	for _, instance := range must(pb.NewRegistryClient(f.admin.Conn()).Discover(f.ctx, request)).Instances {
		f.equal(instance.Mode == pb.Mode_MODE_DRAINING, instance.Id == "a")
	}
	shards.await("b", 8)
	// The last instance has no successor to wait for.
	f.is(b.Drain(f.ctx), nil)
	f.is(a.Close(), nil)
	f.is(a.Drain(f.ctx), nil)
	f.is(a.ReportLoad(f.ctx, 1), quorate.ErrClosed)
}

func TestStateAndTimeoutsNameTheOutage(t *testing.T) {
	f := setUp(t)
	client, proxy := f.connectThroughProxy()
	next, stop := iter.Pull(client.WatchState(f.ctx))
	defer stop()
	await := func(matches func(quorate.ConnectionState) bool) {
		for state, ok := next(); !matches(state); state, ok = next() {
			f.equal(ok, true)
		}
	}
	isConnected := func(state quorate.ConnectionState) bool { return state.Connected }
	await(isConnected)
	f.equal(client.State().Endpoint, proxy.address)
	proxy.cut()
	await(func(state quorate.ConnectionState) bool { return state.Err != nil })
	ctx, cancel := context.WithTimeout(f.ctx, 2*time.Second)
	defer cancel()
	locking := inBackground(func() error { return errorOf(client.Lock(ctx, "/lock")) })
	for _, err := range []error{errorOf(client.Get(ctx, "/")), receive(f, locking)} {
		f.is(err, context.DeadlineExceeded)
		f.is(err, quorate.ErrUnavailable)
		f.equal(strings.Contains(err.Error(), proxy.address), true)
	}
	proxy.heal()
	await(isConnected)
	client.Close()
	await(func(state quorate.ConnectionState) bool { return state.Err == quorate.ErrClosed })
}

func TestTraceSeesEachRequest(t *testing.T) {
	f := setUp(t)
	var spans []string
	client := f.connect(quorate.Config{
		Endpoints: []string{setting("TEST_MEMBERS")},
		Trace: func(_ context.Context, operation, path string) func(error) {
			return func(err error) { spans = append(spans, fmt.Sprint(operation, " ", path, " ", err == nil)) }
		},
	})
	path := "/" + f.name + "/a"
	f.is(errorOf(client.Get(f.ctx, path)), quorate.ErrNoNode)
	must(client.Lock(f.ctx, path))
	f.equal(spans, []string{"get " + path + " false", "lock " + path + " true"})
}

// stuckStream imitates a member that cannot commit: from the first write on, it responds only to heartbeats.
type stuckStream struct {
	grpc.ClientStream
	stuck context.Context
	stick context.CancelFunc
}

func (s stuckStream) SendMsg(message any) error {
	frame := message.(*sessionpb.ClientFrame)
	if len(frame.Requests) > 0 && frame.Requests[0].WriteNumber > 0 {
		s.stick()
	}
	if s.stuck.Err() != nil {
		frame.Requests = nil
	}
	return s.ClientStream.SendMsg(frame)
}

func TestReadWaitsForAWriteWhoseOutcomeIsOpen(t *testing.T) {
	f := setUp(t)
	stuck, stick := context.WithCancel(f.ctx)
	defer stick()
	intercept := grpc.WithStreamInterceptor(func(
		ctx context.Context, kind *grpc.StreamDesc, conn *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if stuck.Err() != nil {
			return nil, status.Error(codes.Unavailable, "the disks are full")
		}
		stream, err := open(ctx, kind, conn, method, options...)
		return stuckStream{stream, stuck, stick}, err
	})
	config := quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}, DialOptions: []grpc.DialOption{intercept}}
	writer := f.connect(config)
	f.is(errorOf(writer.Set(stuck, "/"+f.name, nil, 0)), quorate.ErrOutcomeUnknown)
	ctx, cancel := context.WithTimeout(f.ctx, 4*time.Second)
	defer cancel()
	f.is(errorOf(writer.Get(ctx, "/"+f.name)), context.DeadlineExceeded)
}
