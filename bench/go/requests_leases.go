package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

// leaseRequests register, renew and wait with leases.
var leaseRequests = []request{
	{"lease/register-close", func(ctx context.Context, u *user) error {
		registration, err := u.library.Register(ctx, churnedService, newInstance())
		if err != nil {
			return err
		}
		return registration.Close()
	}},
	{"lease/register-same-id", func(ctx context.Context, u *user) error {
		// A restarted process has the id of its predecessors. The id changes before the member would throttle it.
		instance := newInstance()
		instance.Id = fmt.Sprint(u.service, "-", u.restarts.Add(1)/10)
		registration, err := u.library.Register(ctx, churnedService, instance)
		if err != nil {
			return err
		}
		return registration.Close()
	}},
	{"lease/renew", func(ctx context.Context, u *user) error {
		return errorOf(u.shards.Renew(ctx, &pb.RenewRequest{Lease: u.registered.Lease}))
	}},
	{"lease/heartbeat", func(ctx context.Context, u *user) error {
		return errorOf(u.registry.Heartbeat(ctx, &pb.HeartbeatRequest{Lease: u.registered.Lease}))
	}},
	{"lease/renew-holder", func(ctx context.Context, u *user) error {
		return errorOf(u.shards.Renew(ctx, &pb.RenewRequest{Lease: u.queue[0].Lease}))
	}},
	{"lease/renew-waiter", func(ctx context.Context, u *user) error {
		return errorOf(u.shards.Renew(ctx, &pb.RenewRequest{Lease: u.queue[len(u.queue)-1].Lease}))
	}},
	{"lease/enqueue-dequeue", func(ctx context.Context, u *user) error {
		lease := u.registered.Lease
		place, err := u.locks.Enqueue(ctx, &pb.EnqueueRequest{Lease: lease, Path: u.queuePath})
		if err != nil {
			return err
		}
		return errorOf(u.locks.Dequeue(ctx, &pb.DequeueRequest{Lease: lease, Path: u.queuePath, Token: place.Token}))
	}},
	{"lease/hand-over", func(ctx context.Context, u *user) error {
		last, err := u.joinQueue(ctx)
		if err != nil {
			return err
		}
		holder := u.queue[0]
		u.queue = append(u.queue[1:], last)
		holder.stop()
		retry(ctx, func() error { return u.release(ctx, holder.Lease) })
		return await(ctx, u.queue[0].granted)
	}},
	{"lease/fenced-write", func(ctx context.Context, u *user) error {
		guard := quorate.GuardLock(u.queuePath, u.queue[0].Token)
		return errorOf(u.library.Txn(ctx, guard, quorate.OpSet(u.path, smallValue, quorate.AnyVersion)))
	}},
	{"lease/observe-lock", func(ctx context.Context, u *user) error {
		return firstResponse(u.locks.Observe(ctx, &pb.ObserveRequest{Path: u.queuePath}))
	}},
	{"lease/leader", func(ctx context.Context, u *user) error {
		return errorOf(u.elections.Leader(ctx, &pb.LeaderRequest{Path: u.queuePath}))
	}},
	{"lease/campaign-resign", func(ctx context.Context, u *user) error {
		response, err := u.elections.Campaign(ctx, &pb.CampaignRequest{Path: u.path + "-election", TtlMs: 10_000})
		if err != nil {
			return err
		}
		return errorOf(u.elections.Resign(ctx, &pb.ResignRequest{Lease: response.Lease}))
	}},
	{"lease/take-shard", func(ctx context.Context, u *user) error {
		granted, grant := context.WithCancel(ctx)
		defer grant()
		shards := quorate.WithShards(1, func(shard *quorate.Shard) {
			shard.Confirm()
			grant()
			<-shard.Revoked()
		})
		registration, err := u.library.Register(ctx, u.service+"-sharded", newInstance(), shards)
		if err != nil {
			return err
		}
		<-granted.Done()
		return errors.Join(ctx.Err(), registration.Close())
	}},
}

// keptLease is a lease that always has a renewal waiting for a change.
type keptLease struct {
	*pb.Lease
	// granted is closed once the lease holds a lock.
	granted chan struct{}
	stop    context.CancelFunc
}

func (u *user) createLeases(ctx context.Context, count int) error {
	u.queue = make([]*keptLease, count)
	err := concurrently(ctx, count, func(n int) error {
		request := &pb.RegisterRequest{Service: u.service + "-leased", Instance: newInstance(), TtlMs: longTTLMillis}
		response, err := u.registry.Register(ctx, request)
		if err != nil {
			return err
		}
		if lease := u.keep(response.Lease); n == 0 {
			u.registered = lease
		}
		u.queue[n], err = u.joinQueue(ctx)
		return err
	})
	if err != nil {
		return err
	}
	slices.SortFunc(u.queue, func(a, b *keptLease) int { return cmp.Compare(a.Token, b.Token) })
	return nil
}

func (u *user) joinQueue(ctx context.Context) (lease *keptLease, err error) {
	request := &pb.AcquireRequest{
		Path: u.queuePath, TtlMs: longTTLMillis, QueueOnly: true, RequestId: newRequestID(time.Now()),
	}
	// A lost response would leave a contender that blocks the queue.
	retry(ctx, func() error {
		response, err := u.locks.Acquire(ctx, request)
		if err == nil {
			lease = u.keep(response.Lease)
		}
		return err
	})
	return lease, context.Cause(ctx)
}

func (u *user) keep(lease *pb.Lease) *keptLease {
	ctx, stop := context.WithCancel(context.Background())
	kept := &keptLease{Lease: lease, granted: make(chan struct{}), stop: stop}
	grant := sync.OnceFunc(func() { close(kept.granted) })
	request := &pb.RenewRequest{Lease: lease, WaitMs: longTTLMillis / 3}
	renew := func() error {
		for {
			response, err := u.shards.Renew(ctx, request)
			if err != nil {
				return err
			}
			request.KnownDigest = response.Digest
			if len(response.Locks) > 0 {
				grant()
			}
		}
	}
	go retry(ctx, renew)
	return kept
}
