package quorate

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"

	"google.golang.org/grpc"

	pb "quorate.invalid/quorate/quoratepb"
)

// Instances returns a service's instances, sorted by id, whatever their Status. An unknown service has none.
func (c *Client) Instances(ctx context.Context, service string) ([]*Instance, error) {
	name := c.serviceName(service)
	request := &pb.DiscoverRequest{Namespace: name.namespace, Service: name.service}
	response, err := call(ctx, c, func(ctx context.Context) (*pb.DiscoverResponse, error) {
		return pb.NewRegistryClient(c.conn).Discover(ctx, request)
	})
	return response.GetInstances(), err
}

// WatchInstances yields the result of [Client.Instances], and then again after changes. It waits out an outage, and
// ends only with an error, such as that of ctx. The lists share the unchanged instances, so do not modify them.
func (c *Client) WatchInstances(ctx context.Context, service string) iter.Seq2[[]*Instance, error] {
	name := c.serviceName(service)
	return func(yield func([]*Instance, error) bool) {
		var byID map[string]*Instance
		open := func(ctx context.Context) (grpc.ServerStreamingClient[pb.WatchServiceResponse], error) {
			if err := c.awaitReturningInstances(ctx, byID != nil); err != nil {
				return nil, err
			}
			// Each stream starts with a snapshot, because a rebuilt cluster reuses versions.
			request := &pb.WatchServiceRequest{Namespace: name.namespace, Service: name.service}
			return pb.NewRegistryClient(c.conn).WatchService(ctx, request)
		}
		err := follow(ctx, c, open, func(update *pb.WatchServiceResponse) bool {
			if update.Snapshot {
				byID = map[string]*Instance{}
			} else if len(update.Put)+len(update.Removed) == 0 {
				// Only the policy has changed.
				return true
			}
			for _, id := range update.Removed {
				delete(byID, id)
			}
			for _, instance := range update.Put {
				byID[instance.Id] = instance
			}
			byName := func(a, b *Instance) int { return strings.Compare(a.Id, b.Id) }
			return yield(slices.SortedFunc(maps.Values(byID), byName), nil)
		})
		if err != nil {
			yield(nil, err)
		}
	}
}
