package quorate

import (
	"context"
	"errors"
	"slices"
	"time"

	"quorate.invalid/quorate/internal/testhook"
	pb "quorate.invalid/quorate/quoratepb"
)

// lease makes the calls for one lease: grant, renew and release. Only one goroutine at a time may renew it.
type lease struct {
	client *Client
	wire   *pb.Lease
	phase  phase
	digest uint64
	shards []*pb.ShardGrant
	// mayWait is set while the previous renewal has succeeded. Otherwise the deadline needs a prompt response.
	mayWait bool
	// ended is closed once the client has stopped relying on the lease.
	ended chan struct{}
}

func newLease(c *Client, wire *pb.Lease, phase phase) *lease {
	l := &lease{client: c, wire: wire, phase: phase, ended: make(chan struct{})}
	c.leases.Store(l, nil)
	return l
}

func (l *lease) forget() {
	l.client.leases.Delete(l)
	close(l.ended)
}

// grant obtains a lease, which the caller must release even if ctx has ended meanwhile.
func grant(ctx context.Context, c *Client, phase phase, send sender[*pb.Lease]) (*lease, error) {
	// An abandoned call could leave a lease that blocks other clients until it expires. So let the call finish.
	lingering, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() {
		sleep(lingering, c.config.TTL)
		cancel()
	})
	defer stop()

	var delays backoff
	for ctx.Err() == nil {
		wire, err := writeWithID(lingering, c, phase, send)
		if err == nil {
			return newLease(c, wire, phase), nil
		}
		// An outage can outlast the request id, or the lease of an earlier attempt. Both need a new id.
		needsNewID := errors.Is(err, ErrLost) || errors.Is(err, errRequestIDExpired) ||
			errors.Is(err, ErrOutcomeUnknown)
		if !needsNewID && ctx.Err() == nil {
			return nil, err
		}
		sleep(ctx, delays.next())
	}
	return nil, context.Cause(ctx)
}

func (l *lease) ttl() time.Duration { return fromMillis(l.wire.GetTtlMs()) }

// stopMargin is the time that the application gets to stop after a loss, before the client lets a successor start.
func (l *lease) stopMargin() time.Duration { return l.ttl() / 10 }

// renew returns what the lease holds and until when. Usually it first waits a moment for that to change. newRequest
// supplies the fields that concern shards.
func (l *lease) renew(ctx context.Context, newRequest func() *pb.RenewRequest) (*pb.RenewResponse, time.Time, error) {
	var sent time.Time
	held, err := retry(ctx, l.client, l.phase, func(ctx context.Context) (*pb.RenewResponse, error) {
		request := newRequest()
		request.Lease = l.wire
		request.KnownDigest = l.digest
		// A member may confirm less than a long TTL.
		period := min(l.ttl(), 30*time.Second)
		if l.mayWait {
			// Up to two waits have passed when a member fails. The rest of the validity is left for the failover.
			request.WaitMs = toMillis(period / 10)
		}
		l.mayWait = false
		// A healthy member can be waiting for a failed leader.
		timeout := fromMillis(request.WaitMs) + max(period/4, l.client.config.HealthTimeout)
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		// The response can be delayed by any time, so its validity counts from here.
		sent = time.Now()
		held, err := pb.NewShardsClient(l.client.conn).Renew(ctx, request)
		if err != nil && request.ShardCount > 0 && l.phase == maintaining && mayLackWatch(fromStatus(err)) {
			return l.renewWithoutWatch(ctx, request, err)
		}
		return held, err
	})
	if err != nil {
		l.mayWait = false
		return nil, time.Time{}, err
	}
	l.phase = maintaining
	l.digest = held.Digest
	l.shards = held.Shards
	l.client.conn.noteRenewal()
	l.mayWait = true
	if held.Warning != "" {
		l.client.faults.report("a warning for "+l.wire.Path, held.Warning)
	}
	return held, sent.Add(fromMillis(held.ValidMs)), nil
}

// mayLackWatch reports whether a member of release 0.7.0, which sends no cause, may have rejected a renewal because it
// needs a watch for the shards.
func mayLackWatch(failure *Error) bool {
	isLimit := failure.Is(ErrQuotaExceeded) || failure.Is(ErrTooLarge) || failure.isOverload()
	return isLimit && failure.Detail.GetCause() == pb.ErrorCause_ERROR_CAUSE_UNSPECIFIED
}

// renewWithoutWatch renews only the lease. Its shards cannot move meanwhile, because a member takes a shard only in a
// renewal that releases it.
func (l *lease) renewWithoutWatch(ctx context.Context, full *pb.RenewRequest, cause error) (*pb.RenewResponse, error) {
	request := &pb.RenewRequest{Lease: l.wire, KnownDigest: full.KnownDigest, WaitMs: full.WaitMs}
	held, err := pb.NewShardsClient(l.client.conn).Renew(ctx, request)
	if err != nil {
		return nil, err
	}
	held.Warning = "cannot move shards: " + fromStatus(cause).Message
	if held.Registered {
		held.Shards = l.shards
		return held, nil
	}
	// A removed instance stops all its shards, and then gives them up with the lease.
	for _, grant := range l.shards {
		if !slices.ContainsFunc(full.Released, func(other *pb.ShardGrant) bool { return other.Shard == grant.Shard }) {
			held.Shards = append(held.Shards, &pb.ShardGrant{Shard: grant.Shard, Token: grant.Token, Revoked: true})
		}
	}
	return held, nil
}

// releaseWithin ends the lease. It may give up, because the lease also expires by itself.
func (l *lease) releaseWithin(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := retry(ctx, l.client, maintaining, func(ctx context.Context) (*pb.ReleaseResponse, error) {
		return pb.NewLocksClient(l.client.conn).Release(ctx, &pb.ReleaseRequest{Lease: l.wire})
	})
	return err
}

func init() {
	testhook.Expire = func(ctx context.Context, client any) error { return client.(*Client).expireLeases(ctx) }
}

func (c *Client) expireLeases(ctx context.Context) error {
	// The client replaces each lease, so list them all first.
	var leases []*lease
	for key := range c.leases.Range {
		leases = append(leases, key.(*lease))
	}
	for _, l := range leases {
		if err := l.releaseWithin(l.ttl()); err != nil {
			return err
		}
		select {
		case <-l.ended:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
