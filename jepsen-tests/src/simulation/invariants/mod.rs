//! Invariants that must hold at every step, under any fault. Each has its own file.
//!
//! - [`agreement`]: members that applied the same log have the same state (Raft's state machine safety);
//! - [`exactly_once`]: a session's writes apply once, in order, and never under a stale epoch;
//! - [`expiry`]: no session expires before the deadline guaranteed to its client;
//! - [`ephemerals`]: ephemeral nodes are deleted when their session ends;
//! - [`freshness`]: no response is older than a previously acknowledged one;
//! - [`imports`]: an import from the linked cluster never replaces a newer one;
//! - [`session_view`]: a client's view is monotonic, and events precede the replies that reflect them.
//!
//! [`Inspector`] observes every apply on every member, and clients report their responses to it. Each
//! invariant is a plain type, so its tests can feed it invalid sequences.
//!
//! No invariant requires one leader per term. openraft orders leaders by (term, member), so two members may
//! lead in the same term, one after the other. [`agreement`] and the workload checkers cover Raft's
//! guarantees about leaders.

pub mod agreement;
pub mod ephemerals;
pub mod exactly_once;
pub mod expiry;
pub mod freshness;
pub mod imports;
pub mod inspector;
pub mod session_view;

pub use inspector::Inspector;
