package main

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// step waits until due, and then does one operation. It returns that operation's latency.
type step func(ctx context.Context, due time.Time) time.Duration

// pace runs about rate steps a second, one at a time. It returns their number and their median latency in µs.
//
// The intervals are random, because a fixed one can lock on to a server's own timer. Every step would then meet the
// same periodic work, such as etcd's commit of its backend every 100 ms.
func pace(ctx context.Context, run step, rate int, duration time.Duration) (count int, median int64) {
	ctx, cancel := context.WithTimeout(ctx, duration+time.Minute)
	defer cancel()
	interval := time.Second / time.Duration(rate)
	var latencies []time.Duration
	start := time.Now()
	for due := start; time.Since(start) < duration; {
		due = due.Add(interval/2 + rand.N(interval))
		latencies = append(latencies, run(ctx, due))
	}
	slices.Sort(latencies)
	return len(latencies), latencies[len(latencies)/2].Microseconds()
}

func timed(call operation) step {
	return func(ctx context.Context, due time.Time) time.Duration {
		time.Sleep(time.Until(due))
		start := time.Now()
		check(call(ctx, pathOf(0)))
		return time.Since(start)
	}
}

// handOver measures the time from one client's release of a lock until a waiting client has it.
func handOver(holder target) step {
	const path = "/hand-over"
	const queueingMin = 5 * time.Millisecond
	second := sync.OnceValue(func() target { return connect(context.Background()) })
	return func(ctx context.Context, due time.Time) time.Duration {
		waiter := second()
		unlock := must(holder.lock(ctx, path))
		var acquired time.Time
		var waiting sync.WaitGroup
		waiting.Go(func() {
			unlock := must(waiter.lock(ctx, path))
			acquired = time.Now()
			check(unlock())
		})
		// The waiter joins the queue meanwhile.
		time.Sleep(max(time.Until(due), queueingMin))
		released := time.Now()
		check(unlock())
		waiting.Wait()
		return acquired.Sub(released)
	}
}

// watchers are clients that watch one node.
type watchers struct {
	count   int
	changes chan struct{}
}

func (w *watchers) open(ctx context.Context, count int) {
	w.count = count
	w.changes = make(chan struct{}, count)
	for range count {
		check(connect(ctx).watch(ctx, pathOf(0), func() { w.changes <- struct{}{} }))
	}
}

// notify measures the time from the start of a write until the last watcher has its value.
func (w *watchers) notify(writer target) step {
	return timed(func(ctx context.Context, path string) error {
		check(writer.set(ctx, path))
		for range w.count {
			select {
			case <-w.changes:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		return nil
	})
}
