//! The settings of the ZooKeeper frontend.

use std::path::PathBuf;

use super::sasl::Mechanisms;

/// ZooKeeper's default for `jute.maxbuffer`.
pub const FRAME_BYTES_DEFAULT: usize = 0xf_ffff;

/// How a member serves ZooKeeper clients.
#[derive(Clone, Debug)]
pub struct ZooKeeperSettings {
    /// The maximum size of a request, in bytes. A larger one closes the connection.
    pub frame_bytes: usize,
    /// The enabled four-letter commands, or `None` for all.
    pub commands: Option<Vec<String>>,
    /// The SASL mechanisms that clients can authenticate with.
    pub sasl: Mechanisms,
    /// Authentication schemes, such as `sasl`. A client must authenticate with at least one of them. If the
    /// list is empty, clients need not authenticate.
    pub required_schemes: Vec<String>,
    /// The plaintext port, which `conf` reports.
    pub client_port: Option<u16>,
    /// The TLS port, which `conf` reports.
    pub secure_client_port: Option<u16>,
    /// The member's data directory, which `conf` and `dirs` report.
    pub data_dir: PathBuf,
}
