package routing

import (
	"fmt"
	"slices"
	"testing"
)

func TestMaglevEqualsTheTableFromPlainProbing(t *testing.T) {
	for _, count := range []int{1, 7, 700} {
		var members []member
		for number := range count {
			members = append(members, member{key: fmt.Sprint("host:", number), weight: 1})
		}
		got := emptyMaglev.update(members).(*maglev).slots
		if !slices.Equal(got, fillByProbing(members, uint32(len(got)))) {
			t.Errorf("the table of %d members differs", count)
		}
	}
}

func fillByProbing(members []member, size uint32) []uint32 {
	var cursors []cursor
	for _, member := range members {
		cursors = append(cursors, newCursor(member.key, uint64(size)))
	}
	const free = ^uint32(0)
	slots := slices.Repeat([]uint32{free}, int(size))
	for turn := range size {
		index := turn % uint32(len(members))
		c := &cursors[index]
		for slots[c.slot] != free {
			c.slot = (c.slot + c.skip) % size
		}
		slots[c.slot] = index
	}
	return slots
}
