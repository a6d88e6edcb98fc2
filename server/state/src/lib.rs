//! This member's in-memory copy of the replicated state, its watches, and the message queues of its sessions.
//!
//! The Raft layer applies committed log entries to the state in [`local_state`]. The resulting responses and
//! watch events are queued for clients in [`sessions`]. [`load`] counts both for operators.

pub mod client_memory;
pub mod load;
pub mod local_state;
pub mod proposal;
pub mod ring_memory;
pub mod sessions;
