package quorate

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"maps"
	"path"
	"slices"
	"sync"

	"quorate.invalid/quorate/internal/async"
)

// Cache is a local copy of a subtree, which the client keeps current. It always shows a state that the cluster has had,
// and never part of a transaction. During an outage it keeps its last state, and after a gap it loads all again.
type Cache struct {
	task   task
	client *Client

	mu    sync.RWMutex
	nodes map[string]*CachedNode
	// children has the names below each path that has any.
	children map[string]map[string]bool
	// lag is why the copy may be behind although the client is connected.
	lag       error
	listeners map[*cacheListener]bool
}

// CachedNode is a node in a [Cache].
type CachedNode struct {
	// Data is shared by all readers, and must not be changed.
	Data []byte
	// Version, Czxid and Mzxid are those of the node's [Stat], for conditional writes and guards.
	Version      int32
	Czxid, Mzxid uint64
}

// Change is the difference of one node between two states of a [Cache]. The nodes must not be changed.
type Change struct {
	Path string
	// Old is nil for a node that was added, and New for one that was removed.
	Old, New *CachedNode
}

// cacheListener merges the changes that a consumer has not taken yet, so they never outgrow two states of the tree.
type cacheListener struct {
	changes map[string]Change
	wake    async.Wakeup
}

// Cache loads the node at path with the descendants that the client may read, and follows them with one watch. The node
// need not exist. The context limits only the first load.
func (c *Client) Cache(ctx context.Context, path string) (*Cache, error) {
	cache := &Cache{
		client:    c,
		nodes:     map[string]*CachedNode{},
		children:  map[string]map[string]bool{},
		listeners: map[*cacheListener]bool{},
	}
	if err := cache.task.start(ctx, c, func() error { return cache.follow(path) }); err != nil {
		return nil, err
	}
	return cache, nil
}

// Get returns the node at a path, which has the same form as for [Client.Get], and whether the cache has it.
func (c *Cache) Get(path string) (CachedNode, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if node := c.nodes[path]; node != nil {
		return *node, true
	}
	return CachedNode{}, false
}

// Children returns the sorted names of a node's children.
func (c *Cache) Children(path string) []string {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Sorted(maps.Keys(c.children[path]))
}

// Snapshot returns all nodes by their paths. Its cost grows with the tree, unlike that of [Cache.Changes].
func (c *Cache) Snapshot() map[string]CachedNode {
	c.mu.RLock()
	defer c.mu.RUnlock()
	nodes := make(map[string]CachedNode, len(c.nodes))
	for path, node := range c.nodes {
		nodes[path] = *node
	}
	return nodes
}

// Stale reports whether the cache has stopped following the cluster, for now or for good.
func (c *Cache) Stale() bool { return c.Err() != nil }

// Err returns why the cache is stale, or nil.
func (c *Cache) Err() error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return cmp.Or(context.Cause(c.task.ctx), c.client.State().Err, c.task.lastError(), c.lag)
}

// Changes yields all nodes as added, and then the differences from each yielded state to the latest, sorted by path. A
// slow consumer skips states. An error is the last item.
func (c *Cache) Changes(ctx context.Context) iter.Seq2[[]Change, error] {
	return func(yield func([]Change, error) bool) {
		listener := c.listen()
		defer func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			delete(c.listeners, listener)
		}()
		for isFirst := true; ctx.Err() == nil && c.task.ctx.Err() == nil; isFirst = false {
			c.mu.Lock()
			taken := listener.changes
			listener.changes = map[string]Change{}
			c.mu.Unlock()
			changes := slices.Collect(maps.Values(taken))
			slices.SortFunc(changes, func(a, b Change) int { return cmp.Compare(a.Path, b.Path) })
			if (isFirst || len(changes) > 0) && !yield(changes, nil) {
				return
			}
			select {
			case <-listener.wake:
			case <-ctx.Done():
			case <-c.task.ctx.Done():
			}
		}
		yield(nil, cmp.Or(context.Cause(ctx), context.Cause(c.task.ctx)))
	}
}

// Close removes the cache's watch. The last state stays readable.
func (c *Cache) Close() { c.task.close() }

func (c *Cache) listen() *cacheListener {
	c.mu.Lock()
	defer c.mu.Unlock()
	listener := &cacheListener{changes: map[string]Change{}, wake: async.NewWakeup()}
	for path, node := range c.nodes {
		listener.changes[path] = Change{Path: path, New: node}
	}
	c.listeners[listener] = true
	return listener
}

func (c *Cache) setLag(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lag = cause
}

// publish applies updates at once. A nil node stands for a deletion.
func (c *Cache) publish(updates map[string]*CachedNode) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for path, node := range updates {
		if old := c.nodes[path]; !old.equals(node) {
			c.store(path, node)
			for listener := range c.listeners {
				listener.add(Change{Path: path, Old: old, New: node})
			}
		}
	}
}

func (c *Cache) store(key string, node *CachedNode) {
	parent, name := path.Dir(key), path.Base(key)
	if node == nil {
		delete(c.nodes, key)
		delete(c.children[parent], name)
		if len(c.children[parent]) == 0 {
			delete(c.children, parent)
		}
		return
	}
	c.nodes[key] = node
	if key == "/" {
		return
	}
	if c.children[parent] == nil {
		c.children[parent] = map[string]bool{}
	}
	c.children[parent][name] = true
}

func (l *cacheListener) add(change Change) {
	if earlier, ok := l.changes[change.Path]; ok {
		change.Old = earlier.Old
	}
	if change.Old == nil && change.New == nil {
		delete(l.changes, change.Path)
	} else {
		l.changes[change.Path] = change
	}
	l.wake.Notify()
}

func newCachedNode(data []byte, stat *Stat) *CachedNode {
	return &CachedNode{Data: data, Version: stat.GetVersion(), Czxid: stat.GetCzxid(), Mzxid: stat.GetMzxid()}
}

func (n *CachedNode) equals(other *CachedNode) bool {
	if n == nil || other == nil {
		return n == other
	}
	// A copy or a restore can change the data and keep the zxids.
	return n.Version == other.Version && n.Czxid == other.Czxid && n.Mzxid == other.Mzxid &&
		bytes.Equal(n.Data, other.Data)
}
