package main

import (
	"context"
	"crypto/rand"
	"errors"
	"log"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// callsInFlight is enough for concurrent writes to share log entries.
	callsInFlight = 64
	retryDelay    = 200 * time.Millisecond
	// writeAttempts lets a write outlast an election.
	writeAttempts = 50
)

// stubs has the services of Quorate's gRPC API, on one connection.
type stubs struct {
	conn      *grpc.ClientConn
	admin     pb.ClusterClient
	elections pb.ElectionsClient
	locks     pb.LocksClient
	registry  pb.RegistryClient
	ring      pb.RingClient
	shards    pb.ShardsClient
	znodes    pb.ZnodesClient
}

func newStubs(conn *grpc.ClientConn) stubs {
	return stubs{
		conn: conn, admin: pb.NewClusterClient(conn), elections: pb.NewElectionsClient(conn),
		locks: pb.NewLocksClient(conn), registry: pb.NewRegistryClient(conn), ring: pb.NewRingClient(conn),
		shards: pb.NewShardsClient(conn), znodes: pb.NewZnodesClient(conn),
	}
}

func (s stubs) register(ctx context.Context, service string, instance *pb.Instance) error {
	return errorOf(s.registry.Register(ctx, &pb.RegisterRequest{Service: service, Instance: instance}))
}

func (s stubs) deregister(ctx context.Context, service string, instance *pb.Instance) error {
	return errorOf(s.registry.Deregister(ctx, &pb.DeregisterRequest{Service: service, InstanceId: instance.Id}))
}

func (s stubs) release(ctx context.Context, lease *pb.Lease) error {
	return errorOf(s.locks.Release(ctx, &pb.ReleaseRequest{Lease: lease}))
}

func newRequestID(issued time.Time) *pb.RequestId {
	nonce := make([]byte, 16)
	rand.Read(nonce)
	return &pb.RequestId{IssuedAtMs: issued.UnixMilli(), Nonce: nonce}
}

// errorOf drops a call's result.
func errorOf[T any](_ T, err error) error { return err }

func ignore(err, expected error) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}

func ignoreCode(err error, code codes.Code) error {
	if status.Code(err) == code {
		return nil
	}
	return err
}

// insist repeats a write during an election. What it creates may exist already.
func insist(ctx context.Context, write func() error) (err error) {
	for range writeAttempts {
		err = write()
		if code := status.Code(err); code != codes.Unavailable && code != codes.Unknown {
			break
		}
		sleep(ctx, retryDelay)
	}
	return ignoreCode(err, codes.AlreadyExists)
}

// retry repeats a call until it succeeds or ctx ends.
func retry(ctx context.Context, call func() error) {
	for ctx.Err() == nil {
		err := call()
		if err == nil {
			return
		}
		// Retries would turn this into a mere delay. gRPC keeps only the error's text.
		if strings.Contains(err.Error(), syscall.EMFILE.Error()) {
			log.Fatalf("raise ulimit -n: %v", err)
		}
		sleep(ctx, retryDelay)
	}
}

// firstResponse waits for the first response of a stream.
func firstResponse[T any](stream grpc.ServerStreamingClient[T], err error) error {
	if err != nil {
		return err
	}
	return errorOf(stream.Recv())
}

// concurrently calls work for each number below count, until a call fails.
func concurrently(ctx context.Context, count int, work func(n int) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var started atomic.Int64
	var workers sync.WaitGroup
	for range callsInFlight {
		workers.Go(func() {
			for n := int(started.Add(1)); n <= count && ctx.Err() == nil; n = int(started.Add(1)) {
				if err := work(n - 1); err != nil {
					fail(err)
				}
			}
		})
	}
	workers.Wait()
	return context.Cause(ctx)
}

// await waits until the channel delivers or ctx ends.
func await[T any](ctx context.Context, event <-chan T) error {
	select {
	case <-event:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
