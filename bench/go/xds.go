package main

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
)

const (
	adsMethod = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"
	edsType   = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
)

// followXDS subscribes to the service's endpoints on a state-of-the-world stream, and ACKs each response.
func followXDS(ctx context.Context, f *follower) error {
	conn, err := dialGRPC(ctx, f.member, grpc.WithContextDialer(f.dial))
	if err != nil {
		return err
	}
	node := message{}.
		withString(1, fmt.Sprint("follower-", f.id)). // id
		withString(6, "envoy")                        // user_agent_name
	stream, err := openStream(ctx, conn, adsMethod, discoveryRequest(f, "").withString(2, string(node)))
	if err != nil {
		return err
	}
	var response message
	for {
		if err := stream.RecvMsg(&response); err != nil {
			return err
		}
		f.record(response)
		f.xdsVersion = string(response.bytes(1))
		nonce := string(response.bytes(5))
		if err := stream.SendMsg(discoveryRequest(f, nonce)); err != nil {
			return err
		}
	}
}

func discoveryRequest(f *follower, nonce string) message {
	resource := "default/" + f.service
	return message{}.withString(1, f.xdsVersion).withString(3, resource).withString(4, edsType).withString(5, nonce)
}
