package main

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"
)

const pollInterval = 10 * time.Millisecond

// randomInterval returns the time until the next of rate events a second. A fixed interval can lock on to a server's
// own timer, so that each event meets the same periodic work, such as etcd's commit of its backend every 100 ms.
func randomInterval(rate int) time.Duration {
	mean := time.Second / time.Duration(rate)
	return mean/2 + rand.N(mean)
}

// startAtRate calls work for each number below count. A call does not wait for the previous one, so that a slow
// cluster gets the same work as a fast one. It returns when all calls have returned.
func startAtRate(ctx context.Context, count, rate int, work func(n int) error) error {
	results := make(chan error, count)
	due := time.Now()
	for n := range count {
		due = due.Add(randomInterval(rate))
		sleep(ctx, time.Until(due))
		go func() { results <- work(n) }()
	}
	for range count {
		if err := <-results; err != nil {
			return err
		}
	}
	return nil
}

// summarize returns the number of times, which must not be 0, and their percentiles by nearest rank.
func summarize(times []time.Duration) figures {
	slices.Sort(times)
	percentile := func(percent int) float64 { return 1000 * times[(len(times)*percent-1)/100].Seconds() }
	return figures{"operations": len(times), "p50_ms": percentile(50), "p99_ms": percentile(99)}
}

// sleep waits for the duration, and reports whether ctx has outlasted it.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}
