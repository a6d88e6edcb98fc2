package routing

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	pb "quorate.invalid/quorate/quoratepb"
)

func TestEveryVersionOfATableKeepsItsTargets(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	tables := []*Table{{}}
	models := []map[string]*Target{{}}
	for step := range 400 {
		// Some versions get several successors.
		base := max(0, step-random.IntN(2))
		model := maps.Clone(models[base])
		update := &pb.WatchRoutingResponse{Snapshot: step == 300}
		if update.Snapshot {
			clear(model)
		}
		// Removing a range empties whole chunks.
		first := random.IntN(1000)
		for number := range random.IntN(100) {
			id := fmt.Sprintf("%03d", first+number)
			update.Removed = append(update.Removed, id)
			delete(model, id)
		}
		for range random.IntN(100) {
			target := &Target{Id: fmt.Sprintf("%03d", random.IntN(1000)), Group: 1}
			update.Put = append(update.Put, target)
			model[target.Id] = target
		}
		tables = append(tables, tables[base].Apply(update))
		models = append(models, model)
	}
	for version, table := range tables {
		targets := table.callable()
		equal(t, len(targets), len(models[version]))
		for index, id := range slices.Sorted(maps.Keys(models[version])) {
			equal(t, targets[index], models[version][id])
		}
	}
}

func TestAnUpdateDoesNotCopyALargeTable(t *testing.T) {
	const count, updates = 10_000, 100
	snapshot := &pb.WatchRoutingResponse{Snapshot: true}
	for number := range count {
		snapshot.Put = append(snapshot.Put, &Target{Id: fmt.Sprintf("%05d", number)})
	}
	table := (&Table{}).Apply(snapshot)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for _, target := range snapshot.Put[:updates] {
		table = table.Apply(&pb.WatchRoutingResponse{Removed: []string{target.Id}})
	}
	runtime.ReadMemStats(&after)
	// A copy would take eight bytes for each target.
	if bytes := (after.TotalAlloc - before.TotalAlloc) / updates; bytes > count {
		t.Fatalf("an update allocates %d bytes", bytes)
	}
}
