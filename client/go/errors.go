package quorate

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "quorate.invalid/quorate/quoratepb"
)

// These errors match each [Error] of their kind with [errors.Is].
var (
	ErrNoNode           = kindError(pb.ErrorKind_ERROR_KIND_NO_NODE, "the node does not exist")
	ErrNodeExists       = kindError(pb.ErrorKind_ERROR_KIND_NODE_EXISTS, "the node exists")
	ErrBadVersion       = kindError(pb.ErrorKind_ERROR_KIND_BAD_VERSION, "the node has another version")
	ErrNotEmpty         = kindError(pb.ErrorKind_ERROR_KIND_NOT_EMPTY, "the node has children")
	ErrGuardFailed      = kindError(pb.ErrorKind_ERROR_KIND_GUARD_FAILED, "a guard does not hold")
	ErrBadArguments     = kindError(pb.ErrorKind_ERROR_KIND_BAD_ARGUMENTS, "an argument is invalid")
	ErrTooLarge         = kindError(pb.ErrorKind_ERROR_KIND_TOO_LARGE, "the request is too large")
	ErrAuthFailed       = kindError(pb.ErrorKind_ERROR_KIND_AUTH_FAILED, "authentication failed")
	ErrPermissionDenied = kindError(pb.ErrorKind_ERROR_KIND_NO_AUTH, "permission denied")
	ErrQuotaExceeded    = kindError(pb.ErrorKind_ERROR_KIND_QUOTA_EXCEEDED, "a quota is used up")
	ErrWatchGap         = kindError(pb.ErrorKind_ERROR_KIND_WATCH_GAP, "the changes are no longer retained")
	ErrUnavailable      = kindError(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the cluster is unavailable")
	ErrOutcomeUnknown   = kindError(pb.ErrorKind_ERROR_KIND_OUTCOME_UNKNOWN, "the write may have taken effect")
	ErrLost             = kindError(pb.ErrorKind_ERROR_KIND_SESSION_EXPIRED, "the lease or its node was lost")
)

// These errors come from the library itself.
var (
	ErrClosed  = errors.New("quorate: closed")
	ErrLocked  = errors.New("quorate: the lock has another holder")
	ErrRemoved = errors.New("quorate: the instance was deregistered or replaced")
	ErrNoOwner = errors.New("quorate: the key has no owner")
)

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

// isAmbiguous reports whether a write that failed in this way may have taken effect.
func (e *Error) isAmbiguous() bool {
	return e.Is(ErrOutcomeUnknown) || e.Is(ErrUnavailable) && e.Detail == nil
}

func (e *Error) isOverload() bool {
	return e.Kind == pb.ErrorKind_ERROR_KIND_OVERLOADED || e.Kind == pb.ErrorKind_ERROR_KIND_THROTTLED
}

func kindError(kind pb.ErrorKind, message string) error {
	return &Error{Kind: kind, Message: message}
}

func badArguments(format string, args ...any) error {
	return kindError(pb.ErrorKind_ERROR_KIND_BAD_ARGUMENTS, fmt.Sprintf(format, args...))
}

// fromDetail converts an error on a session's stream.
func fromDetail(detail *pb.ErrorDetail) *Error {
	name := strings.TrimPrefix(detail.GetKind().String(), "ERROR_KIND_")
	message := strings.ToLower(strings.ReplaceAll(name, "_", " ")) + ": " + detail.GetDetail()
	return &Error{Kind: detail.GetKind(), Message: message, Detail: detail}
}

// fromReply converts the rejection of a session's request.
func fromReply(detail *pb.ErrorDetail) *Error {
	failure := fromDetail(detail)
	// The cluster has dropped the write's response. Without the detail, the error does not invite a retry.
	if failure.Is(ErrOutcomeUnknown) {
		failure.Detail = nil
	}
	return failure
}

// fromStatus converts the error of a gRPC call, unless that is already done.
func fromStatus(err error) *Error {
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
