package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate"
)

// fleetSize is the size of a sharded service before the joins.
type fleetSize struct {
	Shards    int `json:"shards"`
	Instances int `json:"instances"`
}

func (s fleetSize) String() string { return fmt.Sprintf("%d/%d", s.Shards, s.Instances) }

// shardedService is a sharded service with ring placement, whose instances confirm and release shards at once.
type shardedService struct {
	*run
	// clients has one client for each instance, including those that join later.
	clients      []*quorate.Client
	held, grants atomic.Int64
}

// measureShards starts a sharded service through the Go library, and measures two phases:
//   - join: further instances join one by one. Each join ends with a quiet period, so delayed work counts too.
//   - steady: the enlarged service runs unchanged for the same time. The difference is the cost of the joins.
func (r *run) measureShards(ctx context.Context) error {
	r.result.BaseMiB = r.memoryMiB("VmRSS:", r.cluster.pids...)
	initial := r.result.Fleet.Instances
	clients, err := r.openLibraryClients(ctx, initial+r.options.Joins)
	if err != nil {
		return err
	}
	defer closeLibraryClients(clients)
	f := &shardedService{run: r, clients: clients}

	// Starting the instances one by one would move each shard several times.
	var registrations sync.WaitGroup
	for instance := range initial {
		registrations.Go(func() { f.register(ctx, instance) })
	}
	registrations.Wait()
	f.awaitSettled(ctx)
	sleep(ctx, time.Duration(r.options.WarmUp)*time.Second)

	// An expiry also moves shards, so it may be the reason for a failure.
	return errors.Join(f.measureJoins(ctx), r.countExpiredLeases(ctx))
}

func (f *shardedService) measureJoins(ctx context.Context) error {
	before := f.grants.Load()
	err := f.measure(ctx, "join", func(*phase) usage {
		for i := range f.options.Joins {
			f.register(ctx, f.result.Fleet.Instances+i)
			f.awaitSettled(ctx)
		}
		return f.usage()
	})
	if err != nil {
		return err
	}
	after := f.grants.Load()
	join := f.result.Phases[0]

	err = f.measure(ctx, "steady", func(*phase) usage {
		sleep(ctx, time.Duration(join.Seconds*float64(time.Second)))
		return f.usage()
	})
	if err != nil {
		return err
	}
	steady := f.result.Phases[1]

	if late := f.grants.Load() - after; late > 0 {
		return fmt.Errorf("%d shards moved in the steady phase, so it is no baseline", late)
	}
	moved := after - before
	if moved == 0 {
		return errors.New("no shard moved; use more shards or more -joins")
	}
	net := join.MemberCPU - steady.MemberCPU
	f.result.Moves = &moves{Count: moved, NetCPU: net, NetCPUEach: net / float64(moved)}
	return nil
}

func (f *shardedService) register(ctx context.Context, instance int) {
	shards := quorate.WithShards(f.result.Fleet.Shards, f.serve)
	if _, err := f.clients[instance].Register(ctx, serviceName, quorateInstance(instance), shards); err != nil {
		f.fail(err)
	}
}

func (f *shardedService) serve(shard *quorate.Shard) {
	f.grants.Add(1)
	f.held.Add(1)
	defer f.held.Add(-1)
	shard.Confirm()
	<-shard.Revoked()
}

// awaitSettled waits until every shard has kept one holder for the quiet period.
func (f *shardedService) awaitSettled(ctx context.Context) {
	grants := f.grants.Load()
	changed := time.Now()
	for time.Since(changed) < quietPeriod && sleep(ctx, pollInterval) {
		if latest := f.grants.Load(); latest != grants || f.held.Load() != int64(f.result.Fleet.Shards) {
			grants = latest
			changed = time.Now()
		}
	}
}
