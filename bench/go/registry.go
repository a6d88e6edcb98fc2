package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const etcdPrefix = "/" + serviceName + "/"

// registry changes and follows one service through one member.
type registry interface {
	register(ctx context.Context, instance int) error
	deregister(ctx context.Context, instance int) error
	// subscribe opens a new client, and calls record for each update until that client fails. Only a sampled
	// subscriber passes the content.
	subscribe(ctx context.Context, isSampled bool, record func(update []byte)) error
}

func openRegistry(ctx context.Context, system, address string) (registry, error) {
	switch system {
	case "quorate":
		conn, err := dialGRPC(ctx, address)
		return quorateRegistry{newStubs(conn), address}, err
	case "etcd":
		client, err := openEtcd(address)
		return etcdRegistry{client}, err
	}
	return nil, fmt.Errorf("%s has no registry", system)
}

type quorateRegistry struct {
	stubs   stubs
	address string
}

func (r quorateRegistry) register(ctx context.Context, instance int) error {
	return insist(ctx, func() error { return r.stubs.register(ctx, serviceName, quorateInstance(instance)) })
}

func (r quorateRegistry) deregister(ctx context.Context, instance int) error {
	return insist(ctx, func() error { return r.stubs.deregister(ctx, serviceName, quorateInstance(instance)) })
}

func (r quorateRegistry) subscribe(ctx context.Context, isSampled bool, record func([]byte)) error {
	return followLibrary(ctx, &subscriber{
		dialer: dialer{new(atomic.Int64)}, member: member{grpc: r.address}, service: serviceName,
		isSampled: isSampled, record: record,
	})
}

type etcdRegistry struct{ client *clientv3.Client }

func (r etcdRegistry) register(ctx context.Context, instance int) error {
	return errorOf(r.client.Put(ctx, etcdPrefix+instanceID(instance), instanceEndpoint(instance)))
}

func (r etcdRegistry) deregister(ctx context.Context, instance int) error {
	return errorOf(r.client.Delete(ctx, etcdPrefix+instanceID(instance)))
}

// subscribe reads the prefix once, and then watches it from the next revision.
func (r etcdRegistry) subscribe(ctx context.Context, isSampled bool, record func([]byte)) error {
	client, err := openEtcd(r.client.Endpoints()...)
	if err != nil {
		return err
	}
	defer client.Close()
	initial, err := client.Get(ctx, etcdPrefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	record(nil)
	next := clientv3.WithRev(initial.Header.Revision + 1)
	for response := range client.Watch(ctx, etcdPrefix, clientv3.WithPrefix(), next) {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			if isSampled {
				record(event.Kv.Value)
			}
		}
	}
	return errors.New("the watch has ended")
}
