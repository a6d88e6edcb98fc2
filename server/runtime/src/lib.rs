//! Facilities that all server crates share: clock and randomness, owned tasks, logs, metrics and traces.

pub mod environment;
pub mod log_throttle;
pub mod logging;
pub mod memory;
pub mod metrics;
pub mod tasks;
pub mod ticker;
pub mod traces;
