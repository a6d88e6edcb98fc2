package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"quorate.invalid/quorate"
)

const (
	shortQueue = 3
	longQueue  = 1000
	// otherFollowers follow other services of the aged cluster, and loadFollowers the one that reports its load.
	otherFollowers = 400
	loadFollowers  = 500
)

// stableLeaderFlags keep a busy machine from causing elections, which would count as the cost of a request.
var stableLeaderFlags = []string{"--election-min-ms=3000", "--election-max-ms=4000"}

// growth compares the cost of requests in two clusters.
type growth struct {
	selected     *regexp.Regexp
	hasEtcd      bool
	hasFollowers bool
	young, aged  *testbed
	results      []comparison
}

// growthCommand sends each kind of request to a new cluster and to an aged one at the same time, and fails if one costs
// much more in the aged cluster.
func growthCommand(ctx context.Context) error {
	pattern := flag.String("requests", "", "measure only the requests whose names match this `regexp`")
	// Leaving out a part of the ageing shows whether it causes a cost.
	h := historyFlags()
	hasFollowers := flag.Bool("other-followers", true, "give the aged cluster 900 further followers")
	output := flag.String("output", resultPath("growth.json"), "JSON `file`")
	flag.Parse()
	hasEtcd := flag.NArg() == 2 && flag.Arg(1) == "etcd"
	if flag.NArg() != 1 && !hasEtcd {
		return errors.New("usage: growth [FLAG...] QUORATED [etcd]")
	}
	selected, err := regexp.Compile(*pattern)
	if err != nil {
		return fmt.Errorf("-requests: %w", err)
	}
	if !hasEtcd && !slices.ContainsFunc(allRequests, func(r request) bool { return selected.MatchString(r.name) }) {
		return fmt.Errorf("-requests: %q matches no request", *pattern)
	}
	// The checkpoint of the ageing would count as the cost of some request. The soak test includes checkpoints.
	flags := []string{longTTLFlag, "--checkpoint-seconds=3600", "--checkpoint-log-mb=1024"}
	product := quorateProduct{flag.Arg(0), append(flags, stableLeaderFlags...)}
	g := &growth{selected: selected, hasEtcd: hasEtcd, hasFollowers: *hasFollowers}
	g.young = &testbed{product: product}
	g.aged = &testbed{product: product}
	err = g.aged.use(ctx, func(ctx context.Context) error {
		if err := g.aged.age(ctx, *h); err != nil {
			return err
		}
		return g.young.use(ctx, g.compareAll)
	})
	return errors.Join(err, saveJSON(*output, g.results), g.verdict())
}

func (g *growth) compareAll(ctx context.Context) error {
	// A request costs less on the leader, so both users are on a follower.
	g.young.moveLeader(ctx, g.young.cluster.members[0])
	g.aged.moveLeader(ctx, g.aged.cluster.members[0])
	young, err := newUser(ctx, g.young, g.young.cluster.members[1], shortQueue)
	defer young.close()
	if err != nil {
		return err
	}
	aged, err := newUser(ctx, g.aged, g.aged.cluster.members[1], longQueue)
	defer aged.close()
	if err != nil {
		return err
	}
	// The other followers' pings must not count as the size of a response.
	crowd := &user{dialer: dialer{received: new(atomic.Int64)}, bed: g.aged, member: aged.member, loaded: aged.loaded}
	crowd.lifetime, crowd.stop = context.WithCancel(ctx)
	defer crowd.close()
	if g.hasFollowers {
		if err := addFollowers(ctx, crowd); err != nil {
			return err
		}
	}
	fmt.Printf(comparisonHeader, "CPU time of three members", "new, µs", "aged, µs", "ratio", "limit")
	meters := [2]*meter{{bed: g.young, received: young.received}, {bed: g.aged, received: aged.received}}
	measureIdle(ctx, meters)
	for _, r := range allRequests {
		if g.selected.MatchString(r.name) && ctx.Err() == nil {
			meters[0].send = func() error { return young.send(ctx, r) }
			meters[1].send = func() error { return aged.send(ctx, r) }
			g.record(compare(ctx, r.name, meters, growthLimit))
		}
	}
	if !g.hasEtcd {
		return nil
	}
	etcd := &testbed{product: etcdProduct{}}
	return etcd.use(ctx, func(ctx context.Context) error { return g.compareWithEtcd(ctx, etcd) })
}

// addFollowers adds followers to which the requests send nothing, and which therefore should not add to their cost.
func addFollowers(ctx context.Context, u *user) error {
	// The library is left out, because its heartbeats would raise the idle cost.
	protocols := []string{"watch", "ring", "xds", "consul"}
	return concurrently(ctx, otherFollowers+loadFollowers, func(n int) error {
		if n >= otherFollowers {
			return u.follow(u.lifetime, "xds", u.loaded.name).awaitText(ctx, addressPrefix)
		}
		return u.follow(u.lifetime, protocols[n%len(protocols)], otherService(n)).awaitText(ctx, addressPrefix)
	})
}

// compareWithEtcd compares the library's registration in the aged cluster with a lease and a put in a new etcd. Each
// goes to the members in turn, on connections that are open already.
func (g *growth) compareWithEtcd(ctx context.Context, etcd *testbed) error {
	var theirs []etcdClient
	var ours []*quorate.Client
	defer func() { closeLibraryClients(ours) }()
	for i := range memberCount {
		conn, err := dialGRPC(ctx, etcd.cluster.members[i])
		if err != nil {
			return err
		}
		theirs = append(theirs, etcdClient{conn})
		config := libraryConfig(g.aged.cluster.members[i : i+1])
		config.TTL = longTTL
		client, err := quorate.New(ctx, config)
		if err != nil {
			return err
		}
		ours = append(ours, client)
	}
	fmt.Printf(comparisonHeader, "", "etcd, µs", "aged, µs", "ratio", "limit")
	meters := [2]*meter{{bed: etcd, received: new(atomic.Int64)}, {bed: g.aged, received: new(atomic.Int64)}}
	measureIdle(ctx, meters)
	var puts, registrations int
	meters[0].send = func() error {
		puts++
		return theirs[puts%memberCount].leaseAndPut(ctx, puts)
	}
	meters[1].send = func() error {
		registrations++
		service := fmt.Sprint("deployed-", registrations/20)
		return errorOf(ours[registrations%memberCount].Register(ctx, service, newInstance()))
	}
	g.record(compare(ctx, "etcd/register", meters, 1))
	return nil
}

func (g *growth) record(c comparison) {
	fmt.Println(c)
	g.results = append(g.results, c)
}

func (g *growth) verdict() error {
	var failed []string
	for _, c := range g.results {
		if !c.passes() {
			failed = append(failed, c.Name)
		}
	}
	if len(failed) > 0 {
		return fmt.Errorf("failed or above their limit: %s", strings.Join(failed, ", "))
	}
	return nil
}
