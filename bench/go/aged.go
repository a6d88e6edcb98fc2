package main

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.invalid/quorate"
)

// settleTime lets a round include the work that follows the last response.
const settleTime = 50 * time.Millisecond

// addCrowd takes OTHERS LOADED. It subscribes clients to the services of the ageing, and to the one that reports its
// load. The requests send them nothing, so they should not add to a request's cost.
func (p *program) addCrowd(ctx context.Context, a arguments) (figures, error) {
	u := p.users[0]
	// The crowd's pings must not count as the size of a response.
	crowd := &user{dialer: dialer{new(atomic.Int64)}, member: u.member}
	// The library is left out, because its heartbeats would raise the idle cost.
	protocols := []string{"watch", "ring", "xds", "consul"}
	others := a.number(0)
	return nil, concurrently(ctx, others+a.number(1), func(n int) error {
		if n >= others {
			return crowd.follow(ctx, "xds", u.loaded.name).awaitText(ctx, addressPrefix)
		}
		return crowd.follow(ctx, protocols[n%len(protocols)], otherService(n)).awaitText(ctx, addressPrefix)
	})
}

func (*program) listRequests(context.Context, arguments) (figures, error) {
	var names []string
	for _, r := range allRequests {
		names = append(names, r.name)
	}
	return figures{"names": names}, nil
}

// repeatRequest takes NAME MILLISECONDS, and reports the number of requests and the bytes received for all of them.
func (p *program) repeatRequest(ctx context.Context, a arguments) (figures, error) {
	u := p.users[0]
	r := allRequests[slices.IndexFunc(allRequests, func(r request) bool { return r.name == a[0] })]
	before := u.received.Load()
	count, err := repeatWithPauses(a.milliseconds(1), func() error { return u.send(ctx, r) })
	return figures{"operations": count, "bytes": u.received.Load() - before}, err
}

// registrar registers a new instance with a lease, on a connection that is open already.
type registrar func(ctx context.Context, instance int) error

// openRegistrars connects to each member of Quorate or etcd.
func (p *program) openRegistrars(ctx context.Context, _ arguments) (figures, error) {
	open := map[string]func(context.Context, string) (registrar, error){
		"quorate": openQuorateRegistrar, "etcd": openEtcdRegistrar,
	}
	for _, address := range p.endpoints {
		r, err := open[p.system](ctx, address)
		if err != nil {
			return nil, err
		}
		p.registrars = append(p.registrars, r)
	}
	return nil, nil
}

// repeatRegistration takes MILLISECONDS, and registers instances at the members in turn.
func (p *program) repeatRegistration(ctx context.Context, a arguments) (figures, error) {
	count, err := repeatWithPauses(a.milliseconds(0), func() error {
		p.registered++
		return p.registrars[p.registered%len(p.registrars)](ctx, p.registered)
	})
	return figures{"operations": count}, err
}

func openQuorateRegistrar(ctx context.Context, address string) (registrar, error) {
	config := libraryConfig(address)
	config.TTL = longTTL
	client, err := quorate.New(ctx, config)
	return func(ctx context.Context, instance int) error {
		return errorOf(client.Register(ctx, fmt.Sprint("deployed-", instance/deploySize), newInstance()))
	}, err
}

func openEtcdRegistrar(ctx context.Context, address string) (registrar, error) {
	client, err := openEtcd(address)
	if err != nil {
		return nil, err
	}
	register := func(ctx context.Context, instance int) error {
		lease, err := client.Grant(ctx, int64(longTTL.Seconds()))
		if err != nil {
			return err
		}
		key := etcdPrefix + instanceID(instance)
		if _, err := client.Put(ctx, key, instanceEndpoint(instance), clientv3.WithLease(lease.ID)); err != nil {
			return err
		}
		// etcd's library renews a new lease at once.
		return errorOf(client.KeepAliveOnce(ctx, lease.ID))
	}
	// The first call sets up the connection, which should not be measured.
	return register, errorOf(client.Get(ctx, etcdPrefix))
}

// repeatWithPauses sends at least two requests, one at a time, and returns their number.
func repeatWithPauses(duration time.Duration, send func() error) (count int, err error) {
	for start := time.Now(); count < 2 || time.Since(start) < duration; count++ {
		sent := time.Now()
		if err := send(); err != nil {
			return count, err
		}
		// The pause leaves the members time for background work, which they would otherwise combine.
		time.Sleep(min(time.Since(sent), settleTime))
	}
	time.Sleep(settleTime)
	return count, nil
}
