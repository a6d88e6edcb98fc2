//! Rules that must hold at every step, whatever fails. One a file.
//!
//! - [`agreement`]: members that applied the same log have the same content (Raft's safety);
//! - [`exactly_once`]: a session's writes apply once, in order, and never under an old attachment;
//! - [`expiry`]: no session ends before the deadline that its client was promised;
//! - [`ephemerals`]: ephemeral nodes end with their session;
//! - [`freshness`]: no answer is older than what was acknowledged before;
//! - [`imports`]: an import from the linked cluster never replaces a newer one;
//! - [`session_view`]: a client's view never goes back, and events come before the replies that show them.
//!
//! [`Inspector`] sees every apply of every member, and clients report their answers. Each rule is a plain
//! type, so its tests can feed it forbidden sequences.
//!
//! No rule says that a term has one leader. openraft orders leaders by (term, member), so two members may
//! lead in one term, one after the other. [`agreement`] and the workloads' checkers cover what Raft promises
//! of leaders.

pub mod agreement;
pub mod ephemerals;
pub mod exactly_once;
pub mod expiry;
pub mod freshness;
pub mod imports;
pub mod inspector;
pub mod session_view;

pub use inspector::Inspector;
