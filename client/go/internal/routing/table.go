// Package routing chooses the instance for a call. It does no I/O.
//
// A [Table] is what the cluster has decided for a service. A [Balancer] adds what only the caller knows: its
// connections, its calls in flight and their failures. routing.proto defines how the two combine.
package routing

import (
	"slices"

	pb "quorate.invalid/quorate/quoratepb"
)

// Target is an instance, as a caller needs it.
type Target = pb.RoutingTarget

// serviceRing is the number of the ring on which Ring.Locate finds owners.
const serviceRing = 0

// Table is one immutable version of a service's routing table. The zero value is empty and incomplete.
type Table struct {
	// Version and Digest let a new stream resume from this table.
	Version, Digest uint64
	Plan            *pb.RoutingPlan

	targets    targetList
	placements map[placementID]*lazyPlacement
	// holders has an entry for each shard, with only an id and an endpoint. It is nil until it has been fetched.
	holders []*Target
}

// IsComplete reports whether the targets and the holders have both arrived. Without the holders, the keys of a sharded
// service would go to the wrong instances.
func (t *Table) IsComplete() bool { return t.Plan != nil && t.holders != nil }

// IsEmpty reports whether the service has no instances.
func (t *Table) IsEmpty() bool { return t.targets.count() == 0 }

// Apply returns the table after some responses of Routing.Watch. It updates the rings once for all of them.
func (t *Table) Apply(updates ...*pb.WatchRoutingResponse) *Table {
	next := *t
	next.targets = t.targets.fork()
	for _, update := range updates {
		next.merge(update)
	}
	next.inheritPlacements(t)
	return &next
}

func (t *Table) merge(update *pb.WatchRoutingResponse) {
	t.Version = update.Version
	t.Digest = update.Digest
	if update.Plan != nil {
		t.Plan = update.Plan
	}
	if update.Snapshot {
		t.targets = targetList{}
	}
	for _, id := range update.Removed {
		t.targets.remove(id)
	}
	for _, target := range update.Put {
		t.targets.put(target)
	}
}

// ApplyShards returns the table after a response of Shards.Watch.
func (t *Table) ApplyShards(update *pb.WatchShardsResponse) *Table {
	next := *t
	next.holders = make([]*Target, update.ShardCount)
	if len(t.holders) == len(next.holders) {
		copy(next.holders, t.holders)
	}
	for _, route := range update.Routes {
		var holder *Target
		if route.InstanceId != "" {
			holder = &Target{Id: route.InstanceId, Endpoint: route.Endpoint}
		}
		for _, shard := range route.Shards {
			next.holders[shard] = holder
		}
	}
	return &next
}

// ShardCount returns the number of shards, or 0 if the service is not sharded.
func (t *Table) ShardCount() int { return len(t.holders) }

// Owner returns the holder of a hash's shard, or the hash's owner on the service's ring, or nil.
func (t *Table) Owner(hash uint64) *Target {
	if len(t.holders) > 0 {
		return t.holders[hash%uint64(len(t.holders))]
	}
	for id := range t.walk(placementID{ring: serviceRing}, hash) {
		return t.targets.get(id)
	}
	return nil
}

// callable returns the targets that may get calls, sorted by id.
func (t *Table) callable() []*Target {
	targets := slices.AppendSeq(make([]*Target, 0, t.targets.count()), t.targets.all())
	// An instance that gets no other calls may still hold shards.
	if len(t.holders) > 0 {
		return targets
	}
	return slices.DeleteFunc(targets, func(target *Target) bool {
		return target.Group == 0 && len(target.Rings) == 0
	})
}
