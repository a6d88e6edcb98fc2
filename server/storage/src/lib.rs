//! Everything that a member keeps on disk. docs/internals/formats.md describes the files.
//!
//! - [`log_store`]: the Raft log, in segments;
//! - [`checkpoint`]: the state as of one log index, in sled;
//! - [`snapshot_store`]: a checkpoint as a single file that can be sent to a peer;
//! - [`data_dir`], [`bootstrap_file`], [`boot_counter_file`]: the data directory's lock and identity;
//! - [`owner_file`]: which member and generation the log and the checkpoint belong to;
//! - [`scratch`]: temporary directories;
//! - [`record_scan`]: the damaged parts of a run or a snapshot file;
//! - [`damaged_files`]: what a repair has set aside;
//! - [`files`]: the file system interface, which the simulator replaces;
//! - [`types`], [`raft_runtime`]: Quorate's openraft type configuration.

pub mod boot_counter_file;
pub mod bootstrap_file;
pub mod checkpoint;
pub mod damaged_files;
pub mod data_dir;
pub mod files;
pub mod log_store;
pub mod owner_file;
mod privacy;
pub mod raft_runtime;
pub mod record_scan;
pub mod scratch;
pub mod snapshot_store;
pub mod types;
