package transport

import (
	"context"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/resolver"

	"quorate.invalid/quorate/internal/async"
)

// lookupInterval is the least time between two lookups of an endpoint for the cache.
const lookupInterval = time.Second

// cachingResolver starts each channel with its endpoint's last known addresses, so that a failover does not wait for a
// name server. gRPC's own resolver then replaces them.
type cachingResolver struct {
	resolver.Builder
	// known maps an endpoint to its resolver.State.
	known sync.Map
	// requests wakes the goroutine of each endpoint. The map does not change once channels are in use.
	requests map[string]async.Wakeup
}

// start looks all endpoints up, and each again whenever it is dialled. A channel's own lookup cannot fill the cache,
// because it ends with the channel, which outdated addresses can cause at once.
func (r *cachingResolver) start(ctx context.Context, endpoints []string, tasks *sync.WaitGroup) {
	r.requests = map[string]async.Wakeup{}
	for _, endpoint := range endpoints {
		host, port, _ := net.SplitHostPort(endpoint)
		if net.ParseIP(host) != nil {
			continue
		}
		requested := async.NewWakeup()
		r.requests[endpoint] = requested
		tasks.Go(func() {
			for ctx.Err() == nil {
				if addresses, err := net.DefaultResolver.LookupHost(ctx, host); err == nil {
					r.known.Store(endpoint, stateOfAddresses(addresses, port))
				}
				async.Sleep(ctx, lookupInterval)
				select {
				case <-requested:
				case <-ctx.Done():
				}
			}
		})
	}
}

func (r *cachingResolver) Build(
	target resolver.Target, conn resolver.ClientConn, options resolver.BuildOptions,
) (resolver.Resolver, error) {
	r.requests[target.Endpoint()].Notify()
	if state, ok := r.known.Load(target.Endpoint()); ok {
		_ = conn.UpdateState(state.(resolver.State)) // an error only asks for a lookup
		conn = keepingAddresses{conn}
	}
	return r.Builder.Build(target, conn, options)
}

// keepingAddresses hides lookups that have found nothing, after which gRPC would drop a working connection.
type keepingAddresses struct{ resolver.ClientConn }

func (c keepingAddresses) ReportError(error) {}

func (c keepingAddresses) UpdateState(state resolver.State) error {
	if len(state.Addresses) == 0 && len(state.Endpoints) == 0 {
		return nil
	}
	return c.ClientConn.UpdateState(state)
}

func stateOfAddresses(addresses []string, port string) resolver.State {
	var state resolver.State
	for _, address := range addresses {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: net.JoinHostPort(address, port)})
	}
	return state
}
