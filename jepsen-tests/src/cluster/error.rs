//! Errors of the test cluster.

use std::path::PathBuf;
use std::time::Duration;

/// An error of the test cluster fixture.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The binaries could be neither found nor built.
    #[error("cannot find or build the binaries: {0}")]
    Binaries(String),
    /// An upgrade test needs the binaries of an earlier release, and they were not found.
    #[error("released binaries not found ({0}); specify their directory with --released or QUORATE_RELEASED")]
    NoReleased(String),
    /// Ports could not be reserved, or a cleanup script could not be started.
    #[error("cannot set up the cluster: {0}")]
    Setup(#[from] std::io::Error),
    /// The virtual network could not be set up, or a fault needs one and this cluster has none.
    #[error("test network error: {0}")]
    Network(String),
    /// A fault needs a capability that this machine or cluster lacks.
    #[error("fault injection is unavailable: {0}")]
    Unsupported(String),
    /// A file or directory could not be created, written or removed.
    #[error("{path}: {source}")]
    Files {
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A process could not be started.
    #[error("cannot run {program}: {source}")]
    Spawn {
        /// The program that failed to start.
        program: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A signal could not be sent.
    #[error("cannot signal member {member}: {reason}")]
    Signal {
        /// The id of the target member.
        member: u64,
        /// The operating system's error message.
        reason: String,
    },
    /// The member's process has already exited.
    #[error("member {member} is not running")]
    NotRunning {
        /// The member's id.
        member: u64,
    },
    /// The member's process did not exit in time.
    #[error("member {member} is still running after {timeout:?}")]
    StillRunning {
        /// The member's id.
        member: u64,
        /// How long the harness waited.
        timeout: Duration,
    },
    /// An expected condition was not met in time.
    #[error("timed out after {timeout:?} waiting for {what}; {detail}")]
    Timeout {
        /// The expected condition, as a phrase that follows "waiting for".
        what: String,
        /// How long the harness waited.
        timeout: Duration,
        /// The last observed state or error.
        detail: String,
    },
}
