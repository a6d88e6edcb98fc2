// Package failure converts, classifies and logs the library's errors.
package failure

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "quorate.invalid/quorate/quoratepb"
)

// The errors on which the internal packages decide. Package quorate exports them.
var (
	ErrAuthFailed     = New(pb.ErrorKind_ERROR_KIND_AUTH_FAILED, "authentication failed")
	ErrUnavailable    = New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the cluster is unavailable")
	ErrOutcomeUnknown = New(pb.ErrorKind_ERROR_KIND_OUTCOME_UNKNOWN, "the write may have taken effect")
	ErrLost           = New(pb.ErrorKind_ERROR_KIND_SESSION_EXPIRED, "the lease or its node was lost")
	ErrClosed         = errors.New("quorate: closed")
)

// ErrOldMember means that a member lacks the protocol that this library needs.
var ErrOldMember = New(pb.ErrorKind_ERROR_KIND_UNIMPLEMENTED,
	"the member is older than release 0.9.0: upgrade all members, and run `quorate cluster upgrade`")

// Error is a rejected or failed request.
type Error struct {
	// Kind classifies the error.
	Kind pb.ErrorKind
	// Message describes the error for people.
	Message string
	// Detail is the member's response, or nil if there was none. It names the failed operation of a transaction.
	Detail *pb.ErrorDetail
}

func (e *Error) Error() string { return "quorate: " + e.Message }

// Is reports whether target is an Error of the same kind.
func (e *Error) Is(target error) bool {
	other, ok := target.(*Error)
	return ok && other.Kind == e.Kind
}

func New(kind pb.ErrorKind, message string) error {
	return &Error{Kind: kind, Message: message}
}

func BadArguments(format string, args ...any) error {
	return New(pb.ErrorKind_ERROR_KIND_BAD_ARGUMENTS, fmt.Sprintf(format, args...))
}

// FromDetail converts an error on a session's stream.
func FromDetail(detail *pb.ErrorDetail) *Error {
	name := strings.TrimPrefix(detail.GetKind().String(), "ERROR_KIND_")
	if detail.GetKind() == pb.ErrorKind_ERROR_KIND_NO_AUTH {
		name = "permission denied"
	}
	message := strings.ToLower(strings.ReplaceAll(name, "_", " ")) + ": " + detail.GetDetail()
	return &Error{Kind: detail.GetKind(), Message: message, Detail: detail}
}

// From converts the error of a gRPC call, unless that is already done.
func From(err error) *Error {
	if failure, ok := errors.AsType[*Error](err); ok {
		return failure
	}
	failed := status.Convert(err)
	message := fmt.Sprintf("%s: %s", failed.Code(), failed.Message())
	for _, detail := range failed.Details() {
		if detail, ok := detail.(*pb.ErrorDetail); ok {
			return &Error{Kind: detail.Kind, Message: message, Detail: detail}
		}
	}
	return &Error{Kind: transportKind(failed), Message: message}
}

// transportKind classifies a status that comes from gRPC itself or from a proxy. gRPC reports some causes only as text,
// and this is the only function that reads any.
func transportKind(failed *status.Status) pb.ErrorKind {
	code := failed.Code()
	says := func(text string) bool { return strings.Contains(failed.Message(), text) }
	switch {
	case code == codes.Unauthenticated, says("handshake failed: tls:"), says("server preface: remote error: tls:"):
		return pb.ErrorKind_ERROR_KIND_AUTH_FAILED
	case code == codes.PermissionDenied:
		return pb.ErrorKind_ERROR_KIND_NO_AUTH
	case code == codes.InvalidArgument, says("error while marshaling"):
		return pb.ErrorKind_ERROR_KIND_BAD_ARGUMENTS
	case code == codes.OutOfRange, says("larger than max"):
		return pb.ErrorKind_ERROR_KIND_TOO_LARGE
	case code == codes.Unimplemented:
		return pb.ErrorKind_ERROR_KIND_UNIMPLEMENTED
	default:
		return pb.ErrorKind_ERROR_KIND_UNAVAILABLE
	}
}

// After adds a fault, which may be nil, to the reason why a wait has ended.
func After(cause, fault error) error {
	if fault == nil {
		return cause
	}
	return fmt.Errorf("%w, after %w", cause, fault)
}
