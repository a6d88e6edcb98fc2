package main

import (
	"context"
	"errors"
	"runtime"
	"runtime/debug"
	"sync"
	"time"
)

const (
	// sampledSubscribers is the number of subscribers that inspect their updates. All share the cores with the members.
	sampledSubscribers = 50
	// deployGCPercent lets the heap grow to five times its size between collections.
	deployGCPercent = 400
)

// deploy replaces the instances of one service, oldest first. They have neither leases nor active checks.
type deploy struct {
	// registries has a client of each member.
	registries          []registry
	instances, replaced int
	samples             []*arrivals
}

// prepareDeploy takes INSTANCES SUBSCRIBERS. It returns once each subscriber, on its own connection, has the service.
func (p *program) prepareDeploy(ctx context.Context, a arguments) (figures, error) {
	d := &deploy{instances: a.number(0)}
	p.deploy = d
	for _, address := range p.endpoints {
		r, err := openRegistry(ctx, p.system, address)
		if err != nil {
			return nil, err
		}
		d.registries = append(d.registries, r)
	}
	if err := concurrently(ctx, d.instances, func(n int) error { return d.registry(n).register(ctx, n) }); err != nil {
		return nil, err
	}
	var waiting sync.WaitGroup
	subscribers := a.number(1)
	for n := range subscribers {
		// A member may serve its subscribers in the order of their arrival, so the samples come from all positions.
		isSampled := n*sampledSubscribers%subscribers < sampledSubscribers
		sample := &arrivals{times: map[int]time.Time{}}
		if isSampled {
			d.samples = append(d.samples, sample)
		}
		waiting.Add(1)
		ready := sync.OnceFunc(waiting.Done)
		record := func(update []byte) {
			sample.record(update)
			ready()
		}
		go retry(ctx, func() error { return d.registry(n).subscribe(ctx, isSampled, record) })
	}
	waiting.Wait()
	// All subscribers share one heap, whose collection would stall them together, unlike in processes of their own.
	debug.SetGCPercent(deployGCPercent)
	runtime.GC()
	return nil, nil
}

// replaceInstances takes COUNT RATE, and reports the delays from sending a registration to its arrival at a subscriber.
func (p *program) replaceInstances(ctx context.Context, a arguments) (figures, error) {
	d := p.deploy
	firstOld := d.replaced
	firstNew := firstOld + d.instances
	sent := make([]time.Time, a.number(0))
	d.replaced += len(sent)
	err := startAtRate(ctx, len(sent), a.number(1), func(n int) error {
		sent[n] = time.Now()
		return errors.Join(d.registry(n).register(ctx, firstNew+n), d.registry(n).deregister(ctx, firstOld+n))
	})
	if err != nil {
		return nil, err
	}
	var delays []time.Duration
	for _, sample := range d.samples {
		for n, start := range sent {
			delays = append(delays, sample.await(firstNew+n).Sub(start))
		}
	}
	return summarize(delays), nil
}

func (d *deploy) registry(n int) registry { return d.registries[n%len(d.registries)] }

// arrivals records when a subscriber first received each instance.
type arrivals struct {
	mu    sync.Mutex
	times map[int]time.Time
}

func (a *arrivals) record(update []byte) {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	findInstances(update, func(instance int) {
		if a.times[instance].IsZero() {
			a.times[instance] = now
		}
	})
}

func (a *arrivals) await(instance int) time.Time {
	for {
		a.mu.Lock()
		arrival := a.times[instance]
		a.mu.Unlock()
		if !arrival.IsZero() {
			return arrival
		}
		time.Sleep(pollInterval)
	}
}
