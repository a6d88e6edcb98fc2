//! This member's in-memory copy of the replicated state, its watches, and the message queues of its sessions.
//!
//! Consensus applies committed entries to [`local_state`]. Responses and events leave through [`sessions`].

pub mod client_memory;
pub mod local_state;
pub mod sessions;
