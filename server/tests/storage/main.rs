//! What a member stores: its log, checkpoints and snapshots, on disks that fail and in processes that are killed; and the
//! bytes that released builds left.
//!
//! One program for all these tests: each further one would link the server's generic code again.

mod checkpoint;
mod churn;
mod closing;
mod full_disk;
mod kill;
mod log;
mod panics;
mod released;
mod start;
mod suite;
mod support;
mod world;
