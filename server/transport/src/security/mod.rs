//! TLS and certificate-based authentication.
//!
//! [`quorate_ca`] reads the files and verifies certificates. This module applies its verdicts to connections:
//!
//! - [`certificates`]: holds and reloads the [`active_config`]; [`cipher_suites`]: the enabled suites;
//! - `verifier`: checks certificates during handshakes; `validity`: checks them while a connection is open;
//! - `own_identity`: checks this member's new certificates; [`revocation_record`]: stores the revocations;
//! - [`acceptor`]: accepts connections with or without TLS; [`socket`]: an established connection;
//! - [`dialer`]: dials other members; [`link_dialer`]: dials linked clusters;
//! - [`development`]: certificates of `quorated dev --tls`.
//!
//! The servers of the client protocols receive connections and identities from this module, and never handle
//! certificate files. Authorization is in `quorate_core`.

pub mod acceptor;
pub mod active_config;
pub mod certificates;
pub mod cipher_suites;
pub mod development;
pub mod dialer;
pub mod link_dialer;
pub mod metrics;
mod own_identity;
pub mod revocation_record;
pub mod socket;
mod validity;
mod verifier;

pub use quorate_ca::{files, identity, key_pair, key_store, member_names, names, trust};

/// Whether a port accepts TLS connections, plaintext connections, or both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Plaintext only.
    #[default]
    Off,
    /// TLS or plaintext, for use while migrating.
    Both,
    /// TLS only.
    Required,
}

/// Which clients may administer the cluster: change the membership, take backups and list sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AdminAccess {
    /// Every client.
    Anyone,
    /// Only clients with a role that permits the operation, and clients of the member's local admin socket.
    #[default]
    Roles,
}

/// Whether clients must present a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    /// Do not request a client certificate.
    None,
    /// Request a client certificate, but accept clients without one.
    Want,
    /// Require a client certificate.
    #[default]
    Need,
}
