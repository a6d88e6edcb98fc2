//! Turns a caller's credentials into identities.
//!
//! The `digest` scheme takes `user:password`. A caller whose digest equals the configured super digest is the
//! superuser. The `ip` scheme takes no credential: each frontend supplies its client's address.

use std::net::IpAddr;

use quorate_core::acl::{self, ID_BYTES_MAX, Identity};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::roles;

use quorate_transport::security::socket::Caller;

/// The digest of a credential. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretDigest(pub String);

impl std::fmt::Debug for SecretDigest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretDigest(…)")
    }
}

/// Maximum number of identities per caller. It is limited because each write stores all of the caller's
/// identities in the log.
const IDENTITIES_MAX: usize = 64;
/// Maximum size of a credential, in bytes.
const CREDENTIAL_BYTES_MAX: usize = 64 << 10;
/// Errors truncate the name of an unknown scheme to this many characters.
const SCHEME_CHARS_SHOWN: usize = 32;

/// Turns credentials into identities.
#[derive(Clone, Debug, Default)]
pub struct Authenticator {
    super_digest: Option<SecretDigest>,
    supers: Vec<Identity>,
}

impl Authenticator {
    /// Creates an authenticator. `super_digest` and each identity in `supers` grant superuser rights.
    pub fn new(super_digest: Option<SecretDigest>, supers: Vec<Identity>) -> Authenticator {
        Authenticator { super_digest, supers }
    }

    /// Returns the identities that a connection has without credentials: its IP address and the names in its
    /// client certificate.
    pub fn connection_identities(&self, caller: &Caller) -> Vec<Identity> {
        let mut identities = ip_identity(caller.address.map(|address| address.ip()));
        identities.extend_from_slice(&caller.authenticated);
        if self.supers.iter().any(|named| roles::is(named, &identities)) {
            identities.push(Identity::superuser());
        }
        identities
    }

    /// Authenticates a credential and returns the resulting identities.
    ///
    /// # Errors
    /// `AuthFailed` for an unknown scheme, or a credential that is malformed or too long.
    pub fn authenticate(&self, scheme: &str, credential: &[u8]) -> Result<Vec<Identity>, Error> {
        let failed = |detail: String| Err(Error::new(ErrorKind::AuthFailed, detail));
        if scheme != "digest" {
            let scheme: String = scheme.chars().take(SCHEME_CHARS_SHOWN).collect();
            return failed(format!("unsupported scheme {scheme:?}: use \"digest\""));
        }
        if credential.len() > CREDENTIAL_BYTES_MAX {
            return failed(format!(
                "the credential has {} bytes, but at most {CREDENTIAL_BYTES_MAX} are allowed",
                credential.len()
            ));
        }
        let Some(id) = acl::digest_id(credential) else {
            return failed("credential: must be user:password in UTF-8".into());
        };
        if id.len() > ID_BYTES_MAX {
            return failed(format!(
                "the authenticated identity has {} bytes, but at most {ID_BYTES_MAX} are allowed",
                id.len()
            ));
        }
        let mut identities = Vec::new();
        if self.super_digest.as_ref().is_some_and(|digest| digest.0 == id) {
            identities.push(Identity::superuser());
        }
        identities.push(Identity { scheme: "digest".into(), id });
        Ok(identities)
    }
}

/// Adds newly authenticated identities to the caller's `known` identities, skipping duplicates.
///
/// # Errors
/// `TooLarge` if the total would exceed the limit. In that case `known` is unchanged.
pub fn merge_identities(known: &mut Vec<Identity>, authenticated: &[Identity]) -> Result<(), Error> {
    let added: Vec<_> = authenticated.iter().filter(|identity| !known.contains(identity)).cloned().collect();
    check_count("identities", known.len() + added.len())?;
    known.extend(added);
    Ok(())
}

/// Rejects a number of credentials or identities that exceeds the per-caller limit.
pub fn check_count(item_kind: &str, count: usize) -> Result<(), Error> {
    if count > IDENTITIES_MAX {
        let detail =
            format!("too many {item_kind} of a caller: {count}, at most {IDENTITIES_MAX} are allowed");
        return Err(Error::new(ErrorKind::TooLarge, detail));
    }
    Ok(())
}

/// Returns the `ip` identity for a client address, or nothing if the address is unknown.
pub fn ip_identity(address: Option<IpAddr>) -> Vec<Identity> {
    let Some(address) = address else { return Vec::new() };
    vec![Identity { scheme: "ip".into(), id: address.to_canonical().to_string() }]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn auth_error(scheme: &str, credential: &str) -> Error {
        let authenticated = Authenticator::default().authenticate(scheme, credential.as_bytes());
        authenticated.expect_err("authentication must fail")
    }

    #[test]
    fn an_authenticated_identity_fits_in_an_acl() {
        let user = |bytes| "u".repeat(bytes);
        // The identity's id is the user name, a colon and a 28-character digest.
        let longest = user(ID_BYTES_MAX - 29);
        let authenticated =
            Authenticator::default().authenticate("digest", longest.as_bytes()).expect("authenticated");
        assert_eq!(authenticated[0].id.len(), ID_BYTES_MAX);
        for credential in [user(ID_BYTES_MAX - 28), user(1 << 20), format!("u:{}", user(1 << 20))] {
            let error = auth_error("digest", &credential);
            assert_eq!(error.kind, ErrorKind::AuthFailed);
            assert!(error.detail.contains("at most"), "{error}");
        }
        assert!(auth_error(&user(1 << 20), "u:p").detail.len() < 100, "the error must truncate the scheme");
    }

    #[test]
    fn identities_are_deduplicated_and_limited() {
        let identity = |index: usize| Identity { scheme: "digest".into(), id: index.to_string() };
        let mut known = Vec::new();
        for index in (0..IDENTITIES_MAX).chain(0..IDENTITIES_MAX) {
            merge_identities(&mut known, &[identity(index)]).expect("within the limit");
        }
        let error =
            merge_identities(&mut known, &[identity(0), identity(IDENTITIES_MAX)]).expect_err("one too many");
        assert_eq!((error.kind, known.len()), (ErrorKind::TooLarge, IDENTITIES_MAX));
        assert!(error.detail.contains("at most 64"), "{error}");
    }
}
