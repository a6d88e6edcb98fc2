package main

import (
	"context"
	"math"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
)

// message is an encoded protobuf message. Working on the encoding spares subscribers the decoding of large responses,
// and this module the stubs of Envoy.
type message []byte

func (m message) withString(number protowire.Number, value string) message {
	return protowire.AppendString(protowire.AppendTag(m, number, protowire.BytesType), value)
}

// bytes returns a string or message field, or nil.
func (m message) bytes(number protowire.Number) message {
	value, _ := protowire.ConsumeBytes(m.seek(number))
	return value
}

// uint returns an integer or boolean field, or 0.
func (m message) uint(number protowire.Number) uint64 {
	value, _ := protowire.ConsumeVarint(m.seek(number))
	return value
}

// seek returns the encoded value of the first field with this number, or nil.
func (m message) seek(number protowire.Number) []byte {
	for {
		found, _, length := protowire.ConsumeField(m)
		if length < 0 {
			return nil
		}
		if found == number {
			return m[protowire.SizeTag(number):length]
		}
		m = m[length:]
	}
}

// rawCodec sends a message, and receives into a *message, whose memory it reuses.
type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(value any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(value.(message))}, nil
}

func (rawCodec) Unmarshal(data mem.BufferSlice, value any) error {
	m := value.(*message)
	*m = slices.Grow((*m)[:0], data.Len())[:data.Len()]
	data.CopyTo(*m)
	return nil
}

// dialGRPC returns a connection that lasts until ctx ends.
func dialGRPC(ctx context.Context, address string, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	conn, err := grpc.NewClient("passthrough:///"+address, options...)
	if err == nil {
		context.AfterFunc(ctx, func() { conn.Close() })
	}
	return conn, err
}

// openStream opens a stream, and sends its first request.
func openStream(ctx context.Context, conn *grpc.ClientConn, method string, request message) (grpc.ClientStream, error) {
	description := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := conn.NewStream(ctx, description, method, grpc.ForceCodecV2(rawCodec{}))
	if err != nil {
		return nil, err
	}
	return stream, stream.SendMsg(request)
}

// receiveAll makes a server-streaming call, and passes each response to handle until the stream fails.
func receiveAll(ctx context.Context, conn *grpc.ClientConn, method string, request message, handle func(message)) error {
	stream, err := openStream(ctx, conn, method, request)
	if err != nil {
		return err
	}
	if err := stream.CloseSend(); err != nil {
		return err
	}
	var response message
	for {
		if err := stream.RecvMsg(&response); err != nil {
			return err
		}
		handle(response)
	}
}
