package main

import (
	"context"
	"time"

	"github.com/go-zookeeper/zk"
)

var openACL = zk.WorldACL(zk.PermAll)

type zookeeperTarget struct{ conn *zk.Conn }

func connectZooKeeper(endpoints []string) target {
	conn, _, err := zk.Connect(endpoints, 10*time.Second, zk.WithLogInfo(false))
	check(err)
	return zookeeperTarget{conn}
}

func (t zookeeperTarget) create(_ context.Context, path string) error {
	_, err := t.conn.Create(path, value, zk.FlagPersistent, openACL)
	return err
}

func (t zookeeperTarget) set(_ context.Context, path string) error {
	_, err := t.conn.Set(path, value, -1)
	return err
}

// get syncs first, which is the closest that ZooKeeper has to a linearizable read.
func (t zookeeperTarget) get(_ context.Context, path string) error {
	if _, err := t.conn.Sync(path); err != nil {
		return err
	}
	_, _, err := t.conn.Get(path)
	return err
}

func (t zookeeperTarget) lock(_ context.Context, path string) (func() error, error) {
	lock := zk.NewLock(t.conn, path, openACL)
	return lock.Unlock, lock.Lock()
}

// watch reads after each event, which has no value and ends the watch.
func (t zookeeperTarget) watch(_ context.Context, path string, changed func()) error {
	_, _, events, err := t.conn.GetW(path)
	if err != nil {
		return err
	}
	go func() {
		for {
			check((<-events).Err)
			_, _, next, err := t.conn.GetW(path)
			check(err)
			events = next
			changed()
		}
	}()
	return nil
}

func (t zookeeperTarget) register(_ context.Context, id string) error {
	_, err := t.conn.Create("/"+id, value, zk.FlagEphemeral, openACL)
	return err
}
