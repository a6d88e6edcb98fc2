//! Scripted scenarios on real processes. Each has its own file.
//!
//! - [`failover`]: the leader is killed repeatedly under a constant write load;
//! - [`session_move`]: a session survives the crash of its member;
//! - [`lost_disk`]: a member with an empty disk must not rejoin under its old id;
//! - [`crash_recovery`]: a member is killed at random moments while it writes;
//! - [`lagging_member`]: a member installs a snapshot while its clients have requests pending;
//! - [`overload`]: a write load far above capacity causes no election or disconnect;
//! - [`lifecycle`]: bootstrap, failover and a new observer on a given network and disk;
//! - [`steady`]: a light load with idle periods causes no election, disconnect or alert;
//! - [`bad_input`]: no client input crashes a member;
//! - [`many_services`]: thousands of instances and subscribers survive a rolling restart;
//! - [`rolling_upgrade`]: upgrade from the last release, roll back, upgrade again and raise the cluster
//!   version;
//! - [`linked`]: three distant linked clusters under partitions;
//! - [`encryption`]: switch from plaintext to TLS and back;
//! - [`mixed_snapshots`]: a lagging member installs a snapshot from a leader of another release.
//!
//! The tests run short versions, and `jepsen-tests scenario NAME --times N` runs the long ones. Each scenario
//! returns its measurements or a [`Failure`].

pub mod bad_input;
pub mod crash_recovery;
pub mod encryption;
pub mod failover;
pub mod lagging_member;
pub mod lifecycle;
pub mod linked;
pub mod load;
pub mod lost_disk;
pub mod many_services;
pub mod mixed_leaders;
pub mod mixed_snapshots;
pub mod overload;
pub mod rolling_upgrade;
pub mod session_move;
mod stability;
pub mod steady;

use std::time::Duration;

use crate::checkers::Verdict;
use crate::cluster::{Cluster, ClusterError};
use crate::history::HistoryError;

/// The timeout for any single step of a scenario.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why a scenario failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The cluster fixture failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A client call failed unexpectedly.
    #[error("client: {0}")]
    Client(#[from] quorate::Error),
    /// An I/O error, for example while creating the async runtime.
    #[error("runtime: {0}")]
    Runtime(#[from] std::io::Error),
    /// The history could not be written.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// A checker rejected the history.
    #[error("{checker}: {verdict:?}")]
    Rejected {
        /// The name of the checker.
        checker: &'static str,
        /// The checker's verdict.
        verdict: Verdict,
    },
    /// An assertion of the scenario failed.
    #[error("{0}")]
    Broken(String),
}

/// The measurements of a scenario, as human-readable lines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Measured(pub Vec<String>);

impl Measured {
    fn note(&mut self, line: impl Into<String>) {
        self.0.push(line.into());
    }
}

impl std::fmt::Display for Measured {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|line| writeln!(f, "  {line}"))
    }
}

/// Fails the scenario with the message from `what` unless `holds` is true.
pub(crate) fn ensure(holds: bool, what: impl FnOnce() -> String) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(Failure::Broken(what())) }
}

/// Awaits `future`, and fails the scenario if that takes longer than [`STEP_TIMEOUT`].
pub(crate) async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> Result<T, Failure> {
    tokio::time::timeout(STEP_TIMEOUT, future)
        .await
        .map_err(|_| Failure::Broken(format!("timed out after {STEP_TIMEOUT:?} waiting for {what}")))
}

/// Runs the CLI once, and fails the scenario unless it succeeds.
async fn run_command(cluster: &Cluster, arguments: &[&str]) -> Result<(), Failure> {
    let output = cluster.quorate(arguments).await?;
    ensure(output.status.success(), || {
        let text = [output.stdout, output.stderr].concat();
        format!("quorate {}: {}", arguments.join(" "), String::from_utf8_lossy(&text))
    })
}

/// Formats the median and the maximum of `times`.
pub(crate) fn median_and_worst(times: &[Duration]) -> String {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    match (sorted.get(sorted.len() / 2), sorted.last()) {
        (Some(median), Some(worst)) => {
            format!(
                "median {} ms, worst {} ms ({} samples)",
                median.as_millis(),
                worst.as_millis(),
                sorted.len()
            )
        }
        _ => "nothing measured".into(),
    }
}
