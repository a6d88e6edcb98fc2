package quorate

import (
	"context"
	"errors"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"quorate.invalid/quorate/internal/routing"
)

// grpcCall carries a call's state from the interceptor to the picker, as the call's context.
type grpcCall struct {
	context.Context
	serviceCall
	// These describe the last attempt of a unary call.
	wasSent, wasRejected bool
}

type grpcCallKey struct{}

func (c *serviceChannel) newCall(ctx context.Context, method string) *grpcCall {
	call := &grpcCall{Context: ctx}
	if !c.lacksTimeout.Load() {
		call.Context, call.cancel = context.WithCancelCause(ctx)
	}
	call.Path = method
	call.Headers = call
	call.readKey(ctx)
	return call
}

func (c *serviceChannel) invoke(
	ctx context.Context, method string, request, reply any,
	conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	call := c.newCall(ctx, method)
	defer call.end()
	defer call.stopTimeout()
	for {
		err := invoke(call, method, request, reply, conn, options...)
		// gRPC itself repeats a call that it could not send.
		if status.Code(err) != codes.Unavailable || !call.wasSent {
			return call.explain(err)
		}
		call.wasSent = false
		if call.wasRejected {
			if !call.awaitResend(call) {
				return err
			}
		} else if !c.isIdempotent || conn.GetMethodConfig(method).RetryPolicy != nil || !call.TakeRetry() {
			return err
		}
	}
}

func (c *serviceChannel) newStream(
	ctx context.Context, description *grpc.StreamDesc, conn *grpc.ClientConn, method string,
	open grpc.Streamer, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	call := c.newCall(ctx, method)
	call.IsStream = true
	options = append(slices.Clip(options), grpc.OnFinish(func(error) { call.end() }))
	stream, err := open(call, description, conn, method, options...)
	if err != nil || call.timeout == nil {
		call.stopTimeout()
		return stream, call.explain(err)
	}
	// The timeout ends with the response's headers, so that it does not cut off a long stream.
	go func() {
		_, _ = stream.Header()
		call.stopTimeout()
	}()
	return timedStream{stream, call}, nil
}

func (c *grpcCall) Value(key any) any {
	if key == (grpcCallKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// Values returns the values of a request header.
func (c *grpcCall) Values(name string) []string {
	return metadata.ValueFromOutgoingContext(c.Context, name)
}

// record notes how an attempt has ended.
func (c *grpcCall) record(done balancer.DoneInfo) routing.Outcome {
	code := status.Code(done.Err)
	isRejected := code == codes.Unavailable && isShardRejection(done.Err, done.Trailer)
	if !c.IsStream {
		c.wasSent = done.BytesSent
		c.wasRejected = isRejected && c.isAmong(done.Trailer[shardTrailer])
	}
	if !done.BytesSent || isRejected || isEncodingError(done) {
		return routing.Inconclusive
	}
	switch code {
	case codes.Unavailable, codes.Internal, codes.DataLoss:
		return routing.Failure
	case codes.DeadlineExceeded, codes.Canceled:
		return c.outcomeOfAbandoned(done)
	default:
		return routing.Success
	}
}

// isEncodingError reports whether gRPC could not marshal or compress the request, or found it too large. It does that
// after sending the headers, and only the message tells such an error from a stream that the instance has reset.
func isEncodingError(done balancer.DoneInfo) bool {
	switch failure := status.Convert(done.Err); failure.Code() {
	case codes.Internal:
		return len(done.Trailer) == 0 && strings.HasPrefix(failure.Message(), "grpc: error while ")
	case codes.ResourceExhausted:
		return !done.BytesReceived
	default:
		return false
	}
}

func (c *grpcCall) outcomeOfAbandoned(done balancer.DoneInfo) routing.Outcome {
	isCancelled := status.Code(c.explain(done.Err)) == codes.Canceled
	switch {
	// Callers routinely cancel calls, and let a stream run until its deadline.
	case isCancelled, c.IsStream && done.BytesReceived:
		return routing.Inconclusive
	case done.BytesReceived:
		return routing.Failure
	default:
		return routing.Timeout
	}
}

// explain replaces the error of a call that the policy's timeout has cancelled.
func (c *grpcCall) explain(err error) error {
	if status.Code(err) == codes.Canceled {
		if timeout, ok := errors.AsType[policyTimeout](context.Cause(c)); ok {
			return status.Error(codes.DeadlineExceeded, timeout.Error())
		}
	}
	return err
}

type timedStream struct {
	grpc.ClientStream
	call *grpcCall
}

func (s timedStream) RecvMsg(message any) error {
	return s.call.explain(s.ClientStream.RecvMsg(message))
}
