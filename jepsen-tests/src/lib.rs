//! Jepsen-style tests of Quorate. A test runs clients against a cluster while it injects faults, records
//! their operations in a history, checks the history and writes a report.
//!
//! - [`cluster`] runs real `quorated` processes that can be killed, paused, wiped and restarted.
//! - [`workloads`] defines what the clients do, and [`nemesis`] injects the faults. Both have one kind per
//!   file.
//! - [`history`] records every client request and response as JSON lines. [`observation`] defines the entries
//!   that monitoring clients add to it.
//! - [`checkers`] verifies a history, with one property per file.
//! - [`run`] runs one workload under faults and checks it, and [`report`] renders the result as HTML.
//! - [`series`] runs many tests in a batch, and [`edn`] exports histories for external checkers.
//! - [`scenarios`] holds scripted tests on real processes, one per file.
//! - [`differential`] sends the same requests to a real ZooKeeper and to Quorate.
//! - [`zookeeper`] has a ZooKeeper client, and starts real ZooKeeper ensembles to verify that the checkers
//!   detect known anomalies.
//! - [`simulation`] runs the server's code in one thread on simulated time, reproducibly from a seed.
//!
//! Except for the simulation, tests use the server only from outside, as its users do.

pub mod checkers;
pub mod cluster;
pub mod differential;
pub mod edn;
pub mod history;
pub mod nemesis;
pub mod observation;
mod parallel;
pub mod report;
pub mod run;
pub mod scenarios;
pub mod series;
pub mod simulation;
pub mod workloads;
pub mod zookeeper;

/// Runs a future to completion in a `LocalSet` on a new runtime. The future and its local tasks run on the
/// calling thread, so they can share state that is not thread-safe. The client library's background tasks run
/// on a worker thread, so session heartbeats continue while the future blocks on a child process.
///
/// # Errors
/// Returns the future's error, or an I/O error if the runtime cannot be created.
pub fn run_local<T, E: From<std::io::Error>>(future: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, future)
}

/// Parses a duration such as `90s`, `1500ms`, `5m` or `1h`.
///
/// # Errors
/// Fails if the text is not an integer followed by one of these units.
pub fn parse_duration(text: &str) -> Result<std::time::Duration, String> {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err(format!("invalid duration {text:?}: expected a value such as 500ms, 60s, 5m or 1h")),
    };
    let count: u64 = digits
        .parse()
        .map_err(|_| format!("invalid duration {text:?}: expected an integer and a unit, such as 60s"))?;
    Ok(std::time::Duration::from_millis(count * unit))
}
