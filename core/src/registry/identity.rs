//! The identity of a service: the names that its instances must prove with their certificates.
//!
//! Like [routes](super::routes), it is stored in a child of the policy's znode, which older SDKs ignore.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::names::{ADDRESS_BYTES_MAX, bad, check_count, check_label, check_text};
use super::routes::PolicyChild;
use super::{Instance, ServiceName};
use crate::codec::attributes::to_json;
use crate::error::Error;
use crate::tree::path::excerpt;

/// The maximum number of names of an identity.
pub const NAMES_MAX: usize = 16;
/// The maximum length of a SPIFFE id in bytes, as the SPIFFE standard sets it.
const SPIFFE_ID_BYTES_MAX: usize = 2048;
const SPIFFE_SCHEME: &str = "spiffe://";
const FIELD: &str = "policy.identity";

/// The names of which an instance's certificate must contain one. Callers of a service with an identity use TLS
/// for every instance, whatever protocol it has registered.
///
/// ```
/// use quorate_core::registry::ServiceIdentity;
///
/// let identity = ServiceIdentity::new(["spiffe://example.org/payments", "payments.shop"])?;
/// assert!(identity.names()[0].is_spiffe_id());
/// # Ok::<(), quorate_core::error::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceIdentity {
    names: Vec<PeerName>,
}

/// A valid SPIFFE id or DNS name, in the form in which all clients compare it with a certificate's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerName(String);

#[derive(Serialize, Deserialize)]
struct Stored {
    names: Vec<String>,
}

impl ServiceIdentity {
    /// Creates an identity from SPIFFE ids and DNS names.
    ///
    /// # Errors
    /// `BadArguments` or `TooLarge` if there is no name, there are more than [`NAMES_MAX`], or one is invalid.
    pub fn new(names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<ServiceIdentity, Error> {
        let names = names.into_iter().map(|name| PeerName::parse(name.as_ref()));
        let names = names.collect::<Result<Vec<_>, _>>()?;
        check_count(FIELD, names.len(), NAMES_MAX)?;
        if names.is_empty() { Err(bad(FIELD, "has no name")) } else { Ok(ServiceIdentity { names }) }
    }

    /// Returns the identity that has only the service's host name, `SERVICE.NAMESPACE`.
    pub fn of_host(service: &ServiceName) -> ServiceIdentity {
        ServiceIdentity { names: vec![PeerName(service.host())] }
    }

    /// Returns the names. They are empty only if the stored identity is damaged, and then no instance may be called.
    pub fn names(&self) -> &[PeerName] {
        &self.names
    }

    /// Returns the name to send with SNI.
    pub fn server_name(&self, service: &ServiceName) -> String {
        self.names.first().map_or_else(|| service.host(), |name| name.server_name(service))
    }

    /// Reads a znode's data. Invalid data gives an identity that nothing matches, so that damage cannot turn TLS off.
    pub(super) fn decode(bytes: &[u8]) -> ServiceIdentity {
        let stored = serde_json::from_slice::<Stored>(bytes).ok();
        let identity = stored.and_then(|stored| ServiceIdentity::new(stored.names).ok());
        identity.unwrap_or(ServiceIdentity { names: Vec::new() })
    }
}

impl PeerName {
    /// Parses a SPIFFE id, or a DNS name in any letter case.
    ///
    /// # Errors
    /// `BadArguments` or `TooLarge`. Wildcards and IP addresses are rejected, because clients treat them differently.
    pub fn parse(text: &str) -> Result<PeerName, Error> {
        let invalid = |problem: &str| Err(bad(FIELD, &format!("{:?} {problem}", excerpt(text))));
        if let Some(rest) = text.strip_prefix(SPIFFE_SCHEME) {
            check_text(FIELD, text, SPIFFE_ID_BYTES_MAX)?;
            let is_segment = |segment: &str| {
                !matches!(segment, "" | "." | "..")
                    && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
            };
            return match rest.split_once('/') {
                Some((domain, _)) if domain != domain.to_ascii_lowercase() => {
                    invalid("must have a lowercase trust domain")
                }
                Some(_) if rest.split('/').all(is_segment) => Ok(PeerName(text.into())),
                _ => invalid("must be spiffe://DOMAIN/PATH, with only letters, digits, '-', '.' and '_'"),
            };
        }
        check_text(FIELD, text, ADDRESS_BYTES_MAX)?;
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_numeric =
            name.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
        match !is_numeric && name.split('.').all(|label| check_label(FIELD, label).is_ok()) {
            true => Ok(PeerName(name)),
            false => {
                invalid("is neither a SPIFFE id nor a DNS name; wildcards and IP addresses are not allowed")
            }
        }
    }

    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the name is a SPIFFE id. Otherwise it is a DNS name.
    pub fn is_spiffe_id(&self) -> bool {
        self.0.starts_with(SPIFFE_SCHEME)
    }

    /// Returns the name to send with SNI to an instance that has this name. A SPIFFE id cannot be sent.
    pub fn server_name(&self, service: &ServiceName) -> String {
        if self.is_spiffe_id() { service.host() } else { self.0.clone() }
    }
}

impl ServiceName {
    /// Returns the service's name as a host name: `SERVICE.NAMESPACE`.
    pub fn host(&self) -> String {
        format!("{}.{}", self.service(), self.namespace())
    }
}

impl Instance {
    /// Returns whether the instance has registered a protocol that uses TLS, such as `https` or `grpcs`.
    pub fn uses_tls(&self) -> bool {
        matches!(self.protocol.as_str(), "https" | "wss" | "grpcs" | "h2" | "tls")
    }
}

/// Returns the child of the policy's znode that stores `identity`.
pub fn child(service: &ServiceName, identity: Option<&ServiceIdentity>) -> PolicyChild {
    let encode = |identity: &ServiceIdentity| {
        Bytes::from(to_json(&Stored { names: identity.names.iter().map(|name| name.0.clone()).collect() }))
    };
    (service.identity_path(), identity.map(encode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_all_clients_match_alike_are_accepted() {
        let identity = ServiceIdentity::new(["spiffe://example.org/ns/Shop", "Pay.Shop."]).expect("valid");
        let names: Vec<&str> = identity.names().iter().map(PeerName::as_str).collect();
        assert_eq!(names, ["spiffe://example.org/ns/Shop", "pay.shop"]);
        let spiffe = [
            "spiffe://a",
            "spiffe://a/",
            "spiffe://A/b",
            "spiffe://a/*",
            "spiffe://a/../b",
            "spiffe://a:1/b",
        ];
        for name in spiffe.into_iter().chain(["", "*.shop", "10.0.0.1", "::1", "a..b", "https://a/b", "a b"])
        {
            assert!(PeerName::parse(name).expect_err(name).detail.contains(FIELD), "{name}");
        }
        assert!(ServiceIdentity::new([""; 0]).is_err() && ServiceIdentity::new(["a"; 17]).is_err());
    }

    #[test]
    fn a_damaged_identity_matches_nothing() {
        let identity = ServiceIdentity::new(["a.b"]).expect("valid");
        let stored = child(&"a".parse().expect("valid"), Some(&identity)).1.expect("a znode");
        assert_eq!((&stored[..], ServiceIdentity::decode(&stored)), (&br#"{"names":["a.b"]}"#[..], identity));
        for bytes in ["", "{", r#"{"names":[]}"#, r#"{"names":["a.b","*"]}"#] {
            assert_eq!(ServiceIdentity::decode(bytes.as_bytes()).names(), []);
        }
    }
}
