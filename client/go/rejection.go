package quorate

import (
	"context"
	"crypto/rand"
	"slices"
	"strconv"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const (
	// shardTrailer marks a call that an instance has rejected, unprocessed, because it does not hold the shard.
	shardTrailer = "quorate-shard"
	// rejectionTrailer limits that mark to a status that has the trailer's value among its details.
	rejectionTrailer = "quorate-rejection"
)

// shardRejection is the error of [Registration.ShardFor].
//
// Callers repeat a call that has the trailer, so it must count only if the handler returns this very error. gRPC has
// no hook for that, but asks the returned error for its status. A handler may ask too, and a trailer cannot be taken
// back, so a random token ties the trailer to this status.
type shardRejection struct {
	status      *status.Status
	setTrailers func()
}

func newShardRejection(ctx context.Context, shard int) error {
	token := rand.Text()
	// This fails only for the code OK, or for a detail that cannot be encoded.
	rejected, _ := status.Newf(codes.Unavailable, "this instance does not hold shard %d", shard).
		WithDetails(wrapperspb.String(token))
	return &shardRejection{rejected, sync.OnceFunc(func() {
		// This fails outside a gRPC handler, where no trailer is needed.
		_ = grpc.SetTrailer(ctx, metadata.Pairs(shardTrailer, strconv.Itoa(shard), rejectionTrailer, token))
	})}
}

func (r *shardRejection) Error() string { return r.status.String() }

func (r *shardRejection) GRPCStatus() *status.Status {
	r.setTrailers()
	return r.status
}

// isShardRejection reports whether a handler has returned a rejection. Other languages need no token for that.
func isShardRejection(err error, trailer metadata.MD) bool {
	tokens := trailer[rejectionTrailer]
	if len(tokens) == 0 {
		return len(trailer[shardTrailer]) > 0
	}
	return slices.ContainsFunc(status.Convert(err).Details(), func(detail any) bool {
		token, ok := detail.(*wrapperspb.StringValue)
		return ok && slices.Contains(tokens, token.Value)
	})
}
