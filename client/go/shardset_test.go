package quorate

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

func TestEachTokenIsServedOnceAndAfterThePreviousOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		served := make(chan *Shard, 10)
		finish := make(chan struct{})
		set, _ := newShardSet([]RegisterOption{WithShards(1, func(shard *Shard) {
			served <- shard
			<-shard.Revoked()
			<-finish
		})}, func() time.Duration { return 10 * time.Second }, slog.Default())
		period := session.NewValidity(t.Context(), time.Now().Add(time.Hour))
		respond := func(wantServed, wantReleased int, grants ...*pb.ShardGrant) {
			t.Helper()
			set.update(period, &sessionpb.Notice{Shards: grants})
			synctest.Wait()
			if released := set.report().Released; len(served) != wantServed || len(released) != wantReleased {
				t.Fatalf("%d grants were served, and %d are released", len(served), len(released))
			}
		}
		respond(1, 0, &pb.ShardGrant{Token: 1})
		respond(1, 0, &pb.ShardGrant{Token: 2}) // the first call has not returned
		close(finish)
		respond(2, 0, &pb.ShardGrant{Token: 2})
		respond(2, 1, &pb.ShardGrant{Token: 2, Revoked: true})
		respond(2, 0)
		respond(2, 1, &pb.ShardGrant{Token: 2})
		respond(2, 1, &pb.ShardGrant{Token: 1})
		respond(2, 1, &pb.ShardGrant{Token: 3, Revoked: true})
	})
}
