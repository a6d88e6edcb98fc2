//! Configuration errors.

use std::path::PathBuf;

/// An invalid or unreadable configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration file cannot be read.
    #[error("{path}: {source}")]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The configuration file has a syntax error or an unknown key.
    #[error("{path}: {reason}")]
    Malformed {
        /// The path of the file.
        path: PathBuf,
        /// The location and cause of the error.
        reason: String,
    },
    /// The problems that `quorated check` has found, each with its source.
    #[error("the configuration is invalid:\n  {}", .0.join("\n  "))]
    Check(Vec<String>),
    /// A key has an invalid value.
    #[error("{key}: {reason}")]
    Invalid {
        /// The name of the key.
        key: &'static str,
        /// Why the value is invalid, and how to fix it.
        reason: String,
    },
}

pub fn invalid(key: &'static str, reason: impl Into<String>) -> ConfigError {
    ConfigError::Invalid { key, reason: reason.into() }
}
