package main

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// run is one workload on one cluster.
type run struct {
	*testbed
	options options
	result  result
	// bytes and updates count what all followers have received.
	bytes, updates atomic.Int64
}

func (r *run) execute(ctx context.Context) error {
	timeout := time.Duration(r.options.WarmUp+r.options.Seconds+r.options.Timeout) * time.Second
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, errors.New("the workload has exceeded -timeout"))
	defer cancel()
	err := r.use(ctx, r.runWorkload)
	if last := r.lastRetried.Load(); last != nil {
		r.result.LastRetried = (*last).Error()
	}
	r.result.Expired = r.expired.Load()
	return err
}

func (r *run) runWorkload(ctx context.Context) error {
	if _, isQuorate := r.product.(quorateProduct); isQuorate && r.options.Age {
		if err := r.age(ctx, fullHistory); err != nil {
			return err
		}
		err := concurrently(ctx, memberCount, func(i int) error {
			return awaitCheckpoint(ctx, r.cluster.members[i].grpc.address())
		})
		if err != nil {
			return err
		}
	}
	return r.measureDeploy(ctx)
}

// connect returns a new client of each member.
func (r *run) connect(ctx context.Context) ([]client, error) {
	clients := make([]client, memberCount)
	for i, m := range r.cluster.members {
		r.retry(ctx, func() (err error) {
			clients[i], err = r.product.connect(ctx, m, r.result.Workload)
			return err
		})
		// The first call sets up the connection, which should not be measured.
		r.retry(ctx, func() error { return clients[i].write(ctx) })
	}
	return clients, context.Cause(ctx)
}
