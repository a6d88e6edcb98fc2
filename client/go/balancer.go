package quorate

import (
	"errors"
	"fmt"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/base"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/status"

	"quorate.invalid/quorate/internal/routing"
)

func init() { balancer.Register(balancerBuilder{}) }

type balancerBuilder struct{}

func (balancerBuilder) Name() string { return scheme }

func (balancerBuilder) Build(conn balancer.ClientConn, options balancer.BuildOptions) balancer.Balancer {
	b := &grpcBalancer{conn: conn, options: options}
	b.instances = routing.NewBalancer(b)
	return b
}

// grpcBalancer gives a [routing.Balancer] gRPC's connections. It is also the channel's picker.
type grpcBalancer struct {
	conn      balancer.ClientConn
	options   balancer.BuildOptions
	instances *routing.Balancer
	// channel is set with the first table.
	channel *serviceChannel
}

func (b *grpcBalancer) UpdateClientConnState(state balancer.ClientConnState) error {
	latest, ok := state.ResolverState.Attributes.Value(resolutionKey{}).(*resolution)
	if !ok {
		return balancer.ErrBadResolverState
	}
	if b.channel == nil {
		b.channel = latest.channel
	}
	b.channel.lacksTimeout.Store(latest.table.Timeout() == 0)
	b.instances.Update(latest.table)
	return nil
}

// ResolverError fails calls only if there is no earlier table to use.
func (b *grpcBalancer) ResolverError(err error) {
	if b.channel == nil {
		picker := base.NewErrPicker(err)
		b.conn.UpdateState(balancer.State{ConnectivityState: connectivity.TransientFailure, Picker: picker})
	}
}

// UpdateSubConnState is never called, because each connection has a listener.
func (*grpcBalancer) UpdateSubConnState(balancer.SubConn, balancer.SubConnState) {}

// ExitIdle has nothing to do, because no connection stays idle.
func (*grpcBalancer) ExitIdle() {}

func (b *grpcBalancer) Close() {
	b.instances.Close()
	if b.channel != nil {
		b.channel.lacksTimeout.Store(false)
	}
}

func (b *grpcBalancer) Changed(best routing.State) {
	state := connectivity.Connecting
	switch best {
	case routing.Ready:
		state = connectivity.Ready
	case routing.Failed:
		state = connectivity.TransientFailure
	}
	b.conn.UpdateState(balancer.State{ConnectivityState: state, Picker: b})
}

func (b *grpcBalancer) Connect(backend *routing.Backend) (routing.Connection, routing.State) {
	conn := &grpcConnection{backend: backend}
	var err error
	conn.SubConn, err = b.conn.NewSubConn([]resolver.Address{{Addr: backend.Address.Endpoint}},
		balancer.NewSubConnOptions{
			CredsBundle:        b.channel.credentialsFor(backend.Address, b.options),
			HealthCheckEnabled: true, // only if the service config asks for it
			StateListener:      conn.report,
		})
	// This happens only while the channel closes.
	if err != nil {
		return conn, routing.Failed
	}
	conn.Connect()
	return conn, routing.Connecting
}

func (b *grpcBalancer) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	call := info.Ctx.Value(grpcCallKey{}).(*grpcCall)
	call.wasSent = false
	// A call that has already expired would count as the instance's timeout.
	if err := info.Ctx.Err(); err != nil {
		return balancer.PickResult{}, status.FromContextError(err).Err()
	}
	picked, err := call.pick(info.Ctx, b.instances)
	switch {
	case err == nil:
		return balancer.PickResult{
			SubConn: picked.Backend.Connection.(*grpcConnection).SubConn,
			Done: func(done balancer.DoneInfo) {
				outcome := call.record(done)
				// A service config may also retry errors that do not count against the instance.
				if outcome == routing.Success && done.Err != nil {
					picked.Avoid()
				}
				picked.Finish(outcome)
			},
		}, nil
	case errors.Is(err, routing.ErrWait):
		err = balancer.ErrNoSubConnAvailable
	case errors.Is(err, routing.ErrLimited):
		err = status.Errorf(codes.ResourceExhausted, "quorate: %v", b.channel.explain(err))
	default:
		// Without a status, the error lets a call with WaitForReady keep waiting.
		err = fmt.Errorf("quorate: %w", b.channel.explain(err))
	}
	return balancer.PickResult{}, err
}

type grpcConnection struct {
	balancer.SubConn
	backend *routing.Backend
}

func (c *grpcConnection) report(state balancer.SubConnState) {
	switch state.ConnectivityState {
	case connectivity.Ready:
		c.backend.Connected()
	case connectivity.TransientFailure:
		c.backend.ConnectFailed(state.ConnectionError)
	case connectivity.Connecting:
		c.backend.Disconnected()
	case connectivity.Idle:
		// After a failure, gRPC has already waited for its backoff.
		c.backend.Disconnected()
		c.Connect()
	}
}

func (c *grpcConnection) Close() {
	if c.SubConn != nil {
		c.Shutdown()
	}
}
