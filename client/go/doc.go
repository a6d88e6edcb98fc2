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
// # The session
//
// The client keeps one session in the background, whose heartbeats renew all its locks, ephemeral nodes, registrations
// and shards. The context that is passed to obtain such a handle limits only that call.
//
// A handle's own Context ends when the handle is lost or closed. In an outage, a [Lock], a [SharedLock], a [Delivery],
// an [Ephemeral] and a [Shard] are lost shortly before the cluster can give them to another client, and stay lost. A
// call that waits for one, a [KeptNode] and a [Registration] continue in a new session. A process can pause after any
// check, so protect writes with [Lock.Guard] or [Shard.Guard].
//
// # Goroutines
//
// The body of a watch's loop and the job of [Client.Lead] run in the caller's goroutine. The function of each shard,
// and each call of the logger, has a goroutine of its own. So code that blocks cannot delay a heartbeat.
package quorate
