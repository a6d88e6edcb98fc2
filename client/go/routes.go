package quorate

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/routing"
)

// refetchDelay is how long a channel waits before it asks again for a service that the cluster has refused.
const refetchDelay = time.Second

// Owner is the instance that serves a key.
type Owner struct {
	ID string
	// Endpoint is the instance's HOST:PORT.
	Endpoint string
	// Stale means that the client cannot keep its copy of the service current at the moment.
	Stale bool
}

// Owner returns the holder of a key's shard, or the key's owner on the ring if the service is not sharded. It fails
// with [ErrNoOwner] if there is none, as during a hand-over.
//
// The first call for a service fetches a local copy, which the client follows until it is closed. Later calls make no
// request, and also work during an outage.
func (c *Client) Owner(ctx context.Context, service, key string) (Owner, error) {
	routes := c.services.acquire(c, routesKey{name: c.serviceName(service)})
	defer routes.release()
	// Even after a timeout, the next call should not have to start over.
	routes.isPinned.Store(true)
	latest, err := routes.await(ctx)
	if err != nil {
		if ctx.Err() != nil {
			err = failure.After(err, c.State().Err)
		}
		return Owner{}, err
	}
	owner := latest.Owner(xxhash.Sum64String(key))
	if owner == nil {
		return Owner{}, ErrNoOwner
	}
	isStale := routes.staleStreams.Load() > 0 || !c.conn.IsConnected()
	return Owner{ID: owner.Id, Endpoint: owner.Endpoint, Stale: isStale}, nil
}

// followTables passes a service's table and its later versions to update, until ctx ends or the client is closed. It
// passes each refusal to fail.
func (c *Client) followTables(ctx context.Context, key routesKey, update func(*routing.Table), fail func(error)) {
	for {
		routes := c.services.acquire(c, key)
		latest, err := routes.await(ctx)
		for err == nil {
			update(latest.Table)
			latest, err = routes.awaitNext(ctx, latest)
		}
		routes.release()
		if ctx.Err() == nil {
			fail(err)
		}
		if c.open.Err() != nil || !async.Sleep(ctx, refetchDelay) {
			return
		}
	}
}

type routesKey struct {
	name serviceName
	zone string
	// A standby copy serves channels that have made no call yet.
	isStandby bool
}

// serviceCopies lets all of a client's users of a service in one zone share a copy.
type serviceCopies struct {
	mu    sync.Mutex
	byKey map[routesKey]*routes
	// warnings has the messages that were logged.
	warnings sync.Map
}

// acquire returns a service's copy, which the caller must release.
func (s *serviceCopies) acquire(c *Client, key routesKey) *routes {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.byKey[key]
	// A channel's first call would use the copy of the other channels anyway, so it needs no standby beside that.
	if shared := s.byKey[routesKey{name: key.name, zone: key.zone}]; shared != nil && shared.ctx.Err() == nil {
		r = shared
	}
	if r == nil || r.ctx.Err() != nil {
		r = followService(c, key)
		if s.byKey == nil {
			s.byKey = map[routesKey]*routes{}
		}
		s.byKey[key] = r
	}
	r.users++
	return r
}

func (c *Client) warnOnce(message string) {
	if _, isLogged := c.services.warnings.LoadOrStore(message, true); !isLogged {
		c.faults.Logger.Warn("quorate: " + message)
	}
}

// routes is the local copy of a service's routing table and shard holders.
type routes struct {
	client *Client
	key    routesKey
	// ctx ends when the copy is no longer followed.
	ctx  context.Context
	stop context.CancelCauseFunc
	// users is guarded by the mutex of serviceCopies. A pinned copy is followed even without users.
	users    int
	isPinned atomic.Bool
	// staleStreams counts the streams that are being opened again.
	staleStreams atomic.Int32

	// updating orders the updates of the two streams. Lookups continue meanwhile.
	updating sync.Mutex
	latest   atomic.Pointer[publishedTable]
}

type publishedTable struct {
	*routing.Table
	replaced chan struct{}
}

func (r *routes) release() {
	copies := &r.client.services
	copies.mu.Lock()
	defer copies.mu.Unlock()
	r.users--
	if r.users == 0 && !r.isPinned.Load() {
		r.stop(ErrClosed)
	}
	if r.ctx.Err() != nil && copies.byKey[r.key] == r {
		delete(copies.byKey, r.key)
	}
}

// await returns the table once it is complete.
func (r *routes) await(ctx context.Context) (latest *publishedTable, err error) {
	latest = r.latest.Load()
	for err == nil && !latest.IsComplete() {
		latest, err = r.awaitNext(ctx, latest)
	}
	return latest, err
}

func (r *routes) awaitNext(ctx context.Context, known *publishedTable) (*publishedTable, error) {
	select {
	case <-known.replaced:
		return r.latest.Load(), nil
	case <-r.ctx.Done():
		return nil, context.Cause(r.ctx)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (r *routes) publish(change func(*routing.Table) *routing.Table) {
	r.updating.Lock()
	defer r.updating.Unlock()
	old := r.latest.Load()
	r.latest.Store(&publishedTable{change(old.Table), make(chan struct{})})
	close(old.replaced)
}
