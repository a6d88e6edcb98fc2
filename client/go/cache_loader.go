package quorate

import (
	"context"
	"errors"
	"math"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// cacheLagMax is how long a cache may hold changes back before it counts as stale.
	cacheLagMax      = 2 * time.Second
	cacheReloadDelay = 250 * time.Millisecond
)

var errCacheBehind = failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the cache is catching up")

// cacheLoader brings a cache from one complete state to the next, from one load until a gap.
//
// The load returns nodes that can be newer than the last event, and an event lacks a large value that has changed again.
// The loader publishes only at the end of a transaction at which the events have made up for both.
type cacheLoader struct {
	cache  *Cache
	events *feed
	// updates has the changes that are not published yet, by the client's paths.
	updates map[string]*CachedNode
	// loadedAt is a zxid after the last page of the load.
	loadedAt uint64
	// superseded has the nodes whose last events lack their values, each with the zxid by which the next event is due.
	superseded map[string]uint64
	// unfinished is the zxid of the last event, while more of its transaction may follow.
	unfinished uint64
	// heldSince is when the oldest of the updates arrived.
	heldSince time.Time
}

func (c *Cache) follow(path string) error {
	for phase := failure.Requesting; ; phase = failure.Maintaining {
		events := &feed{
			client: c.client, serverPath: c.client.root.toServer(path),
			kind: pb.WatchKind_WATCH_KIND_RECURSIVE, withValue: true, phase: phase,
		}
		loader := &cacheLoader{
			cache: c, events: events, updates: map[string]*CachedNode{}, superseded: map[string]uint64{},
		}
		err := loader.run(c.task.ctx, path)
		events.close()
		if async.IsDone(c.task.ready) {
			phase = failure.Maintaining
		}
		if c.task.ctx.Err() != nil || !errors.Is(err, ErrWatchGap) && failure.IsFinal(err, phase) {
			return err
		}
		setLastError(c.task.ctx, nil)
		c.setLag(err)
		c.client.faults.Report("loading a cache again", err)
		async.Sleep(c.task.ctx, cacheReloadDelay)
	}
}

func (l *cacheLoader) run(ctx context.Context, path string) error {
	if err := l.load(ctx, path); err != nil {
		return err
	}
	for {
		batch, err := l.events.next(ctx)
		if err != nil {
			return err
		}
		l.apply(batch)
		isComplete := false
		if position := l.events.position; position.GetOrdinal() == math.MaxUint32 || l.unfinished == 0 {
			isComplete = l.endTransaction(position.GetZxid())
		}
		switch {
		case l.events.current == nil:
			l.cache.setLag(errCacheBehind)
			// Events are withheld from a client that has lost its rights, so a denial must lead to a new load.
			l.events.phase = failure.Requesting
		case !isComplete:
			if !l.heldSince.IsZero() && time.Since(l.heldSince) > cacheLagMax {
				l.cache.setLag(errCacheBehind)
			}
			l.events.current.Flush(ctx)
		}
	}
}

func (l *cacheLoader) load(ctx context.Context, path string) error {
	// The watch comes first, so that its events correct whatever changes between the pages.
	if err := l.events.open(ctx); err != nil {
		return err
	}
	// Only this goroutine changes the nodes.
	for old := range l.cache.nodes {
		l.updates[old] = nil
	}
	client := l.cache.client
	err := client.scan(ctx, path, func(path string, node Node) {
		l.updates[path] = newCachedNode(node.Data, node.Stat)
	})
	if err != nil && !errors.Is(err, ErrNoNode) {
		return err
	}
	_, l.loadedAt, err = client.Exists(ctx, path)
	return err
}

func (l *cacheLoader) apply(batch []*pb.WatchEvent) {
	for _, event := range batch {
		zxid := event.Position.GetZxid()
		if l.unfinished != 0 && l.unfinished != zxid {
			l.endTransaction(zxid - 1)
		}
		l.unfinished = zxid
		l.record(event)
		if event.LastChange {
			l.endTransaction(zxid)
		}
	}
}

func (l *cacheLoader) record(event *pb.WatchEvent) {
	if l.heldSince.IsZero() {
		l.heldSince = time.Now()
	}
	delete(l.superseded, event.Path)
	var node *CachedNode
	switch {
	case lacksValue(event):
		// If no further event comes, the client may no longer read the node, which then leaves the cache.
		l.superseded[event.Path] = event.Value.SupersededAt
	case event.Kind != NodeDeleted:
		node = newCachedNode(event.Value.GetData(), event.Stat)
	}
	path := l.cache.client.root.toClient(event.Path)
	if node == nil && l.cache.nodes[path] == nil {
		delete(l.updates, path)
	} else {
		l.updates[path] = node
	}
}

// endTransaction publishes the state at a zxid up to which all events are recorded, unless a value is missing.
func (l *cacheLoader) endTransaction(zxid uint64) bool {
	l.unfinished = 0
	if zxid < l.loadedAt {
		return false
	}
	for path, dueBy := range l.superseded {
		if dueBy > zxid {
			return false
		}
		delete(l.superseded, path)
	}
	l.cache.publish(l.updates)
	l.cache.setLag(nil)
	l.updates = map[string]*CachedNode{}
	l.heldSince = time.Time{}
	if !async.IsDone(l.cache.task.ready) {
		close(l.cache.task.ready)
	}
	return true
}
