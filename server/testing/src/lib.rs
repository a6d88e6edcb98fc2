//! Fixtures that several test suites share.
//!
//! - [`launcher`] starts real servers, and [`zookeeper`] is a client for them.
//! - [`MemoryFiles`] replaces the file system that holds the log, the snapshots and the files that identify a
//!   member.
//! - [`MemoryCheckpoints`] replaces the sled database that holds the checkpoint of the state machine.
//!
//! Only tests depend on this crate. If it were a Cargo feature of `quorate-storage`
//! instead, `cargo build` and `cargo test` would enable different features, and the server would be compiled
//! twice.

pub mod launcher;
mod memory_checkpoints;
mod memory_files;
pub mod zookeeper;

pub use memory_checkpoints::{CheckpointCopy, MemoryCheckpoints};
pub use memory_files::{Fault, FilesCopy, MemoryFiles};
