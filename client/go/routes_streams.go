package quorate

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate.invalid/quorate/internal/routing"
	pb "quorate.invalid/quorate/quoratepb"
)

// tableChange is a message of any of a service's streams.
type tableChange func(*routing.Table) *routing.Table

// tableStream gives those streams one type, so that one can take the place of another.
type tableStream struct {
	grpc.ClientStream
	receive func() (*tableChange, error)
}

func (s *tableStream) Recv() (*tableChange, error) { return s.receive() }

func newTableStream[M any](
	stream grpc.ServerStreamingClient[M], apply func(*routing.Table, *M) *routing.Table,
) *tableStream {
	return &tableStream{stream, func() (*tableChange, error) {
		message, err := stream.Recv()
		return new(tableChange(func(table *routing.Table) *routing.Table { return apply(table, message) })), err
	}}
}

func followService(c *Client, key routesKey) *routes {
	r := &routes{client: c, key: key}
	r.ctx, r.stop = context.WithCancelCause(c.open)
	r.latest.Store(&publishedTable{&routing.Table{}, make(chan struct{})})
	go func() { r.stop(r.follow(r.watchRouting)) }()
	go func() { r.stop(r.follow(r.watchShards)) }()
	return r
}

// follow applies one of a service's two streams to its copy.
func (r *routes) follow(watch func(ctx context.Context, hasCopy bool) (*tableStream, error)) error {
	var hasCopy, isStale bool
	open := func(ctx context.Context) (grpc.ServerStreamingClient[tableChange], error) {
		if hasCopy && !isStale {
			isStale = true
			r.staleStreams.Add(1)
		}
		return watch(ctx, hasCopy)
	}
	return follow(r.ctx, r.client, open, func(change *tableChange) bool {
		r.publish(*change)
		hasCopy = true
		if isStale {
			isStale = false
			r.staleStreams.Add(-1)
		}
		return true
	})
}

// watchRouting falls back to the ring for this stream only, because the next one may reach an upgraded member.
func (r *routes) watchRouting(ctx context.Context, hasCopy bool) (*tableStream, error) {
	request := &pb.WatchRoutingRequest{Namespace: r.key.name.namespace, Service: r.key.name.service, Zone: r.key.zone}
	if hasCopy {
		request.KnownVersion = new(r.latest.Load().Version)
	}
	stream, err := pb.NewRoutingClient(r.client.conn).Watch(ctx, request)
	if err != nil {
		return nil, err
	}
	current := newTableStream(stream, r.applyRouting)
	return &tableStream{stream, func() (*tableChange, error) {
		change, err := current.Recv()
		if status.Code(err) != codes.Unimplemented {
			return change, err
		}
		r.client.warnOnce("a member is older than 0.8.0, so calls follow only the port and ring of a service's policy")
		if current, err = r.watchRing(ctx, hasCopy); err != nil {
			return nil, err
		}
		return current.Recv()
	}}, nil
}

func (r *routes) applyRouting(table *routing.Table, update *pb.WatchRoutingResponse) *routing.Table {
	for _, setting := range routing.UnknownSettings(update.Plan) {
		r.client.warnOnce("the policy of " + r.key.name.host() + " has a setting that this library ignores: " + setting)
	}
	return table.Apply(update)
}

func (r *routes) watchRing(ctx context.Context, hasCopy bool) (*tableStream, error) {
	if err := r.client.awaitReturningInstances(ctx, hasCopy); err != nil {
		return nil, err
	}
	request := &pb.WatchRingRequest{Namespace: r.key.name.namespace, Service: r.key.name.service}
	stream, err := pb.NewRingClient(r.client.conn).WatchRing(ctx, request)
	return newTableStream(stream, (*routing.Table).ApplyRing), err
}

func (r *routes) watchShards(ctx context.Context, hasCopy bool) (*tableStream, error) {
	if err := r.client.awaitReturningInstances(ctx, hasCopy); err != nil {
		return nil, err
	}
	request := &pb.WatchShardsRequest{Namespace: r.key.name.namespace, Service: r.key.name.service}
	stream, err := pb.NewShardsClient(r.client.conn).Watch(ctx, request)
	return newTableStream(stream, (*routing.Table).ApplyShards), err
}

// awaitReturningInstances keeps a copy in use while the instances of a restored cluster register again.
func (c *Client) awaitReturningInstances(ctx context.Context, hasCopy bool) error {
	if !hasCopy {
		return nil
	}
	features, err := pb.NewRegistryClient(c.conn).GetFeatures(ctx, &pb.GetFeaturesRequest{})
	if err == nil {
		sleep(ctx, fromMillis(features.RestoreGraceMs))
	}
	return err
}
