//! Access control lists (ACLs): permissions, ACL entries, and the identities of a caller.
//!
//! The server authenticates each caller, and attaches the resulting identities to the caller's requests. As
//! in ZooKeeper, each node has its own ACL and inherits nothing from its parent.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use crate::access::network::Network;
use crate::access::{accounts, jwt};
use crate::cluster::version::ClusterVersion;
use crate::error::{Error, ErrorKind};
use crate::tree::path::excerpt;

/// A set of permissions, with ZooKeeper's bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Permissions(pub u8);

impl Permissions {
    /// Read data and list children.
    pub const READ: Permissions = Permissions(1);
    /// Set data.
    pub const WRITE: Permissions = Permissions(2);
    /// Create children.
    pub const CREATE: Permissions = Permissions(4);
    /// Delete children.
    pub const DELETE: Permissions = Permissions(8);
    /// Set the ACL.
    pub const ADMIN: Permissions = Permissions(16);
    /// All permissions.
    pub const ALL: Permissions = Permissions(31);

    /// Returns whether any permission of `other` is in this set.
    pub fn intersects(self, other: Permissions) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns the union of both sets.
    pub fn union(self, other: Permissions) -> Permissions {
        Permissions(self.0 | other.0)
    }
}

/// The letter of each permission, in the order in which ZooKeeper prints them.
const LETTERS: [(char, Permissions); 5] = [
    ('c', Permissions::CREATE),
    ('d', Permissions::DELETE),
    ('r', Permissions::READ),
    ('w', Permissions::WRITE),
    ('a', Permissions::ADMIN),
];

impl fmt::Display for Permissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held = LETTERS.iter().filter(|(_, permission)| self.intersects(*permission));
        f.write_str(&held.map(|(letter, _)| *letter).collect::<String>())
    }
}

impl FromStr for Permissions {
    type Err = String;

    fn from_str(letters: &str) -> Result<Permissions, String> {
        let mut permissions = Permissions::default();
        for letter in letters.chars() {
            let known = LETTERS.iter().find(|(known, _)| *known == letter);
            let (_, permission) = known.ok_or_else(|| {
                format!(
                    "unknown permission {letter:?}: use c (create), d (delete), r (read), w (write), a (admin)"
                )
            })?;
            permissions = permissions.union(*permission);
        }
        match permissions == Permissions::default() {
            true => {
                Err("no permissions given: use c (create), d (delete), r (read), w (write), a (admin)".into())
            }
            false => Ok(permissions),
        }
    }
}

/// One entry of a node's ACL: grants permissions to the identities that match its scheme and id.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AclEntry {
    /// The permissions granted.
    pub permissions: Permissions,
    /// The authentication scheme: `world`, `auth`, `digest`, `ip`, `x509`, `spiffe`, `sasl`, `user`, `token`,
    /// `jwt`, `jwt-group` or `link`.
    pub scheme: String,
    /// The id within the scheme, such as `anyone`, `user:base64(sha1(user:password))` or `10.0.0.0/8`.
    pub id: String,
}

impl AclEntry {
    /// Returns the open ACL, which grants all permissions to every client.
    pub fn open() -> Vec<AclEntry> {
        AclEntry::of_world(Permissions::ALL)
    }

    /// Returns an ACL that lets every client read, and only the superuser make changes.
    pub fn readable() -> Vec<AclEntry> {
        AclEntry::of_world(Permissions::READ)
    }

    fn of_world(permissions: Permissions) -> Vec<AclEntry> {
        vec![AclEntry { permissions, scheme: "world".into(), id: "anyone".into() }]
    }
}

/// An identity of a client connection: its address, or the result of authentication.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    /// The authentication scheme, such as `ip`, `digest`, `x509`, `user` or [`Identity::SUPER`].
    pub scheme: String,
    /// The id within the scheme, such as an IP address or a certificate's subject.
    pub id: String,
}

impl Identity {
    /// Formats the identity as `scheme:id` for operators. It omits a password's hash, which could be cracked offline.
    pub fn public_name(&self) -> String {
        match self.scheme.as_str() {
            Identity::SUPER => Identity::SUPER.into(),
            "digest" => format!("digest:{}", digest_user(&self.id).unwrap_or("(malformed)")),
            scheme => format!("{scheme}:{}", self.id),
        }
    }

    /// The scheme of the superuser, who passes all checks. The server grants it, and no ACL can name it.
    pub const SUPER: &'static str = "super";

    /// Returns the identity of the superuser, which passes every ACL check.
    pub fn superuser() -> Identity {
        Identity { scheme: Identity::SUPER.into(), id: String::new() }
    }

    /// Returns the identity that a member adds to a client's when it deletes that client's own nodes. It passes every
    /// check too, but is not the client's.
    pub fn cleanup() -> Identity {
        Identity { scheme: Identity::SUPER.into(), id: "cleanup".into() }
    }

    /// Returns the identity `link:NAME`, which represents another cluster in ACLs and roles. A link is a
    /// connection that shares services and configuration between two clusters, and `name` is the link's name.
    pub fn of_link(name: &str) -> Identity {
        Identity { scheme: "link".into(), id: name.into() }
    }

    /// Returns the id in a form that is safe to display: for `digest`, the user name without the hash.
    pub fn user(&self) -> &str {
        match self.scheme.as_str() {
            "digest" => self.id.split(':').next().unwrap_or_default(),
            _ => &self.id,
        }
    }

    /// Returns whether this identity comes from a credential. An IP address does not count as authentication.
    fn is_authenticated(&self, cluster_version: ClusterVersion) -> bool {
        match self.scheme.as_str() {
            "digest" | "x509" => true,
            "spiffe" => cluster_version.supports_spiffe(),
            accounts::USER | accounts::TOKEN => cluster_version.supports_access_policy(),
            "sasl" => cluster_version.supports_sasl(),
            // Not the groups, or `auth` would share the caller's node with their other members.
            jwt::SUBJECT => cluster_version.supports_jwt(),
            _ => false,
        }
    }
}

/// The maximum number of entries in an ACL. The limit keeps permission checks cheap, because each check scans
/// the whole ACL. A longer ACL is rejected with [`ErrorKind::InvalidAcl`].
pub const ACL_ENTRIES_MAX: usize = 256;

/// The maximum length in bytes of the id in an ACL entry or an authenticated identity. The limit bounds the
/// memory that ACLs use.
pub const ID_BYTES_MAX: usize = 1024;

/// Returns whether the ACL `list` grants `identities` at least one of the `requested` permissions. The
/// superuser has all permissions, and an empty ACL allows everything.
pub fn permits(list: &[AclEntry], requested: Permissions, identities: &[Identity]) -> bool {
    if list.is_empty() {
        return true;
    }
    let granted = |entry: &AclEntry| {
        if !entry.permissions.intersects(requested) {
            return false;
        }
        match entry.scheme.as_str() {
            "world" => entry.id == "anyone",
            "ip" => {
                identities.iter().any(|caller| caller.scheme == "ip" && ip_matches(&entry.id, &caller.id))
            }
            scheme if has_prefixes(scheme) => identities
                .iter()
                .any(|caller| caller.scheme == scheme && prefix_matches(&entry.id, &caller.id)),
            scheme => identities.iter().any(|caller| caller.scheme == scheme && caller.id == entry.id),
        }
    };
    list.iter().any(granted) || identities.iter().any(|caller| caller.scheme == Identity::SUPER)
}

/// Validates an ACL that a client sent, and returns the ACL to store. Each entry with the scheme `auth` is
/// replaced with entries for the caller's authenticated identities. Duplicate entries are removed.
///
/// # Errors
/// Returns [`ErrorKind::InvalidAcl`] if the list is empty or too long, or has an unknown scheme or a
/// malformed id. Also fails if an unauthenticated caller uses `auth`.
pub fn resolve<'a>(
    list: &'a [AclEntry],
    identities: &[Identity],
    cluster_version: ClusterVersion,
) -> Result<Cow<'a, [AclEntry]>, Error> {
    if list.is_empty() {
        return Err(Error::new(ErrorKind::InvalidAcl, "the ACL is empty"));
    }
    if list.len() > ACL_ENTRIES_MAX {
        return Err(too_many());
    }
    for entry in list {
        if !is_valid(entry, cluster_version) {
            let detail = format!(
                "ACL entry {}:{} has an unsupported scheme or an invalid id",
                excerpt(&entry.scheme),
                excerpt(&entry.id)
            );
            return Err(Error::new(ErrorKind::InvalidAcl, detail));
        }
    }
    let has_duplicates = (1..list.len()).any(|index| list[..index].contains(&list[index]));
    if !has_duplicates && list.iter().all(|entry| entry.scheme != "auth") {
        return Ok(Cow::Borrowed(list));
    }
    let mut resolved: Vec<AclEntry> = Vec::with_capacity(list.len());
    let mut add = |entry: AclEntry| {
        if !resolved.contains(&entry) {
            resolved.push(entry);
        }
    };
    for entry in list {
        if entry.scheme != "auth" {
            add(entry.clone());
            continue;
        }
        let mut authenticated =
            identities.iter().filter(|identity| identity.is_authenticated(cluster_version)).peekable();
        if authenticated.peek().is_none() {
            return Err(Error::new(
                ErrorKind::InvalidAcl,
                "the ACL uses the scheme \"auth\", but the client is not authenticated",
            ));
        }
        // SPIFFE identifies a workload by its id alone. Its subject is often that of all other workloads.
        let skips_subject =
            cluster_version.prefers_spiffe_ids() && identities.iter().any(|own| own.scheme == "spiffe");
        for identity in authenticated.filter(|identity| !(skips_subject && identity.scheme == "x509")) {
            let Identity { scheme, id } = identity.clone();
            if id.len() > ID_BYTES_MAX {
                let detail = format!(
                    "\"auth\": an identity of {} bytes is too long for an ACL entry; the limit is \
                     {ID_BYTES_MAX} bytes",
                    id.len()
                );
                return Err(Error::new(ErrorKind::InvalidAcl, detail));
            }
            add(AclEntry { permissions: entry.permissions, scheme, id });
        }
    }
    if resolved.len() > ACL_ENTRIES_MAX {
        return Err(too_many());
    }
    Ok(Cow::Owned(resolved))
}

/// Returns the id for a `digest` credential: `user:base64(sha1(user:password))`, or `None` if the credential
/// is not UTF-8. As in ZooKeeper, a credential without a colon is treated as a user name.
pub fn digest_id(credential: &[u8]) -> Option<String> {
    let user = std::str::from_utf8(credential).ok()?.split(':').next()?;
    Some(format!("{user}:{}", BASE64_STANDARD.encode(Sha1::digest(credential))))
}

/// Returns whether `text` has the form of the hash in a `digest` id: 20 bytes in base64.
pub fn is_digest_hash(text: &str) -> bool {
    BASE64_STANDARD.decode(text).is_ok_and(|hash| hash.len() == Sha1::output_size())
}

/// Returns the user name in `id`, a `digest` id of the form `user:hash`.
///
/// Returns `None` if the client's credential had no colon. The `user` part is then the whole credential,
/// which is probably a password and must not be shown to others.
pub fn digest_user(id: &str) -> Option<&str> {
    let (user, _) = id.split_once(':')?;
    (digest_id(user.as_bytes())? != id).then_some(user)
}

/// Returns the ACL as shown to a caller without ADMIN. Password hashes are replaced with "x", because they
/// can be cracked offline.
pub fn masked(list: &[AclEntry]) -> Vec<AclEntry> {
    let mut list = list.to_vec();
    for entry in list.iter_mut().filter(|entry| entry.scheme == "digest") {
        if let Some(colon) = entry.id.find(':') {
            entry.id.replace_range(colon.., ":x");
        }
    }
    list
}

fn is_valid(entry: &AclEntry, cluster_version: ClusterVersion) -> bool {
    if entry.id.len() > ID_BYTES_MAX {
        return false;
    }
    match entry.scheme.as_str() {
        "world" => entry.id == "anyone",
        accounts::USER | accounts::TOKEN => {
            cluster_version.supports_access_policy() && accounts::check_name(&entry.id).is_ok()
        }
        "auth" => true,
        "digest" => entry.id.split(':').count() == 2 && !entry.id.ends_with(':'),
        "ip" => entry.id.parse::<Network>().is_ok(),
        "x509" => !entry.id.is_empty(),
        "link" => {
            cluster_version.authorizes_links() && crate::registry::names::check_label("id", &entry.id).is_ok()
        }
        "sasl" => cluster_version.supports_sasl(),
        "spiffe" => cluster_version.supports_spiffe() && is_spiffe_pattern(&entry.id),
        jwt::SUBJECT | jwt::GROUP => cluster_version.supports_jwt() && jwt::is_pattern(&entry.id),
        _ => false,
    }
}

/// Returns whether `text` is a SPIFFE id such as `spiffe://example.org/web`, or a wildcard pattern such as
/// `spiffe://example.org/*`.
fn is_spiffe_pattern(text: &str) -> bool {
    let id = text.strip_suffix("/*").unwrap_or(text);
    id.strip_prefix("spiffe://")
        .is_some_and(|name| !name.is_empty() && !name.starts_with('/') && !name.contains('*'))
}

/// Returns whether an id of this scheme that ends with `*` matches all ids with that prefix.
pub(super) fn has_prefixes(scheme: &str) -> bool {
    matches!(scheme, "spiffe" | jwt::SUBJECT | jwt::GROUP)
}

fn prefix_matches(pattern: &str, id: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(above) => id.len() > above.len() && id.starts_with(above),
        None => pattern == id,
    }
}

fn ip_matches(network: &str, address: &str) -> bool {
    if network == address {
        return true;
    }
    let (Ok(network), Ok(address)) = (network.parse::<Network>(), address.parse()) else { return false };
    network.contains(address)
}

fn too_many() -> Error {
    Error::new(ErrorKind::InvalidAcl, "the ACL has more than 256 entries")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::version::NEWEST_VERSION;

    fn entry(permissions: u8, scheme: &str, id: &str) -> AclEntry {
        AclEntry { permissions: Permissions(permissions), scheme: scheme.into(), id: id.into() }
    }

    fn identity(scheme: &str, id: &str) -> Identity {
        Identity { scheme: scheme.into(), id: id.into() }
    }

    #[test]
    fn ip_entries_match_by_prefix_length() {
        let cases = [
            ("10.0.0.0/8", "10.200.3.4", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("0.0.0.0/0", "1.2.3.4", true),
            ("1.2.3.4", "1.2.3.4", true),
            ("1.2.3.4/32", "1.2.3.5", false),
            ("2001:db8::/32", "2001:db8:1::1", true),
            ("2001:db8::/32", "2001:db9::1", false),
            ("::/0", "1.2.3.4", false),
        ];
        for (network, address, expected) in cases {
            let permitted =
                permits(&[entry(1, "ip", network)], Permissions::READ, &[identity("ip", address)]);
            assert_eq!(permitted, expected, "{network} {address}");
        }
    }

    #[test]
    fn only_the_named_permission_counts() {
        let list = [entry(2, "world", "anyone"), entry(1, "digest", "u:h")];
        assert!(!permits(&list, Permissions::READ, &[identity("ip", "1.2.3.4")]));
        assert!(permits(&list, Permissions::READ, &[identity("ip", "1.2.3.4"), identity("digest", "u:h")]));
        assert!(permits(&list, Permissions::ADMIN, &[identity("super", "")]));
        assert!(permits(&list, Permissions::WRITE, &[]));
    }

    #[test]
    fn auth_expands_to_every_authenticated_identity() {
        let callers = [identity("ip", "1.2.3.4"), identity("digest", "u:h"), identity("digest", "v:i")];
        let list = [entry(31, "auth", ""), entry(31, "digest", "u:h"), entry(31, "auth", "")];
        let resolved = resolve(&list, &callers, ClusterVersion::FIRST)
            .expect("the caller has two authenticated identities");
        assert_eq!(resolved[..], [entry(31, "digest", "u:h"), entry(31, "digest", "v:i")]);
        assert!(resolve(&list, &callers[..1], ClusterVersion::FIRST).is_err());
    }

    #[test]
    fn malformed_acls_are_rejected() {
        assert!(resolve(&[], &[], ClusterVersion::FIRST).is_err());
        for (scheme, id) in [
            ("world", "someone"),
            ("kerberos", "x"),
            ("", ""),
            ("super", ""),
            ("digest", "nocolon"),
            ("digest", "a:b:c"),
            ("ip", "1.2.3"),
            ("ip", "1.2.3.4/33"),
            ("ip", "1.2.3.4/-1"),
            ("x509", ""),
            ("spiffe", "example.org/a"),
            ("spiffe", "spiffe://*"),
            ("spiffe", "spiffe://a/*/b"),
        ] {
            assert!(resolve(&[entry(31, scheme, id)], &[], NEWEST_VERSION).is_err(), "{scheme}:{id}");
        }
    }

    #[test]
    fn spiffe_ids_need_cluster_version_2_and_match_wildcards() {
        let caller = [identity("spiffe", "spiffe://example.org/team/web")];
        for (id, expected) in [
            ("spiffe://example.org/team/web", true),
            ("spiffe://example.org/team/*", true),
            ("spiffe://example.org/*", true),
            ("spiffe://example.org/team", false),
            ("spiffe://example.org/team/we", false),
            ("spiffe://example.org/team/web/*", false),
            ("spiffe://example.or/*", false),
        ] {
            let list = [entry(1, "spiffe", id)];
            assert!(
                resolve(&list, &[], ClusterVersion::FIRST).is_err(),
                "release 0.1.0 rejects the spiffe scheme"
            );
            resolve(&list, &[], NEWEST_VERSION).expect(id);
            assert_eq!(permits(&list, Permissions::READ, &caller), expected, "{id}");
        }
        let auth = [entry(31, "auth", "")];
        assert!(resolve(&auth, &caller, ClusterVersion::FIRST).is_err());
        let resolved = resolve(&auth, &caller, NEWEST_VERSION).expect("the caller is authenticated");
        assert_eq!(resolved[..], [entry(31, "spiffe", "spiffe://example.org/team/web")]);
    }

    #[test]
    fn sasl_ids_need_cluster_version_3_and_match_exactly() {
        let (list, caller) = ([entry(1, "sasl", "app/host@REALM")], [identity("sasl", "app/host@REALM")]);
        for list in [&list, &[entry(1, "auth", "")]] {
            assert!(resolve(list, &caller, ClusterVersion(2)).is_err(), "release 0.2.0 rejects the scheme");
            let resolved = resolve(list, &caller, NEWEST_VERSION).expect("a valid ACL");
            assert_eq!(resolved[..], [entry(1, "sasl", "app/host@REALM")]);
        }
        assert!(permits(&list, Permissions::READ, &caller));
        assert!(!permits(&list, Permissions::READ, &[identity("sasl", "app")]));
    }

    #[test]
    fn jwt_ids_need_cluster_version_6_and_their_prefixes_end_with_a_separator() {
        for (id, is_valid) in [
            ("k8s:a", true),
            ("k8s:*", true),
            ("k8s:a/*", true),
            ("k8s:a*", false),
            ("*", false),
            ("k8s:", false),
        ] {
            for list in [[entry(1, "jwt", id)], [entry(1, "jwt-group", id)]] {
                assert!(resolve(&list, &[], ClusterVersion(5)).is_err(), "release 0.5.0 rejects the scheme");
                assert_eq!(resolve(&list, &[], NEWEST_VERSION).is_ok(), is_valid, "{id}");
            }
        }
    }

    #[test]
    fn masking_hides_password_hashes_but_keeps_user_names() {
        let list = masked(&[entry(31, "digest", "user:hash="), entry(1, "ip", "1.2.3.4")]);
        assert_eq!(list, [entry(31, "digest", "user:x"), entry(1, "ip", "1.2.3.4")]);
    }
}
