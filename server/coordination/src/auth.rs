//! Turns a caller's credentials into identities.
//!
//! | scheme | credential | identity |
//! |---|---|---|
//! | `digest` | `name:password` | its SHA-1 digest, unverified as in ZooKeeper; the super digest is the superuser |
//! | `user` | `name:password` | `user:NAME`, if the account has that password |
//! | `token` | a bearer token | `token:NAME`, if the token is valid |
//! | `token` | a JWT | `jwt:ISSUER:SUBJECT` and its groups, if a trusted issuer has signed it |
//! | [`BASIC`] | `name:password` | as for `user` if the name is a user's, and otherwise as for `digest` |
//!
//! The `ip` scheme takes no credential: each frontend supplies its client's address.

use std::net::IpAddr;

use quorate_core::access::accounts::{CREDENTIAL, TOKEN, USER, User};
use quorate_core::access::acl::{self, ID_BYTES_MAX, Identity};
use quorate_core::access::jwt::{GROUP, Proof, is_jwt};
use quorate_core::access::roles;
use quorate_core::error::{Error, ErrorCause, ErrorKind};
use quorate_core::id::Timestamp;
use quorate_core::operations::request::Consistency;
use quorate_core::text;
use quorate_transport::security::socket::Caller;

use crate::Coordinator;
use crate::client_memory::client_of;

/// The digest of a credential. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretDigest(pub String);

impl std::fmt::Debug for SecretDigest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretDigest(…)")
    }
}

/// The scheme for credentials from HTTP Basic authentication. Such a `name:password` may be meant for either
/// an account or ZooKeeper's `digest` scheme.
pub const BASIC: &str = "basic";

/// Maximum number of identities per caller. It is limited because each write stores all of the caller's
/// identities in the log.
const IDENTITIES_MAX: usize = 64;
/// Maximum number of groups from one JWT, which leaves room for a caller's other identities.
const GROUPS_MAX: usize = 48;
/// Maximum size of a credential, in bytes.
const CREDENTIAL_BYTES_MAX: usize = 64 << 10;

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
        // Any number of certificates can have an empty subject, so it must match nothing.
        let names = caller.authenticated.iter().filter(|name| name.scheme != "x509" || !name.id.is_empty());
        identities.extend(names.cloned());
        if self.supers.iter().any(|named| roles::is(named, &identities)) {
            identities.push(Identity::superuser());
        }
        identities
    }

    /// Returns `identity`, plus the superuser identity if this member's configuration grants it superuser
    /// rights.
    pub fn with_superuser(&self, identity: Identity) -> Vec<Identity> {
        let has_digest =
            identity.scheme == "digest" && self.super_digest.as_ref().is_some_and(|own| own.0 == identity.id);
        // Only the identities of a connection are compared with `supers`.
        let is_of_connection = matches!(identity.scheme.as_str(), "ip" | "x509" | "spiffe" | "sasl");
        let mut identities = vec![identity];
        if has_digest || (is_of_connection && self.supers.iter().any(|named| roles::is(named, &identities))) {
            identities.push(Identity::superuser());
        }
        identities
    }

    /// Authenticates a credential of any scheme, and returns the resulting identities. `known` are the caller's
    /// identities so far. Failures are audited.
    ///
    /// # Errors
    /// `AuthFailed` for an invalid credential; `Throttled` or `Overloaded` after too many password attempts;
    /// `Unavailable` if the credential does not match and this member cannot catch up to see whether it was
    /// just created.
    pub async fn log_in(
        &self,
        coordinator: &Coordinator,
        known: &[Identity],
        scheme: &str,
        credential: &[u8],
    ) -> Result<Vec<Identity>, Error> {
        if scheme == TOKEN && is_jwt(credential.trim_ascii()) {
            let result = verify_jwt(coordinator, credential.trim_ascii()).await;
            return result.inspect_err(|error| audit_failure(coordinator, known, scheme, credential, error));
        }
        let attempt = async || match scheme {
            USER => verify_password(coordinator, known, credential).await,
            BASIC => self.basic(coordinator, known, credential).await,
            _ => self.verify_now(coordinator, scheme, credential),
        };
        let mut result = attempt().await;
        if matches!(scheme, USER | TOKEN | BASIC)
            && result.as_ref().is_err_and(|error| error.kind == ErrorKind::AuthFailed)
        {
            // The credential may just have been created through another member.
            result = match coordinator.reads().wait_fresh(Consistency::Linearizable).await {
                Ok(()) => attempt().await,
                Err(error) => Err(error),
            };
        }
        result.inspect_err(|error| audit_failure(coordinator, known, scheme, credential, error))
    }

    /// Like [`Authenticator::log_in`] for the schemes `digest` and `token`, using this member's current state.
    ///
    /// # Errors
    /// `AuthFailed` for an invalid credential or another scheme.
    pub fn log_in_now(
        &self,
        coordinator: &Coordinator,
        known: &[Identity],
        scheme: &str,
        credential: &[u8],
    ) -> Result<Vec<Identity>, Error> {
        self.verify_now(coordinator, scheme, credential)
            .inspect_err(|error| audit_failure(coordinator, known, scheme, credential, error))
    }

    fn verify_now(
        &self,
        coordinator: &Coordinator,
        scheme: &str,
        credential: &[u8],
    ) -> Result<Vec<Identity>, Error> {
        if scheme != TOKEN {
            return self.authenticate(scheme, credential);
        }
        coordinator.authorizer().note_revocable_caller();
        let now = coordinator.view().time_of_day();
        if is_jwt(credential.trim_ascii()) {
            let identities = coordinator.authorizer().issuers().verify_now(credential.trim_ascii(), now)?;
            return limit_groups(coordinator, identities);
        }
        coordinator.view().with_state(|state| state.authenticate_token(credential.trim_ascii(), now))
    }

    /// Authenticates an HTTP Basic credential as a user account, or else as a ZooKeeper `digest` credential.
    ///
    /// The account is not tried if the credential's `digest` identity is the superuser or holds a role. An
    /// admin who logs in by digest thus cannot be locked out by a new account of the same name.
    async fn basic(
        &self,
        coordinator: &Coordinator,
        known: &[Identity],
        credential: &[u8],
    ) -> Result<Vec<Identity>, Error> {
        let digest = self.authenticate("digest", credential)?;
        let access = coordinator.authorizer().access();
        let has_rights =
            |own: &Identity| own.scheme == Identity::SUPER || access.verify_digest(&own.id) == Some(true);
        // A role can name a user that has no account. That login must fail, and not become a digest.
        let has_roles = |(name, _): (&str, &[u8])| {
            let user = [Identity { scheme: USER.into(), id: name.into() }];
            access.built_in_role(&user) != access.built_in_role(&[])
                || access.rules_of(&user) != access.rules_of(&[])
        };
        let is_user = || {
            find_user(coordinator, credential).is_some() || split_password(credential).is_some_and(has_roles)
        };
        if digest.iter().any(has_rights) || !is_user() {
            return Ok(digest);
        }
        verify_password(coordinator, known, credential).await
    }

    /// Authenticates a `digest` credential and returns the resulting identities.
    ///
    /// # Errors
    /// `AuthFailed` for an unknown scheme, or a credential that is malformed or too long.
    pub fn authenticate(&self, scheme: &str, credential: &[u8]) -> Result<Vec<Identity>, Error> {
        let failed = |detail: String| Err(Error::new(ErrorKind::AuthFailed, detail));
        if scheme != "digest" {
            // A credential that lacks its scheme begins with a secret.
            return failed("unsupported scheme: use \"digest\", \"user\" or \"token\"".into());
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
        // Identities are stored in the log with each write, and shown to operators.
        if text::without_tokens(&id) != id {
            return failed("credential: the user name is a token; send it with the scheme \"token\"".into());
        }
        if id.contains(text::is_control) {
            return failed("credential: the user name contains a control character".into());
        }
        let mut identities = Vec::new();
        if self.super_digest.as_ref().is_some_and(|digest| digest.0 == id) {
            identities.push(Identity::superuser());
        }
        identities.push(Identity { scheme: "digest".into(), id });
        Ok(identities)
    }
}

/// Splits a `name:password` credential.
pub fn split_password(credential: &[u8]) -> Option<(&str, &[u8])> {
    let colon = credential.iter().position(|byte| *byte == b':')?;
    Some((str::from_utf8(&credential[..colon]).ok()?, &credential[colon + 1..]))
}

fn find_user(coordinator: &Coordinator, credential: &[u8]) -> Option<User> {
    let (name, _) = split_password(credential)?;
    coordinator.view().with_state(|state| state.find_user(name))
}

async fn verify_jwt(coordinator: &Coordinator, token: &[u8]) -> Result<Vec<Identity>, Error> {
    coordinator.authorizer().note_revocable_caller();
    let identities =
        coordinator.authorizer().issuers().verify(token, coordinator.view().time_of_day()).await?;
    limit_groups(coordinator, identities)
}

/// Drops the groups that grant nothing, if a JWT has too many. Otherwise they stay, for rights that are granted later.
fn limit_groups(coordinator: &Coordinator, mut identities: Vec<Identity>) -> Result<Vec<Identity>, Error> {
    let has_too_many =
        |identities: &[Identity]| identities.iter().filter(|own| own.scheme == GROUP).count() > GROUPS_MAX;
    if has_too_many(&identities) {
        coordinator.view().with_state(|state| state.retain_named_groups(&mut identities));
    }
    if has_too_many(&identities) {
        let detail =
            format!("the JWT is rejected: roles and ACLs may name at most {GROUPS_MAX} of its groups");
        return Err(Error::new(ErrorKind::AuthFailed, detail));
    }
    Ok(identities)
}

async fn verify_password(
    coordinator: &Coordinator,
    known: &[Identity],
    credential: &[u8],
) -> Result<Vec<Identity>, Error> {
    let invalid =
        |detail| Error::new(ErrorKind::AuthFailed, detail).with_cause(ErrorCause::CredentialInvalid);
    let Some((name, password)) =
        split_password(credential).filter(|_| credential.len() <= CREDENTIAL_BYTES_MAX)
    else {
        return Err(invalid("credential: must be name:password"));
    };
    coordinator.authorizer().note_revocable_caller();
    let user = find_user(coordinator, credential);
    let hash = user.as_ref().map(|user| user.hash.as_str());
    let is_right =
        coordinator.authorizer().passwords().verify(client_of(known), name, hash, password).await?;
    // The password may have changed during the verification.
    let identities = user.filter(|_| is_right).map(|user| user.identities());
    identities
        .filter(|identities| coordinator.authorizer().check_credentials(identities).is_ok())
        .ok_or_else(|| invalid("wrong user name or password"))
}

/// Counts, logs and audits a failed login. The user name is audited only if such an account exists, because
/// clients sometimes send a password in place of the name.
fn audit_failure(
    coordinator: &Coordinator,
    known: &[Identity],
    scheme: &str,
    credential: &[u8],
    error: &Error,
) {
    let failures = &coordinator.metrics().logins_failed;
    failures.inc();
    if coordinator.authorizer().may_log_failed_login() {
        let issuer = quorate_jwt::claimed_issuer(credential.trim_ascii());
        let address = known.iter().find(|identity| identity.scheme == "ip").map(|ip| &ip.id);
        tracing::warn!(
            address,
            issuer,
            total = failures.get(),
            "a login failed: {}",
            text::escape(&error.detail)
        );
    }
    let Some(auditor) = coordinator.authorizer().auditor() else { return };
    let mut caller = known.to_vec();
    if let Some((name, _)) = split_password(credential)
        && matches!(scheme, USER | BASIC)
        && find_user(coordinator, credential).is_some()
    {
        caller.push(Identity { scheme: "unverified".into(), id: name.into() });
    }
    auditor.request("login", None, &caller, Some(error.kind));
}

/// Adds newly authenticated identities to the caller's `known` identities, skipping duplicates.
///
/// A login with a password or token replaces an older one under the same name, whose expiry then no longer ends the
/// connection. The identities of such a login stay together: first its name, and last its [`CREDENTIAL`].
///
/// # Errors
/// `TooLarge` if the total would exceed the limit. In that case `known` is unchanged.
pub fn merge_identities(known: &mut Vec<Identity>, authenticated: &[Identity]) -> Result<(), Error> {
    if let [name, .., credential] = authenticated
        && credential.scheme == CREDENTIAL
    {
        let start = known.iter().position(|identity| identity == name).unwrap_or(known.len());
        let earlier = known[start..]
            .split_inclusive(|identity| identity.scheme == CREDENTIAL)
            .next()
            .unwrap_or_default();
        // ZooKeeper clients replay their tokens in any order.
        if earlier.last().is_some_and(|earlier| issued(earlier) > issued(credential)) {
            return Ok(());
        }
        let replaced = start..start + earlier.len();
        check_count("identities", known.len() - replaced.len() + authenticated.len())?;
        known.splice(replaced, authenticated.iter().cloned());
        return Ok(());
    }
    let added: Vec<_> = authenticated.iter().filter(|identity| !known.contains(identity)).cloned().collect();
    check_count("identities", known.len() + added.len())?;
    known.extend(added);
    Ok(())
}

/// Returns the zxid or the time at which the password or token behind a [`CREDENTIAL`] was issued. JWTs from the
/// same second are ordered by their expiry.
fn issued(credential: &Identity) -> Option<(u64, Option<Timestamp>)> {
    Some((credential.id.rsplit_once('@')?.1.parse().ok()?, Proof::of(credential).map(|proof| proof.expiry)))
}

/// Checks that a caller does not have too many credentials or identities. `item_kind` names what `count`
/// counts, for the error message.
pub fn check_count(item_kind: &str, count: usize) -> Result<(), Error> {
    if count > IDENTITIES_MAX {
        let detail =
            format!("too many {item_kind}: the client has {count}, but at most {IDENTITIES_MAX} are allowed");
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
    fn a_sasl_identity_can_be_a_superuser() {
        let sasl = |id: &str| Identity { scheme: "sasl".into(), id: id.into() };
        let authenticator = Authenticator::new(None, vec![sasl("root")]);
        assert_eq!(authenticator.with_superuser(sasl("root")), [sasl("root"), Identity::superuser()]);
        assert_eq!(authenticator.with_superuser(sasl("app")), [sasl("app")]);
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
        assert!(auth_error(&user(1 << 20), "u:p").detail.len() < 100, "the error must omit the scheme");
        assert!(auth_error("digest", "ann\nworld:anyone").detail.contains("control character"));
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
