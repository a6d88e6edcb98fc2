//! Consul's sessions. Each is an ordinary session with a [`KvSession`] attached, so it expires like any other.
//!
//! Its password never leaves the members. Clients know it by a [`KvSessionId`], which is public, cannot resume
//! the session, and names no session of another protocol.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::access::accounts::{CREDENTIAL, TOKEN, USER};
use crate::access::acl::Identity;
use crate::access::jwt;
use crate::cluster::version::ClusterVersion;
use crate::id::{SessionId, Zxid};

/// The longest lock-delay that takes effect, as in Consul.
pub(crate) const LOCK_DELAY_MS_MAX: u64 = 60_000;

/// The scheme of a client's address, as opposed to its connection's. A member adds such an identity to a request
/// that a trusted proxy has forwarded. It only owns sessions: no role or ACL can name it.
pub const CLIENT_ADDRESS: &str = "client";

/// A session's public id, which is displayed as a UUID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KvSessionId {
    /// Keeps an id from matching a session of another cluster, such as a restored one.
    salt: [u8; 8],
    /// The underlying session.
    pub session: SessionId,
}

impl KvSessionId {
    /// Derives the id of the session with this password.
    pub fn new(session: SessionId, password: &[u8; 16]) -> KvSessionId {
        let mut salt = [0; 8];
        salt.copy_from_slice(&Sha256::digest(password)[..8]);
        KvSessionId { salt, session }
    }

    /// Parses a UUID.
    pub fn parse(text: &str) -> Option<KvSessionId> {
        let number = u128::from_str_radix(&text.replace('-', ""), 16).ok()?;
        let id =
            KvSessionId { salt: ((number >> 64) as u64).to_be_bytes(), session: SessionId(number as u64) };
        id.to_string().eq_ignore_ascii_case(text).then_some(id)
    }
}

impl fmt::Display for KvSessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:016x}{:016x}", u64::from_be_bytes(self.salt), self.session.0);
        f.write_str(&[&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
    }
}

/// What a client chooses when it creates a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvSessionOptions {
    /// A name for display.
    pub name: String,
    /// The Consul node that the session belongs to.
    pub node: String,
    /// The TTL as the client wrote it.
    pub ttl: String,
    /// The TTL in milliseconds. Without one, the session lives as long as its `checks` pass.
    pub ttl_ms: Option<u32>,
    /// How long the session's keys cannot be acquired after it has ended, in nanoseconds.
    pub lock_delay_ns: u64,
    /// Whether the session's end deletes its keys, instead of releasing them.
    pub deletes_keys: bool,
    /// Whether the client named the node's health check, which always passes.
    pub has_node_check: bool,
    /// The checks whose failure ends the session: the path of an instance, and a check's id.
    pub checks: Vec<(String, String)>,
}

impl KvSessionOptions {
    /// Returns the session's timeout. Consul's is twice the TTL, and clients such as Patroni rely on that.
    pub(crate) fn timeout_ms(&self) -> u32 {
        self.ttl_ms.map_or(u32::MAX, |ttl_ms| ttl_ms.saturating_mul(2))
    }
}

/// The attributes of a session of Consul's API. They never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvSession {
    /// The public id.
    pub id: KvSessionId,
    /// The transaction that opened the session.
    pub created: Zxid,
    /// The identities that a caller needs to use the session.
    pub creator: Vec<Identity>,
    /// The client's choices.
    pub options: KvSessionOptions,
}

/// Returns the owner of a session that this caller creates: the credential in its request, or else a forwarded
/// address, its certificate, or its connection's address. A certificate on a forwarded request is the proxy's. A new
/// token or password for the same name gives the same result.
pub(crate) fn creator_of(identities: &[Identity], version: ClusterVersion) -> Vec<Identity> {
    let named =
        identities.iter().filter(|identity| ![CREDENTIAL, "world"].contains(&identity.scheme.as_str()));
    let (address, authenticated): (Vec<_>, Vec<_>) =
        named.cloned().partition(|identity| identity.scheme == "ip");
    if !version.owns_sessions_by_credential() {
        return if authenticated.is_empty() { address } else { authenticated };
    }
    let first_of = |scheme: &str| authenticated.iter().find(|identity| identity.scheme == scheme).cloned();
    let owner = [TOKEN, jwt::SUBJECT, USER, "digest", CLIENT_ADDRESS, "spiffe", "x509"]
        .into_iter()
        .find_map(first_of);
    Vec::from_iter(owner.or_else(|| client_address(identities)))
}

/// Returns the address that a trusted proxy has forwarded, or else that of the connection.
pub fn client_address(identities: &[Identity]) -> Option<Identity> {
    let find = |scheme: &str| identities.iter().find(|identity| identity.scheme == scheme);
    let id = find(CLIENT_ADDRESS).or_else(|| find("ip"))?.id.clone();
    Some(Identity { scheme: CLIENT_ADDRESS.into(), id })
}
