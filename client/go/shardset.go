package quorate

import (
	"context"
	"log/slog"
	"math"
	"runtime/debug"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const shardsMax = 1 << 16

// shardSet turns the grants that notices list into shards, and reports their progress.
type shardSet struct {
	count             int
	serve             func(*Shard)
	placement         pb.ShardPlacement
	revocationTimeout time.Duration
	ttl               func() time.Duration
	logger            *slog.Logger

	// latest has the last grant of each shard, even after its release, so that no notice can revive its token.
	latest []atomic.Pointer[Shard]
	// changed asks for another report.
	changed async.Wakeup
	// Only the registration's task uses the rest. listed has the grants of the last notice.
	listed []*pb.ShardGrant
	// claims counts the claims that are over.
	claims int
}

func newShardSet(options []RegisterOption, ttl func() time.Duration, logger *slog.Logger) (*shardSet, error) {
	set := &shardSet{revocationTimeout: 10 * time.Second, ttl: ttl, logger: logger, changed: async.NewWakeup()}
	for _, option := range options {
		option(set)
	}
	if len(options) > 0 && (set.serve == nil || set.count < 1 || set.count > shardsMax) {
		return nil, failure.BadArguments("shards need WithShards, with a function and a count from 1 to %d", shardsMax)
	}
	if set.revocationTimeout <= 0 {
		return nil, failure.BadArguments("the revocation timeout must be positive")
	}
	set.latest = make([]atomic.Pointer[Shard], set.count)
	return set, nil
}

// serveGuarded calls the application's function. A shard whose data makes it panic would otherwise end one instance
// after another.
func (set *shardSet) serveGuarded(shard *Shard) {
	defer func() {
		if cause := recover(); cause != nil {
			set.logger.Error("quorate: a shard's function has panicked",
				"shard", shard.Number(), "cause", cause, "stack", string(debug.Stack()))
		}
	}()
	set.serve(shard)
}

// report returns the fields of a claim that concern shards.
func (set *shardSet) report() *sessionpb.InstanceClaim {
	// The client enforces the timeout itself, and may need a failover to report the release.
	timeoutMs := min((set.revocationTimeout + set.ttl()).Milliseconds(), math.MaxUint32)
	request := &sessionpb.InstanceClaim{
		ShardCount: uint32(set.count), Placement: set.placement, RevocationTimeoutMs: uint32(timeoutMs),
	}
	for _, grant := range set.listed {
		shard := set.latest[grant.Shard].Load()
		if shard.Token() != grant.Token || shard.isReleased() {
			request.Released = append(request.Released, grant)
		} else if shard.isConfirmed.Load() {
			request.Confirmed = append(request.Confirmed, grant)
		}
	}
	return request
}

// update starts, revokes and ends shards to match a notice.
func (set *shardSet) update(period *session.Validity, notice *sessionpb.Notice) {
	// The shards are lost already, and each new grant would be lost at once.
	if period.Remaining() == 0 {
		return
	}
	tokens := make(map[uint32]uint64, len(notice.Shards))
	for _, grant := range notice.Shards {
		tokens[grant.Shard] = grant.Token
	}
	for _, grant := range set.listed {
		if shard := set.latest[grant.Shard].Load(); tokens[grant.Shard] != shard.Token() {
			shard.held.End(ErrLost)
		}
	}
	set.listed = notice.Shards
	for _, grant := range notice.Shards {
		switch shard := set.latest[grant.Shard].Load(); {
		// A cluster that was set up again counts its tokens from the start.
		case shard == nil || shard.claim != set.claims || shard.Token() < grant.Token:
			set.start(period, notice, grant)
		case grant.Revoked:
			shard.serving.End(nil)
		}
	}
}

func (set *shardSet) start(period *session.Validity, notice *sessionpb.Notice, grant *pb.ShardGrant) {
	shard := &Shard{
		set: set, instancePath: notice.Path, claim: set.claims, grant: grant,
		held: period.NewHeldContext(), returned: make(chan struct{}), released: make(chan struct{}),
	}
	shard.serving = shard.held.Child()
	if grant.Revoked {
		shard.serving.End(nil)
	}
	context.AfterFunc(shard.serving.Context, shard.release)
	go shard.serve(period, set.latest[grant.Shard].Swap(shard))
}

// stopAll ends the shards of a claim that is over, and waits until the application has stopped them.
func (set *shardSet) stopAll(cause error) {
	for _, grant := range set.listed {
		set.latest[grant.Shard].Load().held.End(cause)
	}
	for _, grant := range set.listed {
		<-set.latest[grant.Shard].Load().released
	}
	set.listed = nil
	set.claims++
}
