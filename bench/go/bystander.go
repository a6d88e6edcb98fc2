package main

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// writeInterval is long because the writes count towards the members' CPU time.
	writeInterval = 73 * time.Millisecond
	sessionTTL    = 10 * time.Second
)

// bystander is an unrelated application. It keeps a session on each member, and writes through the members in turn.
type bystander struct {
	run      *run
	clients  []client
	sessions sync.WaitGroup
	finished chan struct{}
}

func newBystander(ctx context.Context, r *run) (*bystander, error) {
	clients, err := r.connect(ctx)
	if err != nil {
		return nil, err
	}
	b := &bystander{run: r, clients: clients, finished: make(chan struct{})}
	for _, client := range clients {
		var renew func() error
		r.retry(ctx, func() (err error) {
			renew, err = client.openSession(ctx)
			return err
		})
		b.sessions.Go(func() { b.keepSession(ctx, renew) })
	}
	return b, context.Cause(ctx)
}

// start writes until stop is called. A write does not wait for the previous one, so a stall gets its share of samples.
func (b *bystander) start(ctx context.Context) (stop func() *latencies) {
	active, cancel := context.WithCancel(ctx)
	var writes sync.WaitGroup
	var mu sync.Mutex
	var times []time.Duration
	writes.Go(func() {
		for i := 0; i == 0 || sleep(active, around(writeInterval)); i++ {
			start := time.Now()
			writes.Go(func() {
				b.run.retry(ctx, func() error { return b.clients[i%memberCount].write(ctx) })
				mu.Lock()
				defer mu.Unlock()
				times = append(times, time.Since(start))
			})
		}
	})
	return func() *latencies {
		cancel()
		writes.Wait()
		return summarize(times)
	}
}

// finish renews the sessions once more, to detect an expiry during the last phase.
func (b *bystander) finish() {
	close(b.finished)
	b.sessions.Wait()
}

func (b *bystander) keepSession(ctx context.Context, renew func() error) {
	for isLast := false; !isLast; {
		select {
		case <-ctx.Done():
			return
		case <-b.finished:
			isLast = true
		case <-time.After(sessionTTL / 3):
		}
		b.run.retry(ctx, func() error {
			err := renew()
			if errors.Is(err, errExpired) {
				b.run.expired.Add(1)
				isLast = true
				return nil
			}
			return err
		})
	}
}
