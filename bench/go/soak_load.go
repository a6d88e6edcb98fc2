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

// lifeRequests are what a cluster's life has besides the requests of the growth test.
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

// soakLoad has a user on each member. The users keep their connections, so a leak in one of those shows too.
type soakLoad struct {
	users        []*user
	sent, failed atomic.Int64
}

// newSoakLoad returns a load that must be closed, even after an error.
func newSoakLoad(ctx context.Context, bed *testbed) (*soakLoad, error) {
	load := &soakLoad{}
	for _, m := range bed.cluster.members {
		u, err := newUser(ctx, bed, m, shortQueue)
		load.users = append(load.users, u)
		if err != nil {
			return load, err
		}
	}
	return load, nil
}

// pass sends each request to each member. Requests with the same prefix share data, so they are sent one by one.
func (l *soakLoad) pass(ctx context.Context) {
	groups := map[string][]request{}
	for _, r := range slices.Concat(allRequests, lifeRequests) {
		prefix, _, _ := strings.Cut(r.name, "/")
		groups[prefix] = append(groups[prefix], r)
	}
	var senders sync.WaitGroup
	for _, u := range l.users {
		for _, group := range groups {
			senders.Go(func() { l.sendAll(ctx, u, group) })
		}
	}
	senders.Wait()
}

func (l *soakLoad) sendAll(ctx context.Context, u *user, requests []request) {
	for _, r := range requests {
		l.sent.Add(1)
		if err := u.send(ctx, r); err != nil && ctx.Err() == nil {
			l.failed.Add(1)
			log.Print(err)
		}
	}
}

func (l *soakLoad) close() {
	for _, u := range l.users {
		u.close()
	}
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
	return errors.Join(err, concurrently(u.lifetime, deploySize, func(n int) error {
		if registrations[n] == nil {
			return nil
		}
		return registrations[n].Close()
	}))
}

// backUp makes the calls of a backup: it reads a snapshot, and then the log that follows it.
func backUp(ctx context.Context, u *user) error {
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
		return err
	}
	if _, err := u.znodes.Set(ctx, &pb.SetRequest{Path: u.path}); err != nil {
		return err
	}
	return firstResponse(u.admin.Log(ctx, &pb.LogRequest{FromIndex: index + 1}))
}

// leak creates nodes that are never deleted. From outside, the members then look as if they leaked memory.
func leak(ctx context.Context, u *user, kib int) error {
	return concurrently(ctx, kib, func(int) error {
		return errorOf(u.library.Create(ctx, agedPath+"/"+newName(), bytes.Repeat([]byte("x"), 1024)))
	})
}
