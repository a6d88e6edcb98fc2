package failure

import (
	"errors"

	pb "quorate.invalid/quorate/quoratepb"
)

// Phase says how much has already worked when a call is made. What has once worked must recover by itself.
type Phase int

const (
	// Connecting is the client's first call.
	Connecting Phase = iota
	// Requesting is a call that the application has made.
	Requesting
	// Maintaining is a call that keeps a lease, a watch or a local copy going.
	Maintaining
	// SendingOnce is a write of an application that has turned retries off.
	SendingOnce
)

// IsFinal decides for the whole library whether an error ends a call, or is an outage to wait out.
func IsFinal(err error, phase Phase) bool {
	if phase == SendingOnce || errors.Is(err, ErrClosed) {
		return true
	}
	switch failure := From(err); failure.Kind {
	case pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_MEMBER_BEHIND,
		pb.ErrorKind_ERROR_KIND_OVERLOADED, pb.ErrorKind_ERROR_KIND_THROTTLED, pb.ErrorKind_ERROR_KIND_SESSION_MOVED:
		return false
	case pb.ErrorKind_ERROR_KIND_OUTCOME_UNKNOWN:
		// A session's write reports this without a detail. Only idempotent unary calls get it from a member.
		return failure.Detail == nil
	case pb.ErrorKind_ERROR_KIND_AUTH_FAILED:
		return phase == Connecting
	case pb.ErrorKind_ERROR_KIND_NO_AUTH, pb.ErrorKind_ERROR_KIND_QUOTA_EXCEEDED, pb.ErrorKind_ERROR_KIND_INTERNAL:
		return phase != Maintaining
	default:
		return true
	}
}
