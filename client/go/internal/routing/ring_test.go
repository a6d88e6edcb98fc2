package routing

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	pb "quorate.invalid/quorate/quoratepb"
)

func TestUpdatedRingEqualsANewOne(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	updated := emptyRing
	for range 100 {
		var members []member
		for id := range 10 {
			if random.IntN(4) > 0 {
				// Few keys make members share an address.
				members = append(members, member{fmt.Sprint(id), fmt.Sprint(random.IntN(3)), 1, random.Uint32N(200)})
			}
		}
		old, before := updated, slices.Collect(updated.walk(0))
		updated = updated.update(members)
		equal(t, slices.Equal(slices.Collect(updated.walk(0)), slices.Collect(emptyRing.update(members).walk(0))), true)
		equal(t, slices.Equal(slices.Collect(old.walk(0)), before), true)
	}
}

func BenchmarkChangeAmong2000(b *testing.B)  { benchmarkChange(b, 2000) }
func BenchmarkChangeAmong20000(b *testing.B) { benchmarkChange(b, 20_000) }

func benchmarkChange(b *testing.B, instances int) {
	for _, algorithm := range []string{"RING_HASH", "MAGLEV"} {
		b.Run(algorithm, func(b *testing.B) {
			caller := newBench(b, oneTier+"policy {balancing: BALANCING_"+algorithm+"}")
			count := 0
			// Members limit a ring to 2^20 points by default.
			points := uint32(min(256, 1<<20/instances))
			put := func(targets int) {
				update := &pb.WatchRoutingResponse{}
				for range targets {
					count++
					update.Put = append(update.Put, &Target{
						Id: fmt.Sprint(count % instances), Endpoint: fmt.Sprint("host:", count),
						Group: 1, Rings: []*pb.RingPoints{{Points: points}},
					})
				}
				caller.Update(caller.table.Apply(update))
				caller.run(keyed(1))
			}
			put(instances)
			for b.Loop() {
				put(1)
			}
		})
	}
}
