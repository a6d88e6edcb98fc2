package quorate

import (
	"context"
	"errors"
	"fmt"
	"path"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/quoratepb"
)

// Instance describes an instance of a service.
type Instance = pb.Instance

// NewInstance returns a gRPC instance with one port. Set further fields, such as Weight, before registering it.
func NewInstance(id, address string, port int) *Instance {
	return &Instance{Id: id, Address: address, Protocol: "grpc", Ports: map[string]uint32{"main": uint32(port)}}
}

// Registration keeps an instance registered. If its lease expires during an outage, the instance registers again. An
// instance that an operator has removed, or that a newer process has replaced, stays removed.
type Registration struct {
	task   task
	shards *shardSet
	// latest is the state after the last renewal. It is set before the task is ready.
	latest    atomic.Pointer[registrationState]
	isClosing atomic.Bool

	client *Client
	name   serviceName
	// instance does not change.
	instance *Instance
	// adjustments has an operator's drain and weight, for registering again. Only the task uses it.
	adjustments *pb.Adjustments

	mu sync.Mutex
	// reported has the latest health and load, for registering again.
	reported *pb.InstanceReport
}

type registrationState struct {
	lease        *lease
	validity     *validity
	isRegistered bool
	shardCount   int
	requestedAt  time.Time
	// replaced is closed once there is a later state.
	replaced chan struct{}
}

// Register registers an instance of a service, which is named as SERVICE or NAMESPACE/SERVICE. The instance replaces
// one with the same id and a lower Generation, which defaults to the current time.
func (c *Client) Register(
	ctx context.Context, service string, instance *Instance, options ...RegisterOption,
) (*Registration, error) {
	if instance == nil {
		return nil, badArguments("the instance is nil")
	}
	shards, err := newShardSet(options)
	if err != nil {
		return nil, err
	}
	instance = proto.CloneOf(instance)
	if instance.Generation == 0 {
		instance.Generation = nextGeneration()
	}
	r := &Registration{
		shards: shards, client: c, name: c.serviceName(service), instance: instance, reported: &pb.InstanceReport{},
	}
	c.session.dropIfUnused()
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

func (r *Registration) register(ctx context.Context, id *pb.RequestId) (*pb.Lease, error) {
	c := r.client
	response, err := pb.NewRegistryClient(c.conn).Register(ctx, &pb.RegisterRequest{
		Namespace: r.name.namespace, Service: r.name.service, Instance: r.reportedInstance(),
		TtlMs: toMillis(c.config.TTL), Resume: true, Adjustments: r.adjustments, RequestId: id,
	})
	if err != nil && fromStatus(err).isOverload() {
		c.session.yield()
	}
	if warnings := response.GetWarnings(); len(warnings) > 0 {
		c.faults.report("some clients cannot use "+r.instance.Id, warnings)
	}
	return response.GetLease(), err
}

// Context returns a context that ends when the registration has ended for good, which an outage does not cause. Its
// [context.Cause] is [ErrRemoved], [ErrClosed], or the cluster's rejection.
func (r *Registration) Context() context.Context { return r.task.ctx }

// Valid reports whether the instance is known to be registered now.
func (r *Registration) Valid() bool { return r.ValidFor() > 0 }

// ValidFor returns how long the instance stays valid without another renewal, or 0 if it is not valid.
func (r *Registration) ValidFor() time.Duration {
	if latest := r.latest.Load(); latest.isRegistered {
		return latest.validity.remaining()
	}
	return 0
}

// Close removes the instance, and waits until its shards are revoked and released. It may be called repeatedly. It
// fails if no member confirms the end of the lease within the TTL. The lease then expires by itself.
//
// A shard's own function should call Close in a new goroutine, or else Close waits out the revocation timeout.
func (r *Registration) Close() error {
	r.isClosing.Store(true)
	if r.shards.count > 0 {
		r.latest.Load().handOver(r.instance.Generation)
	}
	r.task.stop(ErrClosed)
	<-r.task.done
	return r.task.releaseErr
}

// handOver removes the instance but keeps its lease, so that the cluster revokes the shards. It returns once they are
// released or lost.
func (s *registrationState) handOver(generation uint64) {
	wire := s.lease.wire
	ctx, cancel := context.WithTimeout(s.validity.ctx, s.lease.ttl())
	defer cancel()
	commit := func(ops ...Op) error {
		_, err := call(ctx, s.lease.client, func(ctx context.Context) (*pb.WriteResult, error) {
			return unaryWrite(ctx, pb.NewZnodesClient(s.lease.client.conn), multiRequest(ops...), nil)
		})
		return err
	}
	// Deregistering by id could remove a newer process's instance. The guard also makes the request idempotent.
	removal := []Op{GuardCreated(wire.Path, wire.Token), OpDelete(wire.Path, AnyVersion)}
	// If this second node outlasts the instance, the cluster takes the removal for an operator's, and does not let the
	// same generation register again.
	marker := path.Join(wire.Path, "../..", fmt.Sprintf("owner-%x-g%x", wire.SessionId, generation))
	err := commit(append(removal, OpDelete(marker, AnyVersion))...)
	if errors.Is(err, ErrNoNode) || errors.Is(err, ErrPermissionDenied) {
		err = commit(removal...)
	}
	if err == nil || errors.Is(err, ErrGuardFailed) {
		<-s.validity.ctx.Done()
	}
}

// run holds one lease after another, and returns why the registration has ended.
func (r *Registration) run() error {
	c := r.client
	release, err := c.conn.reserveLongCall()
	if err != nil {
		return err
	}
	defer release()
	phase := requesting
	for {
		lease, err := grant(r.task.ctx, c, phase, r.register)
		if errors.Is(err, ErrNoNode) || phase == maintaining && errors.Is(err, ErrNodeExists) {
			return ErrRemoved
		}
		if err != nil {
			return err
		}
		err = r.keep(lease)
		lease.forget()
		r.shards.awaitReleases()
		if !errors.Is(err, ErrLost) {
			r.task.releaseErr = lease.releaseWithin(lease.ttl())
		}
		if r.isClosing.Load() {
			return ErrClosed
		}
		if !errors.Is(err, ErrLost) {
			return err
		}
		c.faults.report("registering "+lease.wire.Path+" again", err)
		phase = lease.phase
	}
}

// keep renews one lease until it ends, or until the instance is removed and has no shards left.
func (r *Registration) keep(lease *lease) error {
	ctx, cancel := context.WithCancelCause(r.task.ctx)
	defer cancel(ErrLost)
	var period *validity
	for {
		requestedAt := time.Now()
		held, deadline, err := r.shards.renew(ctx, lease)
		if err != nil {
			return err
		}
		if !held.Registered && len(held.Shards) == 0 {
			return ErrRemoved
		}
		r.adjustments = held.Adjustments
		// The lease can survive an outage in which its validity has lapsed. The shards of that period stay lost.
		if period == nil || !period.extend(deadline) {
			period = newValidity(ctx, deadline)
		}
		r.shards.update(lease, period, held)
		state := &registrationState{
			lease: lease, validity: period, isRegistered: held.Registered,
			shardCount: len(held.Shards), requestedAt: requestedAt, replaced: make(chan struct{}),
		}
		if previous := r.latest.Swap(state); previous != nil {
			close(previous.replaced)
		} else {
			close(r.task.ready)
		}
	}
}
