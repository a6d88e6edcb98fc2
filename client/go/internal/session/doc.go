// Package session keeps a client's session, by the rules in docs/reference/session-protocol.md.
//
// The [Machine] has all of the protocol's state, and performs no I/O. The [Driver] guards it with one mutex, and
// connects it to one stream after another. Its goroutines run no code of the application and never wait for any: they
// close channels, end contexts, and fill each [Watch]'s buffer.
//
// A lock, an ephemeral node or a registration is a [Claim], which the member maintains. It may be relied on during a
// [Validity], which each acknowledged heartbeat extends. In an outage, the period lapses shortly before the cluster can
// expire the session, and the contexts of all that was held end with it.
package session
