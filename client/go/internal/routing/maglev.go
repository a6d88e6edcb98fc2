package routing

import (
	"iter"
	"math/big"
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
	free := freeSlots{size: size, count: size, taken: make([]uint64, size/64+1)}
	for free.count > 0 {
		for index := 0; index < len(members) && free.count > 0; index++ {
			c := &cursors[index]
			c.credit += members[index].weight
			if c.credit >= heaviest {
				c.credit -= heaviest
				c.slot = free.claim(c.slot, c.skip)
				slots[c.slot] = uint32(index)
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

// listedSlotsMax is how many of the last free slots are searched in a list. They would take almost half of all probes.
const listedSlotsMax = 256

// freeSlots finds unclaimed slots, which takes most of the time.
type freeSlots struct {
	size, count uint32
	// taken has a bit for each slot, so that all fit into the processor's cache.
	taken  []uint64
	listed []uint32
}

// claim takes the first free slot of the sequence slot, slot + skip, and so on. There must be one.
func (f *freeSlots) claim(slot, skip uint32) uint32 {
	if f.count <= listedSlotsMax {
		slot = f.removeNearest(slot, skip)
	}
	back := f.size - skip
	for !f.isFree(slot) {
		// This is (slot + skip) % size, without a division or an unpredictable branch.
		wrapped := int32(slot - back)
		slot = uint32(wrapped) + f.size&uint32(wrapped>>31)
	}
	f.taken[slot/64] |= 1 << (slot % 64)
	f.count--
	return slot
}

func (f *freeSlots) isFree(slot uint32) bool { return f.taken[slot/64]&(1<<(slot%64)) == 0 }

func (f *freeSlots) removeNearest(start, skip uint32) uint32 {
	if f.listed == nil {
		for slot := range f.size {
			if f.isFree(slot) {
				f.listed = append(f.listed, slot)
			}
		}
	}
	// A slot is (slot - start) / skip steps away, modulo the size.
	inverse := new(big.Int).ModInverse(big.NewInt(int64(skip)), big.NewInt(int64(f.size))).Uint64()
	nearest := 0
	stepsMin := uint64(f.size)
	for index, slot := range f.listed {
		if steps := uint64(slot+f.size-start) * inverse % uint64(f.size); steps < stepsMin {
			stepsMin = steps
			nearest = index
		}
	}
	slot := f.listed[nearest]
	f.listed = slices.Delete(f.listed, nearest, nearest+1)
	return slot
}
