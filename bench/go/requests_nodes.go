package main

import (
	"context"
	"errors"
	"time"

	"github.com/go-zookeeper/zk"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

// nodeRequests use the tree: in a gRPC session, with unary calls, and over ZooKeeper's protocol.
var nodeRequests = []request{
	{"session/open-close", func(ctx context.Context, u *user) error {
		client, err := u.openLibrary(ctx)
		if err != nil {
			return err
		}
		defer client.Close()
		return errorOf(client.Ephemeral(ctx, u.newPath(), smallValue))
	}},
	{"session/get", func(ctx context.Context, u *user) error {
		return errorOf(u.library.Get(ctx, u.path))
	}},
	{"session/children", func(ctx context.Context, u *user) error {
		_, _, err := u.library.Children(ctx, u.path)
		return err
	}},
	{"session/set", func(ctx context.Context, u *user) error {
		return errorOf(u.library.Set(ctx, u.path, smallValue, quorate.AnyVersion))
	}},
	{"session/create-delete", func(ctx context.Context, u *user) error {
		path, err := u.library.Create(ctx, u.newPath(), smallValue)
		if err != nil {
			return err
		}
		return u.library.Delete(ctx, path, quorate.AnyVersion)
	}},
	{"session/resume-watch", func(ctx context.Context, u *user) error {
		stat, err := u.library.Set(ctx, u.path, smallValue, quorate.AnyVersion)
		if err != nil {
			return err
		}
		for _, err := range u.library.WatchTree(ctx, u.path, stat.Mzxid-1) {
			return err
		}
		return errors.New("the watch ended without an event")
	}},
	{"session/cache", func(ctx context.Context, u *user) error {
		cache, err := u.library.Cache(ctx, u.path)
		if err == nil {
			cache.Close()
		}
		return err
	}},
	{"session/lock", func(ctx context.Context, u *user) error {
		path := u.newPath()
		lock, err := u.library.Lock(ctx, path)
		if err != nil {
			return err
		}
		return errors.Join(lock.Close(), errorOf(u.library.DeleteTree(ctx, path)))
	}},
	{"session/try-held-lock", func(ctx context.Context, u *user) error {
		_, err := u.library.TryLock(ctx, u.queuePath)
		if errors.Is(err, quorate.ErrLocked) {
			return nil
		}
		return errors.Join(errors.New("expected a held lock"), err)
	}},
	{"unary/get", func(ctx context.Context, u *user) error {
		return errorOf(u.znodes.Get(ctx, &pb.GetRequest{Path: u.path}))
	}},
	{"unary/list-page", func(ctx context.Context, u *user) error {
		return firstResponse(u.znodes.List(ctx, &pb.ListRequest{Path: u.queuePath, Limit: 2}))
	}},
	{"unary/scan", func(ctx context.Context, u *user) error {
		return errorOf(u.znodes.Scan(ctx, &pb.ScanRequest{Path: u.path}))
	}},
	{"unary/set", func(ctx context.Context, u *user) error {
		return errorOf(u.znodes.Set(ctx, &pb.SetRequest{Path: u.path, RequestId: newRequestID(time.Now())}))
	}},
	{"unary/multi", func(ctx context.Context, u *user) error {
		return errorOf(u.znodes.Multi(ctx, repeatedSets(u.path, 10)))
	}},
	{"unary/watch", func(ctx context.Context, u *user) error {
		stream, err := u.znodes.Watch(ctx, &pb.WatchRequest{Path: u.path, Kind: pb.WatchKind_WATCH_KIND_RECURSIVE})
		if err := firstResponse(stream, err); err != nil {
			return err
		}
		return firstResponse(stream, errorOf(u.znodes.Set(ctx, &pb.SetRequest{Path: u.path})))
	}},
	{"zookeeper/open-close", func(ctx context.Context, u *user) error {
		conn, err := u.openZooKeeper()
		if err != nil {
			return err
		}
		defer conn.Close()
		return errorOf(conn.Create(u.newPath(), smallValue, zk.FlagEphemeral, zk.WorldACL(zk.PermAll)))
	}},
	{"zookeeper/get", func(ctx context.Context, u *user) error {
		_, _, err := u.zookeeper.Get(u.path)
		return err
	}},
	{"zookeeper/children", func(ctx context.Context, u *user) error {
		_, _, err := u.zookeeper.Children(u.path)
		return err
	}},
	{"zookeeper/watch-set", func(ctx context.Context, u *user) error {
		_, _, events, err := u.zookeeper.GetW(u.path)
		if err != nil {
			return err
		}
		if _, err := u.zookeeper.Set(u.path, smallValue, -1); err != nil {
			return err
		}
		return await(ctx, events)
	}},
	{"zookeeper/create-delete", func(ctx context.Context, u *user) error {
		// Each node has an ACL of its own, which the member must forget with it.
		acl := append(zk.WorldACL(zk.PermAll), zk.DigestACL(zk.PermAll, newName(), "secret")...)
		path, err := u.zookeeper.Create(u.newPath(), smallValue, zk.FlagSequence, acl)
		if err != nil {
			return err
		}
		return u.zookeeper.Delete(path, -1)
	}},
}
