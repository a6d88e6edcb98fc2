package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"
)

const retryDelay = 200 * time.Millisecond

// testbed is a cluster that lasts for one measurement.
type testbed struct {
	product product
	cluster cluster
	// fail ends the measurement's context with an error.
	fail context.CancelCauseFunc

	retries, expired atomic.Int64
	lastRetried      atomic.Pointer[error]
}

// use starts the cluster, calls work, and stops the cluster. It keeps the members' files after a failure.
func (t *testbed) use(ctx context.Context, work func(context.Context) error) error {
	dir, err := os.MkdirTemp("", "quorate-deploy-")
	if err != nil {
		return err
	}
	ctx, t.fail = context.WithCancelCause(ctx)
	t.cluster = cluster{dir: dir, fail: t.fail}
	err = t.cluster.add(ctx, t.product, memberCount)
	if err == nil {
		// Failures are normal until the first election.
		t.term(ctx)
		t.lastRetried.Store(nil)
	}
	if err == nil && ctx.Err() == nil {
		err = work(ctx)
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	// Calls that are not retried can also run out of descriptors.
	if err != nil && !errors.Is(err, errDescriptors) && mentionsDescriptors([]byte(err.Error())) {
		err = fmt.Errorf("%w: %w", errDescriptors, err)
	}
	if t.expired.Load() > 0 {
		err = errors.Join(err, errExpired)
	}
	t.fail(nil)
	t.cluster.exited.Wait()
	if err := errors.Join(err, t.cluster.checkLogs()); err != nil {
		return fmt.Errorf("%w (the members' logs are in %s)", err, dir)
	}
	return os.RemoveAll(dir)
}

// term waits until every member knows a leader, and returns the highest term.
func (t *testbed) term(ctx context.Context) uint64 {
	var highest uint64
	for _, m := range t.cluster.members {
		t.retry(ctx, func() error {
			term, err := t.product.term(ctx, m)
			highest = max(highest, term)
			return err
		})
	}
	return highest
}

// retry repeats a call until it succeeds or ctx ends, and counts the failures. An overloaded cluster thus still gets
// a result.
func (t *testbed) retry(ctx context.Context, call func() error) {
	for ctx.Err() == nil {
		err := call()
		if err == nil || ctx.Err() != nil {
			return
		}
		if mentionsDescriptors([]byte(err.Error())) {
			t.fail(fmt.Errorf("%w: %v", errDescriptors, err))
		}
		if errors.Is(err, errExpired) {
			t.expired.Add(1)
		}
		t.retries.Add(1)
		t.lastRetried.Store(&err)
		sleep(ctx, retryDelay)
	}
}
