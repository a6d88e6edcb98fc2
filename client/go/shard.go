package quorate

import (
	"context"
	"errors"
	"net/http"
	"path"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
)

// reloadDelay keeps a shard that fails to load from being granted in a tight loop.
const reloadDelay = time.Second

// RegisterOption is an option of [Client.Register].
type RegisterOption func(*shardSet)

// WithShards makes the instance take its part of the service's shards. All instances must give the same count.
//
// The client calls serve in a new goroutine for each shard that it gets. The function loads the shard's state, calls
// [Shard.Confirm], waits for [Shard.Revoked], and finishes the shard's work. Returning releases the shard. Calls for
// the same shard never overlap. A panic is logged, and counts as a return.
func WithShards(count int, serve func(*Shard)) RegisterOption {
	return func(set *shardSet) {
		set.count = count
		set.serve = serve
	}
}

// WithEvenPlacement spreads shards by weight instead of by the ring, provided that all instances ask for it.
func WithEvenPlacement() RegisterOption {
	return func(set *shardSet) { set.placement = pb.ShardPlacement_SHARD_PLACEMENT_EVEN }
}

// WithRevocationTimeout sets how long a revoked shard stays valid, so that its work can finish. The default is 10 s.
func WithRevocationTimeout(timeout time.Duration) RegisterOption {
	return func(set *shardSet) { set.revocationTimeout = timeout }
}

// ShardOf returns the number of a key's shard. The count must be positive.
func ShardOf(key string, count int) int { return int(xxhash.Sum64String(key) % uint64(count)) }

// ShardFor returns the key's shard if it is confirmed, valid and not revoked. It makes no request.
//
// Otherwise it fails with the status UNAVAILABLE. If a gRPC handler passes its own ctx and returns that error, callers
// that use one of Quorate's libraries send the request again. So return it only before the handler has had any effect.
// Any other error that the handler returns causes no repetition.
func (r *Registration) ShardFor(ctx context.Context, key string) (*Shard, error) {
	if r.shards.count == 0 {
		return nil, failure.BadArguments("the instance was registered without WithShards")
	}
	number := ShardOf(key, r.shards.count)
	shard := r.shards.latest[number].Load()
	if shard != nil && shard.isConfirmed.Load() && shard.serving.Err() == nil && shard.Valid() {
		return shard, nil
	}
	return nil, newShardRejection(ctx, number)
}

// ShardForHTTP is like [Registration.ShardFor] for an HTTP handler. If it returns false, it has written the response,
// after which callers that use one of Quorate's libraries send the request again.
func (r *Registration) ShardForHTTP(w http.ResponseWriter, key string) (*Shard, bool) {
	shard, err := r.ShardFor(context.Background(), key)
	if errors.Is(err, ErrBadArguments) {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	} else if err != nil {
		w.Header().Set(shardTrailer, strconv.Itoa(ShardOf(key, r.shards.count)))
		http.Error(w, "this instance does not hold the key's shard", http.StatusMisdirectedRequest)
	}
	return shard, err == nil
}

// Shard is one grant of one shard. A lost shard stays lost; the instance may get it again as a new Shard.
type Shard struct {
	set          *shardSet
	instancePath string
	// claim is the number of the claim that has got the grant.
	claim       int
	grant       *pb.ShardGrant
	isConfirmed atomic.Bool

	// held is a child of the validity's context, and serving is a child of held.
	held, serving *session.HeldContext
	// returned is closed once the application's function has returned, and released once a successor may start.
	returned, released chan struct{}
}

// Number returns the shard's number, from 0.
func (s *Shard) Number() int { return int(s.grant.Shard) }

// Token returns the fencing token, which is greater than that of every earlier grant of this shard.
func (s *Shard) Token() uint64 { return s.grant.Token }

// Guard makes a transaction fail with [ErrGuardFailed] unless the shard is still held.
func (s *Shard) Guard() Op {
	// The instance's node is SERVICE/instances/ID.
	lock := path.Join(s.instancePath, "../../shards", strconv.Itoa(s.Number()))
	return GuardLock(lock, s.Token()).withoutChroot()
}

// Confirm reports that the shard is ready for requests. The instance gets further shards only as it confirms them.
func (s *Shard) Confirm() {
	if !s.isConfirmed.Swap(true) {
		s.set.changed.Notify()
	}
}

// Revoked returns a channel that is closed when the shard must move, or is lost. [Shard.Valid] tells which.
func (s *Shard) Revoked() <-chan struct{} { return s.serving.Done() }

// Context returns a context that ends when the shard is lost or released. A revoked shard is still held.
func (s *Shard) Context() context.Context { return s.held }

// Valid reports whether the shard is held. It reads the clock, so it is correct even directly after a pause.
func (s *Shard) Valid() bool { return s.held.Remaining() > 0 }

// serve runs the application's function, after its call for the previous grant has returned.
func (s *Shard) serve(period *session.Validity, previous *Shard) {
	defer close(s.returned)
	if previous != nil {
		<-previous.returned
	}
	if s.Valid() && s.serving.Err() == nil {
		s.set.serveGuarded(s)
	}
	hasGivenUp := s.serving.Err() == nil
	s.held.End(ErrClosed)
	if hasGivenUp {
		select {
		case <-period.Done():
		case <-time.After(reloadDelay):
		}
	}
}

// release runs once the shard is revoked or has ended. A function that hangs costs only its own shard.
func (s *Shard) release() {
	async.Sleep(s.held, s.set.revocationTimeout)
	s.held.End(ErrLost)
	select {
	case <-s.returned:
	case <-time.After(s.set.ttl() / 10):
	}
	close(s.released)
	s.set.changed.Notify()
}

func (s *Shard) isReleased() bool { return async.IsDone(s.released) }
