package quorate_test

import (
	"context"
	"testing"

	"google.golang.org/grpc"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

// A fault can begin two waits after the last confirmed renewal was sent, and an instance must outlast 7 s of it.
func TestRenewalWaitsForATenthOfTheTTL(t *testing.T) {
	f := setUp(t)
	waits := make(chan uint32, 1)
	record := func(
		ctx context.Context, method string, request, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
	) error {
		if renewal, ok := request.(*pb.RenewRequest); ok && renewal.WaitMs > 0 && len(waits) == 0 {
			waits <- renewal.WaitMs
		}
		return invoke(ctx, method, request, reply, conn, options...)
	}
	client := f.connect(quorate.Config{
		Endpoints: []string{setting("TEST_MEMBERS")}, DialOptions: []grpc.DialOption{grpc.WithUnaryInterceptor(record)},
	})
	must(client.Register(f.ctx, "web", quorate.NewInstance("a", "127.0.0.1", 1)))
	f.equal(receive(f, waits), uint32(1000))
}
