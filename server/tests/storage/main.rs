//! Tests of the log, checkpoints and snapshots under disk faults and process kills, and of compatibility with
//! data written by released builds.
//!
//! The tests share one binary, because each additional binary would link the server's generic code again.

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
mod tree;
