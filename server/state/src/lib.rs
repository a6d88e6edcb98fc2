//! This member's in-memory copy of the replicated state, with the watches and session queues that apply feeds.
//!
//! Consensus applies committed entries to [`local_state`]. Responses and events leave through [`sessions`].

pub mod local_state;
pub mod sessions;
