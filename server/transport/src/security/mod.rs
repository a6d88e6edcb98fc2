//! Who gets in: certificates, and what they prove.
//!
//! - [`files`]: certificate, key and authorities as PEM files, with errors that name the file;
//! - [`certificates`]: what is in force now; the files are read again while the member runs;
//! - [`names`]: what a certificate says of its owner;
//! - [`member_names`]: whose certificate is a member's of this cluster;
//! - [`acceptor`]: lets connections in at a port, with TLS or without; [`socket`]: one that was let in;
//! - [`dialer`]: the way to other members; [`link_dialer`]: the way to linked clusters;
//! - [`development`]: certificates of `quorated dev --tls`.
//!
//! Doors get connections and identities, never a file's name. What an identity may do is the core's.

pub mod acceptor;
pub mod certificates;
pub mod development;
pub mod dialer;
pub mod files;
pub mod link_dialer;
pub mod member_names;
pub mod metrics;
pub mod names;
pub mod socket;

/// Whether a port takes connections with TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Plain text only.
    #[default]
    Off,
    /// Either: for the time of a change.
    Both,
    /// TLS only.
    Required,
}

/// Who may look after the cluster: change its members, take backups, see the sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AdminAccess {
    /// Every client.
    #[default]
    Anyone,
    /// Who has a [role](quorate_core::roles), or comes by the member's [socket](crate::admin_socket).
    Roles,
}

/// Whether clients show a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    /// They are not asked.
    None,
    /// They are asked, and let in without.
    Want,
    /// They are not let in without one.
    #[default]
    Need,
}
