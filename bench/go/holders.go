package main

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate"
)

const (
	holdersPerService = 10
	holderStartRate   = 100
	// readRetryDelay keeps the reads that detect a recovery from adding much load.
	readRetryDelay = time.Second
)

var watchedPaths = []string{"/a", "/b", "/c"}

// holder is a client with a session, a registration, a lock and some watches.
type holder struct {
	client *quorate.Client
	// hasExpired reports whether the first session has ended.
	hasExpired func(context.Context) (bool, error)
}

// startHolders takes COUNT.
func (p *program) startHolders(ctx context.Context, a arguments) (figures, error) {
	p.holders = make([]holder, a.number(0))
	return nil, startAtRate(ctx, len(p.holders), holderStartRate, func(n int) error {
		return p.holders[n].start(ctx, p.endpoints, n)
	})
}

// awaitHolders takes MILLISECONDS. It waits that long at most for all holders to work, and counts those that do not.
func (p *program) awaitHolders(ctx context.Context, a arguments) (figures, error) {
	ctx, cancel := context.WithTimeout(ctx, a.milliseconds(0))
	defer cancel()
	var missing atomic.Int64
	var readers sync.WaitGroup
	for n := range p.holders {
		readers.Go(func() {
			for errorOf(p.holders[n].client.Get(ctx, "/")) != nil {
				if !sleep(ctx, readRetryDelay) {
					missing.Add(1)
					return
				}
			}
		})
	}
	readers.Wait()
	return figures{"missing": missing.Load()}, nil
}

// countHolders counts the expired sessions.
func (p *program) countHolders(ctx context.Context, _ arguments) (figures, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var expired atomic.Int64
	err := concurrently(ctx, len(p.holders), func(n int) error {
		hasExpired, err := p.holders[n].hasExpired(ctx)
		if hasExpired {
			expired.Add(1)
		}
		return err
	})
	return figures{"expired": expired.Load()}, err
}

func (h *holder) start(ctx context.Context, endpoints []string, n int) error {
	client, err := quorate.New(ctx, libraryConfig(strings.Join(endpoints, ",")))
	if err != nil {
		return err
	}
	service, instance := otherService(n/holdersPerService), newInstance()
	if _, err := client.Register(ctx, service, instance); err != nil {
		return err
	}
	if _, err := client.Lock(ctx, fmt.Sprint("/locks/", n)); err != nil {
		return err
	}
	for _, path := range watchedPaths {
		go func() {
			for range client.Watch(ctx, path, 0) {
			}
		}()
	}
	session := func(ctx context.Context) (uint64, error) {
		instances, err := client.Instances(ctx, service)
		for _, each := range instances {
			if each.Id == instance.Id {
				return each.SessionId, nil
			}
		}
		return 0, err
	}
	first, err := session(ctx)
	h.client = client
	h.hasExpired = func(ctx context.Context) (bool, error) {
		current, err := session(ctx)
		return current != first, err
	}
	return err
}
