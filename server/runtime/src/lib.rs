//! Facilities that all server crates share: clock and randomness, threads and owned tasks, logs, metrics and traces.

pub mod backoff;
pub mod environment;
pub mod handoff;
mod log_escape;
pub mod log_queue;
pub mod log_throttle;
pub mod logging;
pub mod memory;
pub mod metrics;
pub mod opaque;
pub mod open_files;
pub mod pool;
pub mod rate_limit;
pub mod scheduler;
pub mod tasks;
pub mod threads;
pub mod ticker;
pub mod traces;
pub mod weak_table;
