package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"quorate.invalid/quorate"
)

const (
	holdersPerService = 10
	holderStartRate   = 100
	// readRetryDelay keeps the reads that detect a recovery from adding much load.
	readRetryDelay = time.Second
)

var watchedPaths = []string{"/a", "/b", "/c"}

// holder is a client with a session, a node or a lock in it, and some watches.
type holder struct {
	// dials counts the connections that a server has accepted.
	dials atomic.Int64
	// read succeeds once the client works.
	read func(context.Context) error
	// hasExpired reports whether the first session has ended.
	hasExpired func(context.Context) (bool, error)
}

func (h *holder) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err == nil {
		h.dials.Add(1)
	}
	return conn, err
}

// startHolders takes COUNT.
func (p *program) startHolders(ctx context.Context, a arguments) (figures, error) {
	start := map[string]func(*holder, context.Context, []string, int) error{
		"quorate": (*holder).startQuorate, "zookeeper": (*holder).startZooKeeper, "etcd": (*holder).startEtcd,
	}[p.system]
	p.holders = make([]holder, a.number(0))
	return nil, startAtRate(ctx, len(p.holders), holderStartRate, func(n int) error {
		err := start(&p.holders[n], ctx, p.endpoints, n)
		p.holders[n].dials.Store(0)
		return err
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
			for p.holders[n].read(ctx) != nil {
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

// countHolders counts the expired sessions, and the connections since the holders have started.
func (p *program) countHolders(ctx context.Context, _ arguments) (figures, error) {
	var dials, dialsMax int64
	for n := range p.holders {
		own := p.holders[n].dials.Load()
		dials += own
		dialsMax = max(dialsMax, own)
	}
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
	return figures{"expired": expired.Load(), "dials": float64(dials) / float64(len(p.holders)), "dials_max": dialsMax}, err
}

func (h *holder) startQuorate(ctx context.Context, endpoints []string, n int) error {
	client, err := quorate.New(ctx, libraryConfig(strings.Join(endpoints, ","), grpc.WithContextDialer(h.dial)))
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
	h.read = func(ctx context.Context) error { return errorOf(client.Get(ctx, "/")) }
	h.hasExpired = func(ctx context.Context) (bool, error) {
		current, err := session(ctx)
		return current != first, err
	}
	return err
}

func (h *holder) startZooKeeper(ctx context.Context, endpoints []string, n int) error {
	dial := func(_, address string, timeout time.Duration) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return h.dial(ctx, address)
	}
	conn, _, err := zk.Connect(endpoints, sessionTTL, zk.WithDialer(dial), zk.WithLogger(log.New(io.Discard, "", 0)))
	if err != nil {
		return err
	}
	if _, err := conn.Create(fmt.Sprint("/holder-", n), value, zk.FlagEphemeral, zk.WorldACL(zk.PermAll)); err != nil {
		return err
	}
	for _, path := range watchedPaths {
		if _, _, _, err := conn.ExistsW(path); err != nil {
			return err
		}
	}
	first := conn.SessionID()
	h.read = func(ctx context.Context) error { return zookeeperStore{conn}.get(ctx, "/") }
	h.hasExpired = func(context.Context) (bool, error) { return conn.SessionID() != first, nil }
	return nil
}

func (h *holder) startEtcd(ctx context.Context, endpoints []string, n int) error {
	options := []grpc.DialOption{grpc.WithContextDialer(h.dial)}
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialOptions: options, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	lease, err := client.Grant(ctx, int64(sessionTTL.Seconds()))
	if err != nil {
		return err
	}
	if _, err := client.Put(ctx, fmt.Sprint("/holder-", n), string(value), clientv3.WithLease(lease.ID)); err != nil {
		return err
	}
	renewals, err := client.KeepAlive(ctx, lease.ID)
	if err != nil {
		return err
	}
	var hasEnded atomic.Bool
	go func() {
		for range renewals {
		}
		// The client has given the lease up, so it expires.
		hasEnded.Store(true)
	}()
	for _, path := range watchedPaths {
		client.Watch(ctx, path)
	}
	h.read = func(ctx context.Context) error { return etcdStore{client}.get(ctx, "/") }
	h.hasExpired = func(context.Context) (bool, error) { return hasEnded.Load(), nil }
	return nil
}
