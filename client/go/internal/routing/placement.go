package routing

import (
	"cmp"
	"iter"
	"sync"
	"sync/atomic"

	pb "quorate.invalid/quorate/quoratepb"
)

// placement is an immutable assignment of hashes to members: a ring or a Maglev table.
type placement interface {
	// update returns the placement of other members, which are sorted by id.
	update(members []member) placement
	// walk yields the id of a hash's owner, and then those of its fallbacks. Ids can repeat.
	walk(hash uint64) iter.Seq[string]
}

type member struct {
	id string
	// key is the text that is hashed to place the member.
	key            string
	weight, points uint32
}

type placementID struct {
	ring     uint64
	isMaglev bool
}

// lazyPlacement is built on first use, because many callers never use a key.
type lazyPlacement struct {
	once  sync.Once
	built atomic.Pointer[placement]
}

func (t *Table) placementOf(pool *pb.RoutingPool) placementID {
	return placementID{pool.Ring, t.Plan.GetPolicy().GetBalancing() == pb.Balancing_BALANCING_MAGLEV}
}

// inheritPlacements updates the placements that are in use before the table is published, so that no call waits.
func (t *Table) inheritPlacements(previous *Table) {
	t.placements = map[placementID]*lazyPlacement{{ring: serviceRing}: {}}
	for _, rule := range t.Plan.GetRules() {
		for _, tier := range rule.Tiers {
			for _, pool := range tier.Pools {
				t.placements[t.placementOf(pool)] = &lazyPlacement{}
			}
		}
	}
	for id := range t.placements {
		if old := previous.placements[id]; old != nil && old.built.Load() != nil {
			t.build(id, *old.built.Load())
		}
	}
}

var emptyRing, emptyMaglev placement = &ring{}, &maglev{}

func (t *Table) walk(id placementID, hash uint64) iter.Seq[string] {
	if id.isMaglev {
		return t.build(id, emptyMaglev).walk(hash)
	}
	return t.build(id, emptyRing).walk(hash)
}

// build returns a placement. The first call derives it from base.
func (t *Table) build(id placementID, base placement) placement {
	lazy := t.placements[id]
	lazy.once.Do(func() { lazy.built.Store(new(base.update(t.members(id.ring)))) })
	return *lazy.built.Load()
}

func (t *Table) members(ring uint64) []member {
	members := make([]member, 0, t.targets.count())
	for target := range t.targets.all() {
		for _, on := range target.Rings {
			if on.Ring == ring {
				key := cmp.Or(target.HashKey, target.Endpoint)
				members = append(members, member{target.Id, key, max(target.Weight, 1), on.Points})
			}
		}
	}
	return members
}
