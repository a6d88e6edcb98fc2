package main

import (
	"context"

	"google.golang.org/grpc"
)

const (
	adsMethod = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"
	edsType   = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
)

// followXDS subscribes to the service's endpoints on a state-of-the-world stream, and ACKs each response.
func followXDS(ctx context.Context, s *subscriber) error {
	conn, err := dialGRPC(ctx, s.member.grpc, grpc.WithContextDialer(s.dial))
	if err != nil {
		return err
	}
	node := message{}.
		withString(1, newName()). // id
		withString(6, "envoy")    // user_agent_name
	stream, err := openStream(ctx, conn, adsMethod, discoveryRequest(s, "").withString(2, string(node)))
	if err != nil {
		return err
	}
	var response message
	for {
		if err := stream.RecvMsg(&response); err != nil {
			return err
		}
		s.record(response)
		s.xdsVersion = string(response.bytes(1))
		nonce := string(response.bytes(5))
		if err := stream.SendMsg(discoveryRequest(s, nonce)); err != nil {
			return err
		}
	}
}

func discoveryRequest(s *subscriber, nonce string) message {
	resource := "default/" + s.service
	return message{}.withString(1, s.xdsVersion).withString(3, resource).withString(4, edsType).withString(5, nonce)
}
