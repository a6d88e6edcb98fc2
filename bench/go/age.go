package main

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	pb "quorate.invalid/quorate/quoratepb"
)

const (
	agedPath = "/aged"
	// churnedService is where the ended sessions had their instances.
	churnedService = "churned"
)

// age takes SERVICES SESSIONS FILL. It fills the change log, registers services with one instance each, and ends
// sessions that had registered one. If FILL is true, it also fills the request table for nine minutes.
func (p *program) age(ctx context.Context, args arguments) (figures, error) {
	ctx, disconnect := context.WithCancel(ctx)
	defer disconnect()
	conn, err := dialGRPC(ctx, p.endpoints[0])
	if err != nil {
		return nil, err
	}
	a := ager{
		stubs: newStubs(conn), services: args.number(0), endedSessions: args.number(1),
		fillsRequestTable: args[2] == "true",
	}
	// The registry's changes come last, so that they stay in the change log.
	steps := []func(context.Context) error{a.createNode, a.fillRequestTable, a.fillChangeLog, a.endSessions, a.addServices}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

type ager struct {
	stubs
	services, endedSessions int
	fillsRequestTable       bool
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

func otherService(n int) string { return fmt.Sprint("other-", n) }

func ttlCheck() []*pb.InstanceCheck {
	day := &pb.InstanceCheck_TtlMs{TtlMs: 24 * 3600 * 1000}
	return []*pb.InstanceCheck{{Id: "alive", Probe: day, InitialHealth: pb.Health_HEALTH_PASSING.Enum()}}
}

func repeatedSets(path string, count int) *pb.MultiRequest {
	set := &pb.MultiOperation_SetData{SetData: &pb.SetData{Path: path, Data: smallValue}}
	return &pb.MultiRequest{Operations: slices.Repeat([]*pb.MultiOperation{{Operation: set}}, count)}
}
