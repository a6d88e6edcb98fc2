package routing

import (
	"iter"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// A table's size must be prime. All libraries use these sizes, or they would disagree on owners.
const (
	maglevSizeSmall   = 65_537
	maglevSizeLarge   = 655_373
	slotsPerMemberMin = 100
)

// maglev is a lookup table whose slots the members claim in turn (Eisenbud et al. 2016). Each claim depends on all
// earlier ones, so a change of members needs a new table.
type maglev struct {
	members []member
	slots   []uint32
}

// cursor is a member's position in its own permutation of the slots.
type cursor struct{ slot, skip, credit uint32 }

func (m *maglev) update(members []member) placement {
	if slices.Equal(members, m.members) {
		return m
	}
	if len(members) == 0 {
		return &maglev{}
	}
	size := uint32(maglevSizeLarge)
	if len(members)*slotsPerMemberMin < maglevSizeSmall {
		size = maglevSizeSmall
	}
	var heaviest uint32
	cursors := make([]cursor, len(members))
	for index, member := range members {
		heaviest = max(heaviest, member.weight)
		cursors[index] = newCursor(member.key, uint64(size))
	}
	slots := make([]uint32, size)
	// Most of the time goes into finding free slots, and a bit set fits into the processor's cache.
	taken := make([]uint64, size/64+1)
	for free := size; free > 0; {
		for index := 0; index < len(members) && free > 0; index++ {
			c := &cursors[index]
			c.credit += members[index].weight
			if c.credit >= heaviest {
				c.credit -= heaviest
				slots[c.claim(taken, size)] = uint32(index)
				free--
			}
		}
	}
	return &maglev{members, slots}
}

func newCursor(key string, size uint64) cursor {
	second := xxhash.NewWithSeed(1)
	second.WriteString(key)
	return cursor{slot: uint32(xxhash.Sum64String(key) % size), skip: uint32(second.Sum64()%(size-1) + 1)}
}

// claim takes the next free slot. There must be one.
func (c *cursor) claim(taken []uint64, size uint32) uint32 {
	slot := c.slot
	for taken[slot/64]&(1<<(slot%64)) != 0 {
		// This is (slot + skip) % size, without a division or an unpredictable branch.
		wrapped := int32(slot + c.skip - size)
		slot = uint32(wrapped) + size&uint32(wrapped>>31)
	}
	taken[slot/64] |= 1 << (slot % 64)
	c.slot = slot
	return slot
}

func (m *maglev) walk(hash uint64) iter.Seq[string] {
	return func(yield func(string) bool) {
		size := uint64(len(m.slots))
		for step := range size {
			if !yield(m.members[m.slots[(hash%size+step)%size]].id) {
				return
			}
		}
	}
}
