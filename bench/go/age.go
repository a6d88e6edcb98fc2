package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "quorate.invalid/quorate/quoratepb"
)

const (
	agedPath = "/aged"
	// churnedService is where the ended sessions had their instances.
	churnedService = "churned"
	// ageAttempts lets ageing outlast an election.
	ageAttempts = 50
)

// history is what a cluster gets besides a full change log.
type history struct {
	services, endedSessions int
	fillsRequestTable       bool
}

var fullHistory = history{services: 10_000, endedSessions: 5000, fillsRequestTable: true}

func historyFlags() *history {
	h := fullHistory
	flag.IntVar(&h.services, "services", h.services, "services to register, with one instance each")
	flag.IntVar(&h.endedSessions, "sessions", h.endedSessions, "leases that register an instance and end")
	flag.BoolVar(&h.fillsRequestTable, "request-table", h.fillsRequestTable, "fill the request table for nine minutes")
	return &h
}

// ageCommand ages a running cluster, for other benchmarks. It leaves its nodes and services behind.
func ageCommand(ctx context.Context) error {
	h := historyFlags()
	flag.Parse()
	if flag.NArg() != 1 || min(h.services, h.endedSessions) < 0 {
		return errors.New("usage: age [FLAG...] HOST:PORT, with counts of 0 or more")
	}
	if err := age(ctx, flag.Arg(0), *h); err != nil {
		return err
	}
	return awaitCheckpoint(ctx, flag.Arg(0))
}

func (t *testbed) age(ctx context.Context, h history) error {
	return age(ctx, t.cluster.members[0].grpc.address(), h)
}

func age(ctx context.Context, address string, h history) error {
	conn, err := newGRPC(address)
	if err != nil {
		return err
	}
	defer conn.Close()
	a := ager{newStubs(conn), h}
	// The registry's changes come last, so that they stay in the change log.
	steps := []func(context.Context) error{
		a.createNode, a.fillRequestTable, a.fillChangeLog, a.endSessions, a.addServices, a.report,
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return fmt.Errorf("ageing %s: %w", address, err)
		}
	}
	return nil
}

// awaitCheckpoint waits until a member has stored its current state, so that this work is not measured later.
func awaitCheckpoint(ctx context.Context, address string) error {
	conn, err := newGRPC(address)
	if err != nil {
		return err
	}
	defer conn.Close()
	var applied uint64
	for sleep(ctx, retryDelay) {
		response, err := pb.NewClusterClient(conn).Status(ctx, &pb.StatusRequest{})
		applied = cmp.Or(applied, response.GetAppliedIndex())
		if err != nil || response.CheckpointIndex >= applied {
			return err
		}
	}
	return context.Cause(ctx)
}

type ager struct {
	stubs
	history
}

func (a ager) createNode(ctx context.Context) error {
	return insist(ctx, func() error { return errorOf(a.znodes.Create(ctx, &pb.CreateRequest{Path: agedPath})) })
}

// fillRequestTable writes until the cluster rejects further request ids. It has an identity of its own, so that other
// clients keep their share.
func (a ager) fillRequestTable(ctx context.Context) error {
	if !a.fillsRequestTable {
		return nil
	}
	// An id is kept until five minutes after its time, which may be up to five minutes ahead.
	issued := time.Now().Add(4*time.Minute + 30*time.Second)
	err := concurrently(ctx, math.MaxInt, func(int) error {
		// A larger reply could be dropped from the table.
		request := repeatedSets(agedPath, 5)
		request.RequestId = newRequestID(issued)
		request.Credentials = []*pb.Credential{{Scheme: "digest", Credential: []byte("ageing:ageing")}}
		return insist(ctx, func() error { return errorOf(a.znodes.Multi(ctx, request)) })
	})
	return ignoreCode(err, codes.ResourceExhausted)
}

// fillChangeLog writes until the change log stops growing.
func (a ager) fillChangeLog(ctx context.Context) error {
	request := repeatedSets(agedPath, 2000)
	for size := uint64(0); ; {
		if err := insist(ctx, func() error { return errorOf(a.znodes.Multi(ctx, request)) }); err != nil {
			return err
		}
		response, err := a.admin.Status(ctx, &pb.StatusRequest{})
		if err != nil || response.Counts.ChangeLogBytes <= size {
			return err
		}
		size = response.Counts.ChangeLogBytes
	}
}

func (a ager) endSessions(ctx context.Context) error {
	return concurrently(ctx, a.endedSessions, func(n int) error {
		request := &pb.RegisterRequest{Service: churnedService, Instance: newInstance(), TtlMs: 10_000}
		return insist(ctx, func() error {
			response, err := a.registry.Register(ctx, request)
			if err != nil {
				return err
			}
			return a.release(ctx, response.Lease)
		})
	})
}

func (a ager) addServices(ctx context.Context) error {
	return concurrently(ctx, a.services, func(n int) error {
		instance := quorateInstance(n % addressCount)
		// The leader tracks checks. One with a TTL connects to nothing.
		if n%10 == 0 {
			instance.Checks = ttlCheck()
		}
		return insist(ctx, func() error { return a.register(ctx, otherService(n), instance) })
	})
}

func (a ager) report(ctx context.Context) error {
	response, err := a.admin.Status(ctx, &pb.StatusRequest{})
	if counts := response.GetCounts(); err == nil {
		const format = "aged: %d nodes, %d request ids, %d KiB in the change log"
		log.Printf(format, counts.Znodes, counts.RequestIds, counts.ChangeLogBytes>>10)
	}
	return err
}

func otherService(n int) string { return fmt.Sprint("other-", n) }

func ttlCheck() []*pb.InstanceCheck {
	day := &pb.InstanceCheck_TtlMs{TtlMs: 24 * 3600 * 1000}
	return []*pb.InstanceCheck{{Id: "alive", Probe: day, InitialHealth: pb.Health_HEALTH_PASSING.Enum()}}
}

func repeatedSets(path string, count int) *pb.MultiRequest {
	set := &pb.MultiOperation_SetData{SetData: &pb.SetData{Path: path, Data: smallValue}}
	return &pb.MultiRequest{Operations: slices.Repeat([]*pb.MultiOperation{{Operation: set}}, count)}
}

// insist repeats a write during an election. What it creates may exist already.
func insist(ctx context.Context, write func() error) (err error) {
	for range ageAttempts {
		err = write()
		if code := status.Code(err); code != codes.Unavailable && code != codes.Unknown {
			break
		}
		sleep(ctx, retryDelay)
	}
	return ignoreCode(err, codes.AlreadyExists)
}
