package quorate

import (
	"encoding/json"
	"os"
	"testing"

	"github.com/cespare/xxhash/v2"

	"quorate.invalid/quorate/internal/routing"
	pb "quorate.invalid/quorate/quoratepb"
)

func TestOwnersMatchTheSharedVectors(t *testing.T) {
	var vectors struct {
		Keys     []struct{ Key string }
		Services []struct {
			Name            string
			Members         []*pb.RingMember
			ShardCount      uint32 `json:"shard_count"`
			Routes          []*pb.ShardRoute
			Owners, Holders []string
			Shards          []int
		}
	}
	text, err := os.ReadFile("../vectors/owners.json")
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &vectors); err != nil || len(vectors.Keys) == 0 || len(vectors.Services) == 0 {
		t.Fatal("no vectors:", err)
	}
	// One copy serves for all services, so each update must replace the previous one.
	table := &routing.Table{}
	for _, service := range vectors.Services {
		update := &pb.WatchRoutingResponse{Snapshot: true, Plan: &pb.RoutingPlan{}}
		for _, member := range service.Members {
			update.Put = append(update.Put, &pb.RoutingTarget{
				Id: member.InstanceId, Endpoint: member.Endpoint, HashKey: member.HashKey,
				Rings: []*pb.RingPoints{{Points: member.Points}},
			})
		}
		table = table.Apply(update)
		table = table.ApplyShards(&pb.WatchShardsResponse{ShardCount: service.ShardCount, Routes: service.Routes})
		for index, entry := range vectors.Keys {
			want := service.Owners[index]
			if service.ShardCount > 0 {
				want = service.Holders[index]
				if shard := ShardOf(entry.Key, int(service.ShardCount)); shard != service.Shards[index] {
					t.Errorf("%s: %q has the shard %d, want %d", service.Name, entry.Key, shard, service.Shards[index])
				}
			}
			if owner := table.Owner(xxhash.Sum64String(entry.Key)).GetId(); owner != want {
				t.Errorf("%s: %q has the owner %q, want %q", service.Name, entry.Key, owner, want)
			}
		}
	}
}
