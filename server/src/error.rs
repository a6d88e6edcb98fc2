//! The fatal errors of `quorated`.

use std::path::PathBuf;

use quorate_config::ConfigError;
use quorate_consensus::bootstrap;
use quorate_consensus::startup::StorageError;
use quorate_in_place::SetupError;
use quorate_transport::security::development::DevelopmentError;
use quorate_transport::security::files::TlsError;

/// The reason that a member failed to start, or stopped unexpectedly.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A listen address cannot be bound.
    #[error("cannot listen on {key} = {address:?}: {source}")]
    Listen {
        /// The configuration key that sets the address.
        key: &'static str,
        /// The address that could not be bound.
        address: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The TLS certificate, key or CA file is unreadable or invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The data directory cannot be opened.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The member cannot bootstrap or join the cluster.
    #[error(transparent)]
    Bootstrap(#[from] bootstrap::BootstrapError),
    /// Raft stopped because of a disk failure or an inconsistent log.
    #[error("the member has stopped: {0}")]
    Stopped(String),
    /// The member has stopped for a reason that its next start resolves.
    #[error("the member must restart {0}")]
    NeedsRestart(&'static str),
    /// The member takes its id from the cluster, which has removed it. It restarts as an empty member.
    #[error("this member is no longer in its cluster")]
    Removed,
    /// The file that records an unfinished bootstrap cannot be written or removed.
    #[error("cannot record the progress of the bootstrap in data_dir: {0}")]
    InitialAccess(std::io::Error),
    /// The async runtime, a thread or a socket handle cannot be created.
    #[error("cannot set up the async runtime: {0}")]
    Runtime(std::io::Error),
    /// The temporary data directory for `quorated dev` cannot be created.
    #[error("cannot create a temporary directory: {0}; specify a directory with --data-dir")]
    TempDirectory(std::io::Error),
    /// Standard output is closed or full.
    #[error("the command has finished, but cannot print its result: {0}")]
    Output(std::io::Error),
    /// The audit log cannot be opened.
    #[error("cannot open audit_log = {path:?}: {source}")]
    Audit {
        /// The path of the audit log.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// ZooKeeper's files cannot be imported, or contradict this member's.
    #[error("{}{}", .0, .0.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default())]
    Migration(#[from] quorate_migrate::Error),
    /// The trace exporter cannot be started.
    #[error("cannot export traces to otlp_endpoint: {0}")]
    Traces(String),
    /// `quorated dev --tls` cannot create its certificates.
    #[error(transparent)]
    Development(#[from] DevelopmentError),
    /// The ports derived from the base port would exceed 65535.
    #[error("--port {base}: the members' ports would exceed 65535; choose a lower port")]
    DevPorts {
        /// The base port.
        base: u16,
    },
}

impl From<SetupError> for ServerError {
    fn from(error: SetupError) -> ServerError {
        match error {
            SetupError::Config(error) => error.into(),
            SetupError::Tls(error) => error.into(),
            SetupError::Migration(error) => error.into(),
        }
    }
}
