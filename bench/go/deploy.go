package main

import (
	"context"
	"sync"
	"time"
)

const (
	// loaderCount is the number of initial registrations in flight.
	loaderCount = 24
	// quietPeriod is how long no follower must get an update before all count as current. It exceeds the second for
	// which a busy Quorate member delays blocking queries.
	quietPeriod  = 1500 * time.Millisecond
	pollInterval = 10 * time.Millisecond
	// outage is how long the followers stay away, so that closing their connections is not measured as reconnecting.
	outage = time.Second
)

// deploy replaces the instances of one service, oldest first.
type deploy struct {
	*run
	writers   []client
	followers []*deployFollower
	replaced  int
}

// measureDeploy registers the instances, which have neither leases nor active checks, and measures three phases:
//   - connect: all followers connect at once, each on its own connection, until each has the service.
//   - deploy: instances are replaced at a fixed rate. The phase ends with the last update to any follower.
//   - reconnect: the followers have disconnected and missed one replacement. They all resume at once, as far as their
//     library would, until each has an update.
func (r *run) measureDeploy(ctx context.Context) error {
	writers, err := r.connect(ctx)
	if err != nil {
		return err
	}
	d := &deploy{run: r, writers: writers}
	d.load(ctx)
	bystander, err := newBystander(ctx, r)
	if err != nil {
		return err
	}
	for id := range r.result.Followers {
		d.followers = append(d.followers, newDeployFollower(r, id))
	}
	r.result.BaseMiB = r.memoryMiB("VmRSS:", r.cluster.pids...)

	// A client of the library outlasts the outage, and resumes by itself when its link returns.
	var libraries sync.WaitGroup
	lifetime, closeLibraries := context.WithCancel(ctx)
	defer libraries.Wait()
	defer closeLibraries()
	startLibraries := sync.OnceFunc(func() {
		for _, f := range d.followers {
			if f.link != nil {
				libraries.Go(func() { r.retry(lifetime, func() error { return f.follow(lifetime) }) })
			}
		}
	})

	var disconnect func()
	connect := func(p *phase) usage {
		stop := bystander.start(ctx)
		startLibraries()
		disconnect, p.Staleness = d.connectFollowers(ctx)
		p.Bystander = stop()
		return r.usage()
	}
	if err := r.measure(ctx, "connect", connect); err != nil {
		return err
	}

	if r.options.WarmUp > 0 {
		d.staleness(ctx, d.replace(ctx, r.options.WarmUp*r.options.Rate))
		d.awaitQuiet(ctx)
	}
	err = r.measure(ctx, "deploy", func(p *phase) usage {
		stop := bystander.start(ctx)
		p.Staleness = d.staleness(ctx, d.replace(ctx, r.options.Seconds*r.options.Rate))
		p.Bystander = stop()
		return d.awaitQuiet(ctx)
	})
	if err != nil {
		return err
	}

	var missed map[int]time.Time
	interrupt := func() {
		disconnect()
		missed = d.replace(ctx, 1)
		sleep(ctx, outage)
	}
	if err := r.measureAfter(ctx, "reconnect", interrupt, connect); err != nil {
		return err
	}
	// This verifies that resuming has delivered the missed instance.
	d.staleness(ctx, missed)
	bystander.finish()
	return nil
}

func (d *deploy) load(ctx context.Context) {
	var loaders sync.WaitGroup
	for first := range loaderCount {
		loaders.Go(func() {
			for instance := first; instance < d.options.Instances; instance += loaderCount {
				d.retry(ctx, func() error { return d.writers[instance%memberCount].register(ctx, instance) })
			}
		})
	}
	loaders.Wait()
}

// connectFollowers starts all followers, and returns how long they took to get their first update.
func (d *deploy) connectFollowers(ctx context.Context) (disconnect func(), waits *latencies) {
	ctx, cancel := context.WithCancel(ctx)
	var running, waiting sync.WaitGroup
	times := make([]time.Duration, len(d.followers))
	start := time.Now()
	for i, f := range d.followers {
		waiting.Add(1)
		f.ready = sync.OnceFunc(func() {
			times[i] = time.Since(start)
			waiting.Done()
		})
		running.Go(func() {
			defer f.ready()
			if f.link != nil {
				f.link.keepUp(ctx)
			} else {
				d.retry(ctx, func() error { return f.follow(ctx) })
			}
		})
	}
	waiting.Wait()
	return func() {
		cancel()
		running.Wait()
	}, summarize(times)
}

// replace replaces instances, and returns when each new one's registration was sent. A replacement does not wait for
// the previous one, so that a slow target gets the same work as a fast one.
func (d *deploy) replace(ctx context.Context, count int) map[int]time.Time {
	sent := map[int]time.Time{}
	var writes sync.WaitGroup
	due := time.Now()
	for range count {
		oldest := d.replaced
		newest := oldest + d.options.Instances
		d.replaced++
		writer := d.writers[oldest%memberCount]
		sent[newest] = time.Now()
		writes.Go(func() {
			d.retry(ctx, func() error { return writer.register(ctx, newest) })
			d.retry(ctx, func() error { return writer.deregister(ctx, oldest) })
		})
		due = due.Add(around(time.Second / time.Duration(d.options.Rate)))
		sleep(ctx, time.Until(due))
	}
	writes.Wait()
	return sent
}

// staleness waits until the sampled followers have all these instances, and returns how long each took to arrive.
func (d *deploy) staleness(ctx context.Context, sent map[int]time.Time) *latencies {
	var times []time.Duration
	for _, f := range d.followers {
		if !f.isSampled {
			continue
		}
		for instance, start := range sent {
			for f.arrival(instance).IsZero() {
				if !sleep(ctx, pollInterval) {
					return nil
				}
			}
			times = append(times, f.arrival(instance).Sub(start))
		}
	}
	return summarize(times)
}

// awaitQuiet waits until the updates have stopped, and returns the usage just after the last one.
func (d *deploy) awaitQuiet(ctx context.Context) usage {
	last := d.usage()
	for time.Since(last.time) < quietPeriod && sleep(ctx, pollInterval) {
		if d.updates.Load() != last.updates {
			last = d.usage()
		}
	}
	return last
}
