package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// etcdTarget has one lease for all its locks, which is the fastest way to use them.
type etcdTarget struct {
	client  *clientv3.Client
	session *concurrency.Session
}

func connectEtcd(endpoints []string) target {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	check(err)
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	check(err)
	return etcdTarget{client, session}
}

func (t etcdTarget) create(ctx context.Context, path string) error { return t.set(ctx, path) }

func (t etcdTarget) set(ctx context.Context, path string) error {
	_, err := t.client.Put(ctx, path, string(value))
	return err
}

func (t etcdTarget) get(ctx context.Context, path string) error {
	_, err := t.client.Get(ctx, path)
	return err
}

func (t etcdTarget) lock(ctx context.Context, path string) error {
	mutex := concurrency.NewMutex(t.session, path)
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	return mutex.Unlock(ctx)
}

func (t etcdTarget) hold(ctx context.Context, path string) error {
	return concurrency.NewMutex(t.session, path).Lock(ctx)
}

func (t etcdTarget) register(ctx context.Context, id string) error {
	_, err := t.client.Put(ctx, "/idle/"+id, string(value), clientv3.WithLease(t.session.Lease()))
	return err
}
