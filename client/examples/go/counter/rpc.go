package main

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"quorate.invalid/quorate"
)

func dial(client *quorate.Client) (*grpc.ClientConn, error) {
	return client.Dial("quorate:///counter", grpc.WithTransportCredentials(insecure.NewCredentials()))
}

// increment calls the holder of the key's shard, and returns the counter's new value.
func increment(ctx context.Context, conn *grpc.ClientConn, key string) (uint64, error) {
	ctx, cancel := context.WithTimeout(quorate.WithKey(ctx, key), timeout)
	defer cancel()
	var reply wrapperspb.UInt64Value
	err := conn.Invoke(ctx, "/example.Counter/Increment", wrapperspb.String(key), &reply)
	return reply.Value, err
}

// newServer describes the one method by hand, so that the example needs no protoc.
func newServer(counters *counters) *grpc.Server {
	handle := func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		var key wrapperspb.StringValue
		if err := decode(&key); err != nil {
			return nil, err
		}
		value, err := counters.increment(ctx, key.Value)
		return wrapperspb.UInt64(value), err
	}
	server := grpc.NewServer()
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: "example.Counter",
		Methods:     []grpc.MethodDesc{{MethodName: "Increment", Handler: handle}},
	}, nil)
	return server
}
