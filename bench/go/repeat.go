package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const callersMax = 256

// populate connects, and gives each caller its own node.
func (p *program) populate(ctx context.Context, _ arguments) (_ figures, err error) {
	if p.store, err = openStore(ctx, p.system, p.endpoints); err != nil {
		return nil, err
	}
	return nil, concurrently(ctx, callersMax, func(caller int) error { return p.store.create(ctx, pathOf(caller)) })
}

// resizeValue takes BYTES.
func (p *program) resizeValue(_ context.Context, a arguments) (figures, error) {
	value = make([]byte, a.number(0))
	return nil, nil
}

// repeat takes OPERATION CALLERS MILLISECONDS, and has each caller repeat the operation without a pause.
func (p *program) repeat(ctx context.Context, a arguments) (figures, error) {
	call := p.operation(a[0])
	deadline := time.Now().Add(a.milliseconds(2))
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var count atomic.Int64
	var callers sync.WaitGroup
	for caller := range a.number(1) {
		callers.Go(func() {
			// Callers that share a context would contend for its lock.
			own, cancel := context.WithCancel(ctx)
			defer cancel()
			path := pathOf(caller)
			for time.Now().Before(deadline) {
				if err := call(own, path); err != nil {
					fail(err)
					return
				}
				count.Add(1)
			}
		})
	}
	callers.Wait()
	return figures{"operations": count.Load()}, context.Cause(ctx)
}

// pace takes OPERATION RATE MILLISECONDS, and times about that many operations a second, one at a time.
func (p *program) pace(ctx context.Context, a arguments) (figures, error) {
	call := p.operation(a[0])
	var times []time.Duration
	due := time.Now()
	for deadline := due.Add(a.milliseconds(2)); due.Before(deadline); {
		due = due.Add(randomInterval(a.number(1)))
		time.Sleep(time.Until(due))
		start := time.Now()
		if err := call(ctx, pathOf(0)); err != nil {
			return nil, err
		}
		times = append(times, time.Since(start))
	}
	return summarize(times), nil
}

func (p *program) operation(name string) func(context.Context, string) error {
	switch name {
	case "set":
		return p.store.set
	case "get":
		return p.store.get
	case "health":
		return p.store.(*consulStore).listHealthy
	case "notify":
		return p.store.(*consulStore).notify
	}
	panic("unknown operation " + name)
}

func pathOf(caller int) string { return fmt.Sprint("/go-", caller) }
