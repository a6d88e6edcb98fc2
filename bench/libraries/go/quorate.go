package main

import (
	"context"

	"quorate.invalid/quorate"
)

type quorateTarget struct{ client *quorate.Client }

func connectQuorate(ctx context.Context, endpoints []string) target {
	client, err := quorate.New(ctx, quorate.Config{Endpoints: endpoints})
	check(err)
	return quorateTarget{client}
}

func (t quorateTarget) create(ctx context.Context, path string) error {
	_, err := t.client.Create(ctx, path, value)
	return err
}

func (t quorateTarget) set(ctx context.Context, path string) error {
	_, err := t.client.Set(ctx, path, value, quorate.AnyVersion)
	return err
}

func (t quorateTarget) get(ctx context.Context, path string) error {
	_, err := t.client.Get(ctx, path)
	return err
}

func (t quorateTarget) lock(ctx context.Context, path string) (func() error, error) {
	lock, err := t.client.Lock(ctx, path)
	if err != nil {
		return nil, err
	}
	return lock.Close, nil
}

func (t quorateTarget) watch(ctx context.Context, path string, changed func()) error {
	node, err := t.client.Get(ctx, path)
	if err != nil {
		return err
	}
	go func() {
		for _, err := range t.client.Watch(ctx, path, node.Zxid) {
			check(err)
			changed()
		}
	}()
	return nil
}

func (t quorateTarget) register(ctx context.Context, id string) error {
	_, err := t.client.Register(ctx, "idle", quorate.NewInstance(id, "127.0.0.1", 1))
	return err
}
