package routing

import (
	"cmp"
	"iter"
	"slices"
	"strconv"

	"github.com/cespare/xxhash/v2"
)

const (
	arcBits  = 12
	arcCount = 1 << arcBits
)

// ring is a hash ring. The cluster decides its members and how many points each has, so the rules for health, weights
// and sizes exist only there.
//
// The ring is cut into equal arcs. An update copies the arcs that change, and shares the others with the old ring.
type ring struct {
	// A member keeps its slot for as long as it is on the ring. A free slot has no id.
	slots []member
	// order has the members' slots, sorted by id.
	order []int
	arcs  [arcCount][]point
}

// point has no pointer, so that the garbage collector need not scan a million of them.
type point struct {
	hash uint64
	// number counts the points of the member in slot.
	slot, number uint32
}

func arcOf(hash uint64) int { return int(hash >> (64 - arcBits)) }

func (r *ring) update(members []member) placement {
	slots, order := r.assignSlots(members)
	if slices.Equal(slots, r.slots) {
		return r
	}
	// A point does not depend on how many its member has, so a member keeps its first points.
	kept := make([]uint32, len(slots))
	var isChanged [arcCount]bool
	for slot, old := range r.slots {
		if old.id == slots[slot].id && old.key == slots[slot].key {
			kept[slot] = min(old.points, slots[slot].points)
		}
		for _, hash := range old.hashesFrom(kept[slot]) {
			isChanged[arcOf(hash)] = true
		}
	}
	added := make([][]point, arcCount)
	for slot, member := range slots {
		for number, hash := range member.hashesFrom(kept[slot]) {
			arc := arcOf(hash)
			added[arc] = append(added[arc], point{hash, uint32(slot), number})
			isChanged[arc] = true
		}
	}
	next := &ring{slots: slots, order: order, arcs: r.arcs}
	for arc := range arcCount {
		if isChanged[arc] {
			next.arcs[arc] = next.merge(r.arcs[arc], kept, added[arc])
		}
	}
	return next
}

// assignSlots leaves known members in their slots, and puts new members into free ones.
func (r *ring) assignSlots(members []member) (slots []member, order []int) {
	slots = make([]member, max(len(r.slots), len(members)))
	order = make([]int, len(members))
	var joining []int
	known := r.order
	for index, member := range members {
		for len(known) > 0 && r.slots[known[0]].id < member.id {
			known = known[1:]
		}
		if len(known) > 0 && r.slots[known[0]].id == member.id {
			order[index] = known[0]
			slots[known[0]] = member
			known = known[1:]
		} else {
			joining = append(joining, index)
		}
	}
	for slot := 0; len(joining) > 0; slot++ {
		if slots[slot].id == "" {
			order[joining[0]] = slot
			slots[slot] = members[joining[0]]
			joining = joining[1:]
		}
	}
	return slots, order
}

// merge returns an arc's kept and added points, in order.
func (r *ring) merge(old []point, kept []uint32, added []point) []point {
	slices.SortFunc(added, r.compare)
	merged := make([]point, 0, len(old)+len(added))
	for _, p := range old {
		if p.number >= kept[p.slot] {
			continue
		}
		for len(added) > 0 && r.compare(added[0], p) < 0 {
			merged = append(merged, added[0])
			added = added[1:]
		}
		merged = append(merged, p)
	}
	return append(merged, added...)
}

func (r *ring) compare(a, b point) int {
	// Members at one address have the same hashes, and the first of them is the owner.
	if a.hash == b.hash {
		return cmp.Compare(r.slots[a.slot].id, r.slots[b.slot].id)
	}
	return cmp.Compare(a.hash, b.hash)
}

func (r *ring) walk(hash uint64) iter.Seq[string] {
	return func(yield func(string) bool) {
		first := arcOf(hash)
		start, _ := slices.BinarySearchFunc(r.arcs[first], hash, func(p point, hash uint64) int {
			return cmp.Compare(p.hash, hash)
		})
		// The last step returns to the first arc, for its points before the hash.
		for step := range arcCount + 1 {
			for _, p := range r.arcs[(first+step)%arcCount][start:] {
				if !yield(r.slots[p.slot].id) {
					return
				}
			}
			start = 0
		}
	}
}

// hashesFrom yields the numbers and hashes of the member's points, starting with the number first.
func (m member) hashesFrom(first uint32) iter.Seq2[uint32, uint64] {
	return func(yield func(uint32, uint64) bool) {
		var text []byte
		for number := first; number < m.points; number++ {
			text = append(text[:0], m.key...)
			text = strconv.AppendUint(append(text, '_'), uint64(number), 10)
			if !yield(number, xxhash.Sum64(text)) {
				return
			}
		}
	}
}
