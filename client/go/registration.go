package quorate

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// Instance describes an instance of a service. These are its main fields; [pb.Instance] describes all.
//
//	Id         string                     // unique within the service
//	Address    string                     // an IP address or a host name
//	Ports      map[string]uint32          // by name; callers use "main" by default
//	Protocol   string                     // such as "grpc" or "http"
//	Weight     *uint32                    // its share of the traffic, from 1 to 65,535; 1 by default
//	Priority   uint32                     // callers prefer the lowest
//	Locality   *quoratepb.Locality        // its Region, Zone and SubZone
//	Version    string                     // the release that it runs
//	Metadata   map[string]string          // for filters and routes
//	Tags       []string                   // for filters
//	Checks     []*quoratepb.InstanceCheck // the health checks that the cluster runs
//	Generation uint64                     // a higher one replaces a lower one
//	Health     Health                     // with a Reason for people
//	Status     quoratepb.InstanceStatus   // output only: health, drain and maintenance combined
type Instance = pb.Instance

// NewInstance returns a gRPC instance with one port. Set further fields, such as Weight, before registering it.
func NewInstance(id, address string, port int) *Instance {
	return &Instance{Id: id, Address: address, Protocol: "grpc", Ports: map[string]uint32{"main": uint32(port)}}
}

// Registration keeps an instance registered. If the session expires during an outage, the instance registers again. An
// instance that an operator has removed, or that a newer process has replaced, stays removed.
type Registration struct {
	task   task
	shards *shardSet
	// claim is the latest. It is set before the task is ready.
	claim     atomic.Pointer[session.Claim]
	isClosing atomic.Bool

	client *Client
	name   serviceName
	// instance does not change.
	instance *Instance
	// adjustments has an operator's drain and weight, for registering again. Only the task uses it.
	adjustments *pb.Adjustments

	// reporting is a semaphore. A report takes one slot, and a repeated one all, so that it cannot overtake a newer one.
	reporting chan struct{}

	mu sync.Mutex
	// reported has the latest health and load, for registering again.
	reported *pb.InstanceReport
	// pending has at most one health and one load, oldest first.
	pending      []*pendingReport
	isConfirming bool
}

// Register registers an instance of a service, which is named as SERVICE or NAMESPACE/SERVICE. The instance replaces
// one with the same id and a lower Generation, which defaults to the current time.
func (c *Client) Register(
	ctx context.Context, service string, instance *Instance, options ...RegisterOption,
) (*Registration, error) {
	if instance == nil {
		return nil, failure.BadArguments("the instance is nil")
	}
	shards, err := newShardSet(options, c.session.TTL, c.faults.Logger)
	if err != nil {
		return nil, err
	}
	instance = proto.CloneOf(instance)
	if instance.Generation == 0 {
		instance.Generation = nextGeneration()
	}
	r := &Registration{
		shards: shards, client: c, name: c.serviceName(service), instance: instance,
		reporting: make(chan struct{}, reportsInFlightMax), reported: &pb.InstanceReport{},
	}
	if err := r.task.start(ctx, c, r.run); err != nil {
		return nil, err
	}
	return r, nil
}

var lastGeneration atomic.Uint64

// nextGeneration returns the time, but never the same twice, even if the clock is set back.
func nextGeneration() uint64 {
	for {
		last := lastGeneration.Load()
		if next := max(last+1, uint64(time.Now().UnixMilli())); lastGeneration.CompareAndSwap(last, next) {
			return next
		}
	}
}

// Context returns a context that ends when the registration has ended for good, which an outage does not cause. Its
// [context.Cause] is [ErrRemoved], [ErrClosed], or the cluster's rejection.
func (r *Registration) Context() context.Context { return r.task.ctx }

// Valid reports whether the instance is known to be registered now.
func (r *Registration) Valid() bool { return r.ValidFor() > 0 }

// ValidFor returns how long the instance stays valid without another heartbeat, or 0 if it is not valid.
func (r *Registration) ValidFor() time.Duration {
	state := r.claim.Load().State()
	if state.IsOver() || state.Notice.Deregistered || r.task.ctx.Err() != nil {
		return 0
	}
	return state.Period.Remaining()
}

// Close removes the instance, and waits until its shards are revoked and released. It may be called repeatedly. It
// fails if no member confirms the removal within the TTL. The client then keeps trying until the session has expired.
//
// A shard's own function should call Close in a new goroutine, or else Close waits out the revocation timeout.
func (r *Registration) Close() error {
	r.isClosing.Store(true)
	if r.shards.count > 0 {
		r.handOver(r.claim.Load())
	}
	r.task.close()
	return r.claim.Load().AwaitEnd()
}

// handOver removes the instance, so that the member revokes its shards. It returns once they are released or lost.
func (r *Registration) handOver(claim *session.Claim) {
	claim.Leave()
	// A hand-over that makes no progress, as with full disks, must not keep the process from stopping.
	timeout := r.shards.revocationTimeout + r.client.session.TTL()
	for state := claim.State(); !state.IsOver(); state = claim.State() {
		select {
		case <-state.Changed:
		case <-state.Period.Done():
			return
		case <-r.task.done:
			return
		case <-time.After(timeout):
			return
		}
	}
}

// run holds one claim after another, and returns why the registration has ended.
func (r *Registration) run() error {
	for phase := failure.Requesting; ; phase = failure.Maintaining {
		claim, _, err := r.client.acquire(r.task.ctx, phase, session.UntilHeld, r.request)
		if errors.Is(err, ErrNoNode) || phase == failure.Maintaining && errors.Is(err, ErrNodeExists) {
			return ErrRemoved
		}
		if err != nil {
			return err
		}
		if r.claim.Swap(claim) == nil {
			close(r.task.ready)
		}
		err = r.follow(claim)
		r.shards.stopAll(cmp.Or(context.Cause(r.task.ctx), ErrLost))
		claim.Release()
		switch {
		case r.isClosing.Load(), r.task.ctx.Err() != nil:
			return ErrClosed
		case errors.Is(err, ErrNoNode):
			return ErrRemoved
		}
		r.client.faults.Report("registering "+r.instance.Id+" again", err)
	}
}

// follow passes the member's grants to the shards, and their progress to the member. It returns why the claim is over.
func (r *Registration) follow(claim *session.Claim) error {
	for {
		state := claim.State()
		if state.IsOver() {
			return failure.FromDetail(state.Notice.Error)
		}
		r.adjustments = cmp.Or(state.Notice.Adjustments, r.adjustments)
		r.shards.update(state.Period, state.Notice)
		select {
		case <-state.Changed:
		case <-r.shards.changed:
			// The same instance was encoded before.
			_ = claim.Update(r.request())
		case <-r.task.ctx.Done():
			return context.Cause(r.task.ctx)
		}
	}
}

func (r *Registration) request() *sessionpb.Claim {
	claim := r.shards.report()
	claim.Namespace = r.name.namespace
	claim.Service = r.name.service
	claim.Instance = r.reportedInstance()
	claim.Adjustments = r.adjustments
	return &sessionpb.Claim{Subject: &sessionpb.Claim_Instance{Instance: claim}}
}
