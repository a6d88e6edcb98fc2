package main

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate"
)

// expiryMargin is how long after a session's TTL a new leader has certainly ended it.
const expiryMargin = 3 * time.Second

// fleet is many instances that the Go library keeps registered.
type fleet struct {
	services      int
	clients       []*quorate.Client
	registrations []*quorate.Registration
	// noted has the session of each instance before a failover.
	noted map[string]uint64
}

// startFleet takes ENDPOINTS CLIENTS INSTANCES SERVICES SUBSCRIPTIONS. Each client has its own connection and its share
// of the instances, and subscribes to that many services.
func (p *program) startFleet(ctx context.Context, a arguments) (figures, error) {
	f := &fleet{
		clients:       make([]*quorate.Client, a.number(1)),
		registrations: make([]*quorate.Registration, a.number(2)),
		services:      a.number(3),
	}
	p.fleet = f
	var updates atomic.Int64
	config := libraryConfig(a[0], observeRoutes(func(proto.Message) { updates.Add(1) }))
	config.TTL = sessionTTL
	err := concurrently(ctx, len(f.clients), func(n int) (err error) {
		f.clients[n], err = quorate.New(ctx, config)
		for instance := n; instance < len(f.registrations) && err == nil; instance += len(f.clients) {
			err = f.register(ctx, instance)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	awaitUpdates := func(count int) {
		for int(updates.Load()) < count {
			time.Sleep(pollInterval)
		}
	}
	subscriptions := min(a.number(4), f.services)
	for n := range len(f.clients) * subscriptions {
		followRoutes(f.clients[n/subscriptions], otherService(n%f.services))
		// All at once would measure a stampede.
		awaitUpdates(n - callsInFlight)
	}
	awaitUpdates(len(f.clients) * subscriptions)
	return nil, nil
}

// deployFleet takes COUNT RATE. It replaces instances, each of another service, and times the registrations.
func (p *program) deployFleet(ctx context.Context, a arguments) (figures, error) {
	f := p.fleet
	times := make([]time.Duration, a.number(0))
	err := startAtRate(ctx, len(times), a.number(1), func(n int) error {
		old := f.registrations[n]
		start := time.Now()
		err := f.register(ctx, n)
		times[n] = time.Since(start)
		return errors.Join(err, old.Close())
	})
	if err != nil {
		return nil, err
	}
	return summarize(times), nil
}

// noteSessions remembers the instances' sessions, because the library hides a loss by registering again.
func (p *program) noteSessions(ctx context.Context, _ arguments) (_ figures, err error) {
	p.fleet.noted, err = p.fleet.listSessions(ctx)
	return nil, err
}

// outlastSessions waits until a new leader would have ended any session that is not renewed. It counts the
// registrations that their client could not confirm for a while, in checks a second apart.
func (p *program) outlastSessions(context.Context, arguments) (figures, error) {
	valid := slices.Clone(p.fleet.registrations)
	for range (sessionTTL + expiryMargin) / time.Second {
		valid = slices.DeleteFunc(valid, func(r *quorate.Registration) bool { return !r.Valid() })
		time.Sleep(time.Second)
	}
	return figures{"unconfirmed": len(p.fleet.registrations) - len(valid)}, nil
}

// countKept counts the instances that still have their noted session.
func (p *program) countKept(ctx context.Context, _ arguments) (figures, error) {
	sessions, err := p.fleet.listSessions(ctx)
	kept := 0
	for id, session := range p.fleet.noted {
		if sessions[id] == session {
			kept++
		}
	}
	return figures{"kept": kept}, err
}

func (f *fleet) register(ctx context.Context, n int) (err error) {
	f.registrations[n], err = f.clients[n%len(f.clients)].Register(ctx, otherService(n%f.services), newInstance())
	return err
}

// listSessions returns the session id of each registered instance.
func (f *fleet) listSessions(ctx context.Context) (map[string]uint64, error) {
	var mu sync.Mutex
	sessions := map[string]uint64{}
	err := concurrently(ctx, f.services, func(n int) error {
		instances, err := f.clients[n%len(f.clients)].Instances(ctx, otherService(n))
		mu.Lock()
		defer mu.Unlock()
		for _, instance := range instances {
			sessions[instance.Id] = instance.SessionId
		}
		return err
	})
	return sessions, err
}
