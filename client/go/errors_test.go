package quorate_test

import (
	"testing"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

// releasedError has the fields of Error in release 0.7.0. A conversion compiles only if they are the same.
type releasedError struct {
	Kind    pb.ErrorKind
	Message string
	Detail  *pb.ErrorDetail
}

func TestErrorKeepsItsReleasedType(t *testing.T) {
	f := setUp(t)
	err := errorOf(f.client.Get(f.ctx, "/missing")).(*quorate.Error)
	f.equal(releasedError(*err).Kind, pb.ErrorKind_ERROR_KIND_NO_NODE)
	f.equal(err.Is(quorate.ErrNoNode), true)
}
