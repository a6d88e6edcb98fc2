//! In-memory implementations of the storage traits, with simulated crashes and injected faults.
//!
//! - [`MemoryFiles`] replaces the file system below the log, the snapshots and the identity files.
//! - [`MemoryCheckpoints`] replaces sled.
//!
//! Only tests and the simulator depend on this crate. It is not a feature of `quorate-storage`, because
//! `cargo build` and `cargo test` would then each compile the server with different features.

mod memory_checkpoints;
mod memory_files;

pub use memory_checkpoints::MemoryCheckpoints;
pub use memory_files::{Fault, MemoryFiles};
