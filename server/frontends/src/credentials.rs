//! Turns the connection and the headers of an HTTP or gRPC request into the caller's identities.
//!
//! | header | credential |
//! |---|---|
//! | `authorization: Bearer TOKEN`, `x-consul-token: TOKEN` | one of Quorate's tokens, or a JWT if the member trusts any issuer |
//! | `authorization: Password BASE64` | an account's `name:password` |
//! | `authorization: Basic BASE64` | an account's `name:password`, or else a `digest` credential |
//!
//! Other schemes and tokens are ignored, because they may be meant for a proxy.
//! They fail if the policy denies by default and the caller has no other credential. A request that stays open
//! must also await [`Authorizer::until_revoked`](quorate_coordination::Authorizer::until_revoked).

use base64::prelude::{BASE64_STANDARD, Engine};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use quorate_core::access::accounts::{TOKEN, TOKEN_PREFIX, USER};
use quorate_core::access::acl::Identity;
use quorate_core::access::jwt::is_jwt;
use quorate_core::error::{Error, ErrorKind};

use quorate_coordination::Coordinator;
use quorate_coordination::access::revocation::{Dependency, Grant};
use quorate_coordination::auth::{Authenticator, BASIC, check_count, merge_identities};
use quorate_transport::security::socket::Caller;

const CONSUL_TOKEN: &str = "x-consul-token";

/// Authenticates a request and returns all identities of its caller. They come from the caller's address, its
/// certificate and the credentials in `headers`. Invalid credentials are recorded in the audit log.
///
/// # Errors
/// Returns `AuthFailed` if a credential is invalid, or if the cluster's access policy requires TLS or a
/// client certificate and the connection lacks it. Returns a retryable error if a credential cannot be
/// verified now.
pub async fn authenticate(
    authenticator: &Authenticator,
    coordinator: &Coordinator,
    caller: &Caller,
    headers: &HeaderMap,
) -> Result<Vec<Identity>, Error> {
    let mut identities = authenticator.connection_identities(caller);
    if !identities.contains(&Identity::superuser()) {
        coordinator.authorizer().wait_policy_known().await?;
    }
    coordinator.authorizer().check_connection(caller)?;
    let issuers = coordinator.authorizer().issuers();
    let mut credentials = credentials_in(headers, |jwt| issuers.is_addressed_by(jwt))?;
    // Other JWTs may be meant for a proxy. But a caller that has nothing else must learn why its JWT does not count.
    if credentials.is_empty() && caller.authenticated.is_empty() {
        credentials = credentials_in(headers, |_| !issuers.is_empty())?;
    }
    let is_anonymous = credentials.is_empty() && caller.authenticated.is_empty();
    let has_foreign = || {
        [AUTHORIZATION.as_str(), CONSUL_TOKEN]
            .iter()
            .any(|name| headers.get(*name).is_some_and(|value| !value.is_empty()))
    };
    if is_anonymous && has_foreign() && coordinator.authorizer().access().policy().denies_by_default {
        let detail = format!(
            "the credential is neither a password nor a token, which starts with {TOKEN_PREFIX}, nor the JWT of a trusted issuer"
        );
        return Err(Error::new(ErrorKind::AuthFailed, detail));
    }
    check_count("credentials", credentials.len())?;
    for (scheme, credential) in credentials {
        let added = Box::pin(authenticator.log_in(coordinator, &identities, scheme, &credential)).await?;
        merge_identities(&mut identities, &added)?;
    }
    Ok(identities)
}

/// Returns a future that resolves to an error once the cluster's access policy no longer allows an open
/// connection. For example, the policy may start to require TLS. This function serves protocols without HTTP
/// headers, such as ZooKeeper's.
pub fn until_forbidden(coordinator: &Coordinator, caller: Caller) -> impl Future<Output = Error> + use<> {
    let grant = Grant {
        caller,
        identities: Vec::new(),
        dependency: Dependency::None,
        access: coordinator.authorizer().access(),
    };
    let coordinator = coordinator.clone();
    async move { coordinator.authorizer().until_revoked(grant).await }
}

/// Returns whether `headers` may contain a credential.
pub fn has_credentials(headers: &HeaderMap) -> bool {
    headers.contains_key(AUTHORIZATION) || headers.contains_key(CONSUL_TOKEN)
}

/// Returns the scheme and the content of each credential in `headers`.
fn credentials_in(
    headers: &HeaderMap,
    counts_jwt: impl Fn(&[u8]) -> bool,
) -> Result<Vec<(&'static str, Vec<u8>)>, Error> {
    // A token in quotes, or with the CLI's `token:` before it, is a wrong credential and not a foreign one.
    let token = |text: &[u8]| {
        let mut words = text.split(|byte| b"\"': ".contains(byte));
        let is_token =
            |word: &[u8]| word.starts_with(TOKEN_PREFIX.as_bytes()) || is_jwt(word) && counts_jwt(word);
        words.any(is_token).then(|| (TOKEN, text.to_vec()))
    };
    let mut credentials: Vec<_> =
        headers.get_all(CONSUL_TOKEN).iter().filter_map(|value| token(value.as_bytes())).collect();
    for value in headers.get_all(AUTHORIZATION) {
        let mut words = value.as_bytes().splitn(2, |byte| *byte == b' ');
        let (Some(kind), Some(content)) = (words.next(), words.next().map(<[u8]>::trim_ascii)) else {
            credentials.extend(token(value.as_bytes()));
            continue;
        };
        let (scheme, kind) = match &kind.to_ascii_lowercase()[..] {
            b"basic" => (BASIC, "Basic"),
            b"password" => (USER, "Password"),
            _ => {
                credentials.extend(token(content));
                continue;
            }
        };
        let decoded = BASE64_STANDARD.decode(content).map_err(|_| {
            let detail =
                format!("invalid authorization header: `{kind}` must be followed by USER:PASSWORD in base64");
            Error::new(ErrorKind::AuthFailed, detail)
        })?;
        credentials.push((scheme, decoded));
    }
    Ok(credentials)
}
