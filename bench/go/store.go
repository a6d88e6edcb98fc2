package main

import (
	"context"
	"fmt"

	"github.com/go-zookeeper/zk"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.invalid/quorate"
)

var value = make([]byte, 100)

// store is a system's usual client, with its default settings.
type store interface {
	// create does nothing if the node exists.
	create(ctx context.Context, path string) error
	set(ctx context.Context, path string) error
	// get reads linearizably.
	get(ctx context.Context, path string) error
}

func openStore(ctx context.Context, system string, endpoints []string) (store, error) {
	switch system {
	case "quorate":
		client, err := quorate.New(ctx, quorate.Config{Endpoints: endpoints})
		return quorateStore{client}, err
	case "etcd":
		client, err := openEtcd(endpoints...)
		return etcdStore{client}, err
	case "zookeeper":
		conn, _, err := zk.Connect(endpoints, sessionTTL, zk.WithLogInfo(false))
		return zookeeperStore{conn}, err
	case "consul":
		return newConsulStore(endpoints), nil
	case "dns":
		return newResolver(endpoints)
	}
	return nil, fmt.Errorf("unknown system %q", system)
}

type quorateStore struct{ client *quorate.Client }

func (s quorateStore) create(ctx context.Context, path string) error {
	return ignore(errorOf(s.client.Create(ctx, path, value)), quorate.ErrNodeExists)
}

func (s quorateStore) set(ctx context.Context, path string) error {
	return errorOf(s.client.Set(ctx, path, value, quorate.AnyVersion))
}

func (s quorateStore) get(ctx context.Context, path string) error {
	return errorOf(s.client.Get(ctx, path))
}

type etcdStore struct{ client *clientv3.Client }

func openEtcd(endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: endpoints})
}

func (s etcdStore) create(ctx context.Context, path string) error { return s.set(ctx, path) }

func (s etcdStore) set(ctx context.Context, path string) error {
	return errorOf(s.client.Put(ctx, path, string(value)))
}

func (s etcdStore) get(ctx context.Context, path string) error {
	return errorOf(s.client.Get(ctx, path))
}

type zookeeperStore struct{ conn *zk.Conn }

func (s zookeeperStore) create(_ context.Context, path string) error {
	return ignore(errorOf(s.conn.Create(path, value, zk.FlagPersistent, zk.WorldACL(zk.PermAll))), zk.ErrNodeExists)
}

func (s zookeeperStore) set(_ context.Context, path string) error {
	return errorOf(s.conn.Set(path, value, -1))
}

// get syncs first, which is the closest that ZooKeeper has to a linearizable read.
func (s zookeeperStore) get(_ context.Context, path string) error {
	if _, err := s.conn.Sync(path); err != nil {
		return err
	}
	_, _, err := s.conn.Get(path)
	return err
}
