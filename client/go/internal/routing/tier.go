package routing

import (
	"slices"

	pb "quorate.invalid/quorate/quoratepb"
)

// tier divides calls between releases.
type tier struct {
	pools     []*pool
	keyRanges []*pb.KeyRange
	turns     sequence
}

func newTier(v *view, planned *pb.RoutingTier) *tier {
	t := &tier{keyRanges: planned.KeyRanges}
	t.turns.randomize()
	for _, plannedPool := range planned.Pools {
		t.pools = append(t.pools, newPool(v, plannedPool, func(target *Target) bool {
			isOfRelease := plannedPool.Release == nil || *plannedPool.Release == target.Release
			return isOfRelease && slices.Contains(planned.Groups, target.Group)
		}))
	}
	return t
}

// choose returns one of the pools that have a candidate of the grade worst or better, or nil.
func (t *tier) choose(call *Call, worst grade) *pool {
	var total uint64
	for _, pool := range t.pools {
		total += pool.weightAt(worst)
	}
	switch {
	case total == 0:
		return nil
	case len(t.pools) == 1:
		return t.pools[0]
	case call.HasKey && len(t.keyRanges) > 0:
		own, offset, length := t.rangeOf(call.Hash)
		if own.weightAt(worst) > 0 {
			return own
		}
		// Only the keys of the unavailable pool move.
		return t.divide(offset, length, total, worst)
	default:
		return t.divide(t.turns.next(total), total, total, worst)
	}
}

// rangeOf returns the pool of a hash's range, the hash's offset in the range, and the range's length.
func (t *tier) rangeOf(hash uint64) (own *pool, offset, length uint64) {
	var total uint64
	for _, keys := range t.keyRanges {
		total += uint64(keys.Length)
	}
	offset = hash % total
	index := 0
	for offset >= uint64(t.keyRanges[index].Length) {
		offset -= uint64(t.keyRanges[index].Length)
		index++
	}
	return t.pools[t.keyRanges[index].Pool], offset, uint64(t.keyRanges[index].Length)
}

// divide cuts a range into a part for each pool, whose weights add up to total, and returns the pool at an offset. It
// rounds as members do, so that keys stay where they are once the cluster notices that a release has failed.
func (t *tier) divide(offset, length, total uint64, worst grade) *pool {
	for _, pool := range t.pools {
		weight := pool.weightAt(worst)
		part := (length*weight + total/2) / total
		if offset < part {
			return pool
		}
		offset -= part
		length -= part
		total -= weight
	}
	return nil
}
