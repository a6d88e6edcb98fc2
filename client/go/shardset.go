package quorate

import (
	"context"
	"errors"
	"runtime/debug"
	"sync/atomic"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

const shardsMax = 1 << 16

var errInterrupted = errors.New("a shard was confirmed or released")

// shardSet turns the grants that renewals list into shards, and reports their progress in the next renewal.
type shardSet struct {
	count             int
	serve             func(*Shard)
	placement         pb.ShardPlacement
	revocationTimeout time.Duration

	// latest has the last grant of each shard, even after its release, so that no response can revive its token.
	latest  []atomic.Pointer[Shard]
	changed wakeup
	// listed has the grants of the last response. Only the registration's task uses it.
	listed []*pb.ShardGrant
}

func newShardSet(options []RegisterOption) (*shardSet, error) {
	set := &shardSet{revocationTimeout: 10 * time.Second, changed: newWakeup()}
	for _, option := range options {
		option(set)
	}
	if len(options) > 0 && (set.serve == nil || set.count < 1 || set.count > shardsMax) {
		return nil, badArguments("shards need WithShards, with a function and a count from 1 to %d", shardsMax)
	}
	if set.revocationTimeout <= 0 {
		return nil, badArguments("the revocation timeout must be positive")
	}
	set.latest = make([]atomic.Pointer[Shard], set.count)
	return set, nil
}

func (set *shardSet) notify() { set.changed.notify() }

// serveGuarded calls the application's function. A shard whose data makes it panic would otherwise end one instance
// after another.
func (set *shardSet) serveGuarded(shard *Shard) {
	defer func() {
		if cause := recover(); cause != nil {
			shard.lease.client.faults.logger.Error("quorate: a shard's function has panicked",
				"shard", shard.Number(), "cause", cause, "stack", string(debug.Stack()))
		}
	}()
	set.serve(shard)
}

// renew renews the lease. It interrupts the wait when there is progress to report, because a successor is waiting.
func (set *shardSet) renew(ctx context.Context, lease *lease) (*pb.RenewResponse, time.Time, error) {
	newRequest := func() *pb.RenewRequest { return set.report(lease) }
	waiting, interrupt := context.WithCancelCause(ctx)
	listened := make(chan struct{})
	go func() {
		defer close(listened)
		select {
		case <-set.changed:
			interrupt(errInterrupted)
		case <-waiting.Done():
		}
	}()
	held, deadline, err := lease.renew(waiting, newRequest)
	// The goroutine must end before the next report is made, or it could swallow a later notification.
	interrupt(nil)
	<-listened
	if errors.Is(err, errInterrupted) {
		// This call neither waits nor is interrupted, so that steady progress cannot starve the renewal.
		return lease.renew(ctx, newRequest)
	}
	return held, deadline, err
}

func (set *shardSet) report(lease *lease) *pb.RenewRequest {
	request := &pb.RenewRequest{
		ShardCount: uint32(set.count),
		Placement:  set.placement,
		// The client enforces the timeout itself, and may need a failover to report the release.
		RevocationTimeoutMs: toMillis(set.revocationTimeout + lease.ttl()),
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

// update starts, revokes and ends shards to match a response.
func (set *shardSet) update(lease *lease, period *validity, held *pb.RenewResponse) {
	tokens := make(map[uint32]uint64, len(held.Shards))
	for _, grant := range held.Shards {
		tokens[grant.Shard] = grant.Token
	}
	for _, grant := range set.listed {
		if shard := set.latest[grant.Shard].Load(); tokens[grant.Shard] != shard.Token() {
			shard.held.end(ErrLost)
		}
	}
	set.listed = held.Shards
	for _, grant := range held.Shards {
		shard := set.latest[grant.Shard].Load()
		if shard == nil || shard.lease != lease || shard.Token() < grant.Token {
			set.start(lease, period, grant)
		} else if grant.Revoked {
			shard.revoke()
		}
	}
}

func (set *shardSet) start(lease *lease, period *validity, grant *pb.ShardGrant) {
	shard := &Shard{
		set: set, lease: lease, validity: period, grant: grant,
		returned: make(chan struct{}), released: make(chan struct{}),
	}
	shard.held = period.newHeldContext()
	shard.serving, shard.revoke = context.WithCancel(shard.held.Context)
	if grant.Revoked {
		shard.revoke()
	}
	context.AfterFunc(shard.serving, shard.release)
	go shard.serve(set.latest[grant.Shard].Swap(shard))
}

// awaitReleases waits until the application has stopped the shards of a lease whose validity has ended.
func (set *shardSet) awaitReleases() {
	for _, grant := range set.listed {
		<-set.latest[grant.Shard].Load().released
	}
	set.listed = nil
}
