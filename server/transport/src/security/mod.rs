//! TLS and certificate-based authentication.
//!
//! - [`files`]: reads the PEM files of the certificate, the key and the CAs; [`key_store`]: Java's formats;
//! - [`trust`]: the CAs of clients, members and linked clusters (other clusters that exchange data with this
//!   one); [`revocation`]: revoked certificates;
//! - [`certificates`]: holds and reloads the TLS configuration; [`cipher_suites`]: the enabled suites;
//! - `verifier`: checks certificates during handshakes; `validity`: checks them while a connection is open;
//! - [`names`]: extracts the subject and alternative names of a certificate;
//! - [`member_names`]: verifies that a certificate belongs to a member of this cluster;
//! - [`acceptor`]: accepts connections with or without TLS; [`socket`]: an established connection;
//! - [`dialer`]: dials other members; [`link_dialer`]: dials linked clusters;
//! - [`development`]: certificates of `quorated dev --tls`.
//!
//! The servers of the client protocols receive connections and identities from this module, and never handle
//! certificate files. Authorization is in `quorate_core`.

pub mod acceptor;
pub mod certificates;
pub mod cipher_suites;
pub mod development;
pub mod dialer;
pub mod files;
pub mod key_store;
pub mod link_dialer;
pub mod member_names;
pub mod metrics;
pub mod names;
pub mod revocation;
pub mod socket;
pub mod trust;
mod validity;
mod verifier;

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
    #[default]
    Anyone,
    /// Only clients with a role that permits the operation, and clients of the member's local admin socket.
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
