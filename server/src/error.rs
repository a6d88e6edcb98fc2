//! The errors that end `quorated`.

use std::path::PathBuf;

use quorate_consensus::bootstrap;
use quorate_consensus::startup::StorageError;
use quorate_transport::security::development::DevelopmentError;
use quorate_transport::security::files::TlsError;

use crate::config::ConfigError;

/// Why a member does not start, or stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The configuration cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An address cannot be listened on.
    #[error("{key} = {address:?}: {source}")]
    Listen {
        /// The configuration's key.
        key: &'static str,
        /// The address.
        address: String,
        /// Why.
        source: std::io::Error,
    },
    /// A certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The member may not take part.
    #[error(transparent)]
    Founding(#[from] bootstrap::FoundingError),
    /// Raft stopped: a disk failed, or the log contradicts itself.
    #[error("the member has stopped: {0}")]
    Stopped(String),
    /// The async runtime cannot be made.
    #[error("runtime: {0}")]
    Runtime(std::io::Error),
    /// The temporary directory of `dev` cannot be made.
    #[error("temporary directory: {0}; name one with --data-dir")]
    Scratch(std::io::Error),
    /// The audit log cannot be opened.
    #[error("audit_log = {path:?}: {source}")]
    Audit {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// Traces cannot be sent.
    #[error("otlp_endpoint: {0}")]
    Traces(String),
    /// `dev --tls` has no certificates.
    #[error(transparent)]
    Development(#[from] DevelopmentError),
    /// Not enough ports above the base.
    #[error("--port {base}: the members' ports would pass 65535; choose a lower one")]
    DevPorts {
        /// The base.
        base: u16,
    },
}
