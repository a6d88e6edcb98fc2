package main

import (
	"sync"
	"time"
)

// deployFollower is a follower that records when it receives the instances of a deploy.
type deployFollower struct {
	follower
	run *run
	// ready is called after each update.
	ready func()

	mu       sync.Mutex
	arrivals map[int]time.Time
}

func newDeployFollower(r *run, id int) *deployFollower {
	f := &deployFollower{run: r, arrivals: map[int]time.Time{}}
	// A member may serve its followers in the order of their arrival, so the samples come from all positions.
	isSampled := id*r.options.Samples%r.result.Followers < r.options.Samples
	f.follower = follower{
		dialer: dialer{received: &r.bytes}, id: id, member: r.cluster.members[id%memberCount],
		protocol: r.result.Workload, service: serviceName, consulMode: r.options.ConsulMode,
		isSampled: isSampled, record: f.count,
	}
	if f.protocol == "library" {
		f.link = newLink()
	}
	return f
}

func (f *deployFollower) count(update []byte) {
	f.run.updates.Add(1)
	f.ready()
	if !f.isSampled {
		return
	}
	now := time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	findInstances(update, func(instance int) {
		if instance >= f.run.options.Instances && f.arrivals[instance].IsZero() {
			f.arrivals[instance] = now
		}
	})
}

// arrival returns when a sampled follower first received a new instance, or the zero time.
func (f *deployFollower) arrival(instance int) time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.arrivals[instance]
}
