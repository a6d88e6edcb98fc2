package quorate

import (
	"errors"

	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
)

// These errors match each [Error] of their kind with [errors.Is].
var (
	ErrNoNode           = failure.New(pb.ErrorKind_ERROR_KIND_NO_NODE, "the node does not exist")
	ErrNodeExists       = failure.New(pb.ErrorKind_ERROR_KIND_NODE_EXISTS, "the node exists")
	ErrBadVersion       = failure.New(pb.ErrorKind_ERROR_KIND_BAD_VERSION, "the node has another version")
	ErrNotEmpty         = failure.New(pb.ErrorKind_ERROR_KIND_NOT_EMPTY, "the node has children")
	ErrGuardFailed      = failure.New(pb.ErrorKind_ERROR_KIND_GUARD_FAILED, "a guard does not hold")
	ErrBadArguments     = failure.New(pb.ErrorKind_ERROR_KIND_BAD_ARGUMENTS, "an argument is invalid")
	ErrTooLarge         = failure.New(pb.ErrorKind_ERROR_KIND_TOO_LARGE, "the request is too large")
	ErrAuthFailed       = failure.ErrAuthFailed
	ErrPermissionDenied = failure.New(pb.ErrorKind_ERROR_KIND_NO_AUTH, "permission denied")
	ErrQuotaExceeded    = failure.New(pb.ErrorKind_ERROR_KIND_QUOTA_EXCEEDED, "a quota is used up")
	ErrWatchGap         = failure.New(pb.ErrorKind_ERROR_KIND_WATCH_GAP, "the changes are no longer retained")
	ErrUnavailable      = failure.ErrUnavailable
	ErrOutcomeUnknown   = failure.ErrOutcomeUnknown
	ErrLost             = failure.ErrLost
)

// These errors come from the library itself.
var (
	ErrClosed  = failure.ErrClosed
	ErrLocked  = errors.New("quorate: the lock has another holder")
	ErrEmpty   = errors.New("quorate: the queue has no free item")
	ErrRemoved = errors.New("quorate: the instance was deregistered or replaced")
	ErrNoOwner = errors.New("quorate: the key has no owner")
)

// Error is a rejected or failed request. Its Is method reports whether another Error has the same Kind.
//
//	Kind    quoratepb.ErrorKind    // classifies the error
//	Message string                 // describes the error for people
//	Detail  *quoratepb.ErrorDetail // the member's response, or nil; names the failed operation of a transaction
type Error = failure.Error
