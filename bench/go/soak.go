package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/net/dns/dnsmessage"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

// deploySize is the number of instances in each of the soak test's short-lived services.
const deploySize = 20

// lifeRequests are what a cluster's life has besides the requests that are compared in an aged cluster.
var lifeRequests = []request{
	{"life/deploy", deployNewService},
	{"life/crash", func(ctx context.Context, u *user) error {
		// The lease expires, and takes its service with it.
		request := &pb.RegisterRequest{Service: newName(), Instance: newInstance(), TtlMs: 4000}
		return errorOf(u.registry.Register(ctx, request))
	}},
	{"life/many-writes", func(ctx context.Context, u *user) error {
		// These replace the content of the change log in the first half of a run.
		return errorOf(u.znodes.Multi(ctx, repeatedSets(u.path+"/child", 1000)))
	}},
}

// sendPass sends each request as each user, and counts the failures. The users keep their connections, so a leak in
// one of those shows too.
func (p *program) sendPass(ctx context.Context, _ arguments) (figures, error) {
	// Requests with the same prefix share data, so they are sent one by one.
	groups := map[string][]request{}
	for _, r := range slices.Concat(allRequests, lifeRequests) {
		prefix, _, _ := strings.Cut(r.name, "/")
		groups[prefix] = append(groups[prefix], r)
	}
	var sent, failed atomic.Int64
	var senders sync.WaitGroup
	for _, u := range p.users {
		for _, group := range groups {
			senders.Go(func() {
				for _, r := range group {
					sent.Add(1)
					if err := u.send(ctx, r); err != nil {
						failed.Add(1)
						log.Print(err)
					}
				}
			})
		}
	}
	senders.Wait()
	return figures{"operations": sent.Load(), "failures": failed.Load()}, nil
}

// deployNewService starts and ends a service with a new name, which all protocols follow or query.
func deployNewService(ctx context.Context, u *user) error {
	service := newName()
	registrations := make([]*quorate.Registration, deploySize)
	err := concurrently(ctx, deploySize, func(n int) (err error) {
		if registrations[n], err = u.library.Register(ctx, service, newInstance()); err != nil {
			return err
		}
		return registrations[n].ReportLoad(ctx, 500)
	})
	for _, protocol := range registryProtocols {
		err = errors.Join(err, u.follow(ctx, protocol, service).awaitFirst(ctx))
	}
	err = errors.Join(err, u.resolve(service+dnsSuffix, dnsmessage.TypeA))
	return errors.Join(err, concurrently(context.WithoutCancel(ctx), deploySize, func(n int) error {
		if registrations[n] == nil {
			return nil
		}
		return registrations[n].Close()
	}))
}

// backUp takes a user's INDEX, and makes the calls of a backup: it reads a snapshot, and then the log after it.
func (p *program) backUp(ctx context.Context, a arguments) (figures, error) {
	u := p.users[a.number(0)]
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	snapshot, err := u.admin.Snapshot(ctx, &pb.SnapshotRequest{})
	var index uint64
	for err == nil {
		var chunk *pb.SnapshotChunk
		chunk, err = snapshot.Recv()
		index = max(index, chunk.GetAppliedIndex())
	}
	if err != io.EOF {
		return nil, err
	}
	if _, err := u.znodes.Set(ctx, &pb.SetRequest{Path: u.path}); err != nil {
		return nil, err
	}
	return nil, firstResponse(u.admin.Log(ctx, &pb.LogRequest{FromIndex: index + 1}))
}

// leak takes KIB, and creates nodes that are never deleted. From outside, the members look as if they leaked memory.
func (p *program) leak(ctx context.Context, a arguments) (figures, error) {
	return nil, concurrently(ctx, a.number(0), func(int) error {
		return errorOf(p.users[0].library.Create(ctx, agedPath+"/"+newName(), bytes.Repeat([]byte("x"), 1024)))
	})
}
