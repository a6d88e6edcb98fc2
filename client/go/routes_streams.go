package quorate

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/routing"
	pb "quorate.invalid/quorate/quoratepb"
)

// queuedUpdatesMax limits the updates that wait to be applied. Beyond it, the stream is not read.
const queuedUpdatesMax = 256

func followService(c *Client, key routesKey) *routes {
	r := &routes{client: c, key: key}
	r.ctx, r.stop = context.WithCancelCause(c.open)
	r.latest.Store(&publishedTable{&routing.Table{}, make(chan struct{})})
	go func() { r.stop(applyStream(r, r.watchRouting, r.applyRouting)) }()
	go func() { r.stop(applyStream(r, r.watchShards, applyShards)) }()
	return r
}

// applyStream applies one of a service's two streams to its copy. Updates that arrive meanwhile are applied together,
// because each new table may have to fill a Maglev table.
func applyStream[M any](
	r *routes,
	watch func(ctx context.Context, hasCopy bool) (grpc.ServerStreamingClient[M], error),
	apply func(*routing.Table, []*M) *routing.Table,
) error {
	queued := make(chan *M, queuedUpdatesMax)
	defer close(queued)
	var unapplied sync.WaitGroup
	go func() {
		for first := range queued {
			batch := []*M{first}
			for range len(queued) {
				batch = append(batch, <-queued)
			}
			r.publish(func(table *routing.Table) *routing.Table { return apply(table, batch) })
			unapplied.Add(-len(batch))
		}
	}()
	var hasCopy, isStale bool
	open := func(ctx context.Context) (grpc.ServerStreamingClient[M], error) {
		if hasCopy && !isStale {
			isStale = true
			r.staleStreams.Add(1)
		}
		// The request names the copy's version.
		unapplied.Wait()
		return watch(ctx, hasCopy)
	}
	return follow(r.ctx, r.client, open, func(message *M) bool {
		unapplied.Add(1)
		queued <- message
		hasCopy = true
		if isStale {
			unapplied.Wait()
			isStale = false
			r.staleStreams.Add(-1)
		}
		return true
	})
}

func (r *routes) watchRouting(ctx context.Context, hasCopy bool) (pb.Routing_WatchClient, error) {
	request := &pb.WatchRoutingRequest{Namespace: r.key.name.namespace, Service: r.key.name.service, Zone: r.key.zone}
	if hasCopy {
		known := r.latest.Load()
		request.KnownVersion = new(known.Version)
		request.KnownDigest = new(known.Digest)
	}
	return pb.NewRoutingClient(r.client.conn).Watch(ctx, request)
}

func (r *routes) applyRouting(table *routing.Table, updates []*pb.WatchRoutingResponse) *routing.Table {
	for _, update := range updates {
		for _, setting := range routing.UnknownSettings(update.Plan) {
			r.client.warnOnce("the policy of " + r.key.name.host() + " has a setting that this library ignores: " + setting)
		}
	}
	return table.Apply(updates...)
}

func applyShards(table *routing.Table, updates []*pb.WatchShardsResponse) *routing.Table {
	for _, update := range updates {
		table = table.ApplyShards(update)
	}
	return table
}

func (r *routes) watchShards(ctx context.Context, hasCopy bool) (pb.Shards_WatchClient, error) {
	// A service without shards has no holders to keep, and most likely gets none.
	hasHolders := hasCopy && r.latest.Load().ShardCount() > 0
	if hasCopy && !hasHolders {
		r.client.conn.Yield(ctx)
	}
	if err := r.client.awaitReturningInstances(ctx, hasHolders); err != nil {
		return nil, err
	}
	request := &pb.WatchShardsRequest{Namespace: r.key.name.namespace, Service: r.key.name.service}
	return pb.NewShardsClient(r.client.conn).Watch(ctx, request)
}

// awaitReturningInstances keeps a copy in use while the instances of a restored cluster register again.
func (c *Client) awaitReturningInstances(ctx context.Context, hasCopy bool) error {
	if !hasCopy {
		return nil
	}
	features, err := pb.NewRegistryClient(c.conn).GetFeatures(ctx, &pb.GetFeaturesRequest{})
	if err == nil {
		async.Sleep(ctx, time.Duration(features.RestoreGraceMs)*time.Millisecond)
	}
	return err
}
