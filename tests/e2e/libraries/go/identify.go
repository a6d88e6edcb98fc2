package main

import (
	"context"
	"log"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// serveIdentify starts a gRPC server that responds to each call with id, and returns its port.
func serveIdentify(id string) int {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if err := stream.RecvMsg(&wrapperspb.StringValue{}); err != nil {
			return err
		}
		return stream.SendMsg(wrapperspb.String(id))
	}))
	go func() { log.Fatal(server.Serve(listener)) }()
	return listener.Addr().(*net.TCPAddr).Port
}

func (d *driver) callIdentify(ctx context.Context, service string) (string, error) {
	if d.channels[service] == nil {
		channel, err := d.client.Dial("quorate:///"+service, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			return "", err
		}
		d.channels[service] = channel
	}
	var id wrapperspb.StringValue
	err := d.channels[service].Invoke(ctx, "/test.Driver/Identify", &wrapperspb.StringValue{}, &id)
	return id.Value, err
}
