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

func (t etcdTarget) lock(ctx context.Context, path string) (func() error, error) {
	mutex := concurrency.NewMutex(t.session, path)
	return func() error { return mutex.Unlock(ctx) }, mutex.Lock(ctx)
}

func (t etcdTarget) watch(ctx context.Context, path string, changed func()) error {
	responses := t.client.Watch(ctx, path, clientv3.WithCreatedNotify())
	created := <-responses
	go func() {
		for response := range responses {
			check(response.Err())
			for range response.Events {
				changed()
			}
		}
	}()
	return created.Err()
}

func (t etcdTarget) register(ctx context.Context, id string) error {
	_, err := t.client.Put(ctx, "/idle/"+id, string(value), clientv3.WithLease(t.session.Lease()))
	return err
}
