package main

import (
	"context"
	"errors"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate.invalid/quorate"
)

const (
	root       = "/counters"
	shardCount = 64
)

var keySyntax = regexp.MustCompile(`^[A-Za-z0-9-]+$`)

// counters caches the counters of its shards, and stores each new value without comparing it with the old one. That is
// correct only because no other instance can write them.
type counters struct {
	client       *quorate.Client
	registration *quorate.Registration
	step         atomic.Uint64
	// calls counts the calls since the last report of the load.
	calls  atomic.Int64
	caches [shardCount]struct {
		// A call holds the mutex until its write is stored.
		sync.Mutex
		values map[string]uint64
	}
}

// holdShard runs for as long as this instance holds a shard.
func (c *counters) holdShard(shard *quorate.Shard) {
	cache := &c.caches[shard.Number()]
	cache.values = map[string]uint64{}
	shard.Confirm()
	<-shard.Revoked()
	cache.Lock() // waits for the call in flight
	defer cache.Unlock()
	cache.values = nil
}

func (c *counters) increment(ctx context.Context, key string) (uint64, error) {
	if !keySyntax.MatchString(key) {
		return 0, status.Error(codes.InvalidArgument, "a key consists of letters, digits and hyphens")
	}
	c.calls.Add(1)
	cache := &c.caches[quorate.ShardOf(key, shardCount)]
	cache.Lock()
	defer cache.Unlock()
	shard, err := c.registration.ShardFor(ctx, key)
	if err != nil {
		return 0, err // makes the caller try the next holder
	}
	// If this write fails, the next call reads what was stored.
	cached := cache.values[key]
	delete(cache.values, key)
	value, err := c.store(shard, root+"/"+key, cached)
	if err == nil {
		cache.values[key] = value
	}
	return value, err
}

// store adds a step to a counter, whose value is 0 if it is not cached.
func (c *counters) store(shard *quorate.Shard, path string, value uint64) (uint64, error) {
	// The write continues if its caller gives up, so that it cannot take effect after the next call's write.
	ctx := shard.Context()
	isNew := false
	if value == 0 {
		node, err := c.client.Get(ctx, path)
		if err == nil {
			value, err = strconv.ParseUint(string(node.Data), 10, 64)
		}
		if isNew = errors.Is(err, quorate.ErrNoNode); err != nil && !isNew {
			return 0, err
		}
	}
	value += c.step.Load()
	data := strconv.AppendUint(nil, value, 10)
	write := quorate.OpSet(path, data, quorate.AnyVersion)
	if isNew {
		write = quorate.OpCreate(path, data)
	}
	_, err := c.client.Txn(ctx, shard.Guard(), write)
	return value, err
}
