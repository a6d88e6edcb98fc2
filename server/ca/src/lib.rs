//! Issues and verifies certificates, without any network access. Members and `quorate tls` share this code, so
//! `quorate tls check` reaches the same verdict as a member.
//!
//! - [`CertificateAuthority`]: a small CA for teams without one;
//! - [`files`]: reads the TLS files; `bundle` and [`key_store`] split them into certificates, keys and lists;
//! - [`certificate`] and [`names`]: what a certificate states; [`identity`]: how operators may spell it;
//! - [`key_pair`]: a certificate chain with its private key;
//! - [`trust`]: which CAs count for clients, members and linked clusters; `authorities` verifies a chain, with
//!   [`version_1`] for old clients; [`revocation`]: revoked certificates; [`rejection`]: the reasons;
//! - [`member_names`]: whether a certificate belongs to a member of this cluster.
//!
//! webpki builds certificate paths, x509-parser parses, and ring verifies signatures.

mod authorities;
mod bundle;
pub mod certificate;
mod der;
pub mod files;
pub mod identity;
mod issue;
pub mod key_pair;
pub mod key_store;
pub mod member_names;
pub mod names;
pub mod rejection;
pub mod revocation;
pub mod trust;
mod uri_constraints;
pub mod version_1;

pub use issue::{CaError, CertificateAuthority, Owner, Pair};
pub use rustls::pki_types::UnixTime;

/// Returns the cryptography that members use for TLS.
#[allow(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but its alternative needs a far longer build"
)]
pub fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
