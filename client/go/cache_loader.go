package quorate

import (
	"context"
	"errors"
	"maps"
	"math"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

// cacheLagMax is how long a cache may hold changes back before it counts as stale.
const cacheLagMax = 2 * time.Second

var errCacheBehind = kindError(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the cache is catching up")

// cacheLoader brings a cache from one complete state to the next, from one load until a gap.
//
// Reads return nodes that can be newer than the last event. Such a node is correct once the events have caught up with
// it, so the loader publishes only at the end of a transaction at which no read is ahead.
type cacheLoader struct {
	cache  *Cache
	events *feed
	// updates has the changes that are not published yet, by the client's paths.
	updates map[string]*CachedNode
	// loadedAt is a zxid after the last page of the load.
	loadedAt uint64
	// ahead has the reads of large values that do not match their nodes' last events, by the server's paths.
	ahead map[string]Node
	// unfinished is the zxid of the last event, while more of its transaction may follow.
	unfinished uint64
	// heldSince is when the oldest of the updates arrived.
	heldSince time.Time
}

func (c *Cache) follow(path string) error {
	for phase := requesting; ; phase = maintaining {
		events := &feed{
			client: c.client, serverPath: c.client.root.toServer(path),
			kind: pb.WatchKind_WATCH_KIND_RECURSIVE, withValue: true, phase: phase,
		}
		loader := &cacheLoader{cache: c, events: events, updates: map[string]*CachedNode{}, ahead: map[string]Node{}}
		err := loader.run(c.task.ctx, path)
		events.close()
		if isDone(c.task.ready) {
			phase = maintaining
		}
		if c.task.ctx.Err() != nil || !errors.Is(err, ErrWatchGap) && isFinal(err, phase) {
			return err
		}
		noteObstacle(c.task.ctx, nil)
		c.setLag(err)
		c.client.faults.report("loading a cache again", err)
		sleep(c.task.ctx, pollInterval)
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
		if err := l.apply(ctx, batch); err != nil {
			return err
		}
		isComplete := false
		if position := l.events.position; position.GetOrdinal() == math.MaxUint32 || l.unfinished == 0 {
			isComplete = l.endTransaction(position.GetZxid())
		}
		switch {
		case l.events.current == nil:
			l.cache.setLag(errCacheBehind)
			// Events are withheld from a client that has lost its rights, so a denial must lead to a new load.
			l.events.phase = requesting
		case !isComplete:
			if !l.heldSince.IsZero() && time.Since(l.heldSince) > cacheLagMax {
				l.cache.setLag(errCacheBehind)
			}
			l.events.current.flush(ctx)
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

func (l *cacheLoader) apply(ctx context.Context, batch []*pb.WatchEvent) error {
	values, err := l.readLargeValues(ctx, batch)
	if err != nil {
		return err
	}
	for _, event := range batch {
		zxid := event.Position.GetZxid()
		if l.unfinished != 0 && l.unfinished != zxid {
			l.endTransaction(zxid - 1)
		}
		l.unfinished = zxid
		l.record(event, values[event.Path])
		if event.LastChange {
			l.endTransaction(zxid)
		}
	}
	return nil
}

func (l *cacheLoader) readLargeValues(ctx context.Context, batch []*pb.WatchEvent) (map[string]Node, error) {
	values := map[string]Node{}
	for index, event := range batch {
		if _, isRead := values[event.Path]; isRead || !lacksValue(event) {
			continue
		}
		read, err := l.cache.client.readOmitted(ctx, batch[index:])
		if err != nil {
			return nil, err
		}
		maps.Copy(values, read)
	}
	return values, nil
}

// record notes an event. If that lacks its value, read is the result of a later read.
func (l *cacheLoader) record(event *pb.WatchEvent, read Node) {
	if l.heldSince.IsZero() {
		l.heldSince = time.Now()
	}
	// The oldest read that is not behind lets the events catch up with a value that keeps changing.
	if earlier, ok := l.ahead[event.Path]; ok && earlier.Zxid >= event.Position.GetZxid() {
		read = earlier
	}
	delete(l.ahead, event.Path)
	var node *CachedNode
	switch {
	case lacksValue(event):
		if read.Stat != nil {
			node = newCachedNode(read.Data, read.Stat)
		}
		if read.Stat.GetMzxid() != event.Stat.GetMzxid() {
			l.ahead[event.Path] = read
		}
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

// endTransaction publishes the state at a zxid up to which all events are recorded, unless a read is ahead of it.
func (l *cacheLoader) endTransaction(zxid uint64) bool {
	l.unfinished = 0
	if zxid < l.loadedAt {
		return false
	}
	for path, read := range l.ahead {
		if read.Zxid > zxid {
			return false
		}
		delete(l.ahead, path)
	}
	l.cache.publish(l.updates)
	l.cache.setLag(nil)
	l.updates = map[string]*CachedNode{}
	l.heldSince = time.Time{}
	if !isDone(l.cache.task.ready) {
		close(l.cache.task.ready)
	}
	return true
}
