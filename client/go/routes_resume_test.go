package quorate_test

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

// routingUpdates passes on the updates of routing tables that a client receives.
type routingUpdates struct {
	inbound
	received chan *pb.WatchRoutingResponse
}

func (r *routingUpdates) HandleRPC(_ context.Context, event stats.RPCStats) {
	if message, ok := event.(*stats.InPayload); ok {
		if update, ok := message.Payload.(*pb.WatchRoutingResponse); ok {
			r.received <- update
		}
	}
}

func TestRoutesResumeAtAnotherMember(t *testing.T) {
	f := setUp(t)
	leaving := f.register(f.client, "leaving")
	// The proxy leads each new connection to the next member.
	proxy := f.startProxy()
	updates := &routingUpdates{received: make(chan *pb.WatchRoutingResponse, 16)}
	caller := f.connect(quorate.Config{
		Endpoints: []string{proxy.address}, DialOptions: []grpc.DialOption{grpc.WithStatsHandler(updates)},
	})
	f.equal(must(caller.Owner(f.ctx, "web", "key")).ID, "leaving")
	f.equal(receive(f, updates.received).Snapshot, true)

	proxy.cut()
	f.register(f.client, "joining")
	f.is(leaving.Close(), nil)
	proxy.heal()
	resumed := receive(f, updates.received)
	f.equal(resumed.Snapshot, false)
	f.equal(resumed.Removed, []string{"leaving"})
	f.eventually("the caller has the new owner", func() bool {
		return must(caller.Owner(f.ctx, "web", "key")).ID == "joining"
	})
}
