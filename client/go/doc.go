// Package quorate is the Go client of the Quorate coordination service.
//
// A [Client] reads, writes and watches nodes, holds locks, registers instances, and balances gRPC calls over the
// instances of a service. All types are safe for concurrent use.
//
// # Failures
//
// The client talks to one member at a time, and moves to the next when that member fails. A call is retried until its
// context ends, and a retried write takes effect once. Compare errors with [errors.Is].
//
// # Leases
//
// The client renews what it holds in the background: one session for its locks and ephemeral nodes, and a lease for
// each [Registration]. The context that is passed to obtain such a handle limits only that call. The handle's own
// Context ends when the handle is lost or closed. A process can pause after any check, so protect writes with
// [Lock.Guard] or [Shard.Guard].
package quorate
