//! Quotas that extend ZooKeeper's: limits on the sessions, watches and writes per second in a subtree.
//!
//! The limits are stored in `/zookeeper/quota/PATH/quorate_limits`, next to ZooKeeper's quotas for nodes and
//! bytes ([`crate::state`]). If nested subtrees limit the same resource, all their limits apply. Before cluster
//! version 3, only the innermost did.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::access::acl::Identity;
use crate::access::roles;
use crate::error::{Error, ErrorKind};
use crate::tree::path::{ancestors, is_within};

/// The parent of all quotas.
pub const QUOTA_ROOT: &str = "/zookeeper/quota";
/// The name of the node that stores a path's [`Limits`].
pub const LIMITS: &str = "quorate_limits";

/// The paths that have a quota of any kind, with their limits.
pub type Tenants = BTreeMap<String, Limits>;

/// The limits for a subtree. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of sessions with ephemeral nodes in the subtree.
    pub sessions: Option<u64>,
    /// The maximum number of watches on paths in the subtree. Each cluster member applies this limit
    /// separately.
    pub watches: Option<u64>,
    /// The maximum number of writes per second.
    pub writes: Option<u64>,
}

impl FromStr for Limits {
    type Err = Error;

    /// Parses text such as `sessions=10,watches=1000,writes=50`.
    fn from_str(text: &str) -> Result<Limits, Error> {
        let mut limits = Limits::default();
        for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            let bad = || {
                let detail = format!(
                    "{pair:?} is not a valid quota limit: expected sessions=NUMBER, watches=NUMBER \
                     or writes=NUMBER, separated by commas"
                );
                Error::bad_arguments(detail)
            };
            let (name, amount) = pair.split_once('=').ok_or_else(bad)?;
            let limit = match name {
                "sessions" => &mut limits.sessions,
                "watches" => &mut limits.watches,
                "writes" => &mut limits.writes,
                _ => return Err(bad()),
            };
            *limit = Some(amount.parse().map_err(|_| bad())?);
        }
        Ok(limits)
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = [("sessions", self.sessions), ("watches", self.watches), ("writes", self.writes)];
        let set = all.into_iter().filter_map(|(name, limit)| Some(format!("{name}={}", limit?)));
        f.write_str(&set.collect::<Vec<_>>().join(","))
    }
}

/// Finds the innermost subtree that contains `path` and has a certain limit. `tenants` maps subtree paths to
/// their quotas, and `has` extracts the limit from a quota. Returns the subtree's path and the limit.
pub fn deepest<'a, V, T>(
    tenants: &'a BTreeMap<String, V>,
    path: &str,
    has: impl Fn(&'a V) -> Option<T>,
) -> Option<(&'a str, T)> {
    covering(tenants, path, has).next()
}

/// Finds all subtrees that contain `path` and have a certain limit, starting with the [`deepest`] one.
/// `tenants` maps subtree paths to their quotas, and `has` extracts the limit from a quota. Yields each
/// subtree's path and limit.
pub fn covering<'a, V, T>(
    tenants: &'a BTreeMap<String, V>,
    path: &str,
    has: impl Fn(&'a V) -> Option<T>,
) -> impl Iterator<Item = (&'a str, T)> {
    let above = std::iter::once(path).chain(ancestors(path));
    above.take_while(|_| !tenants.is_empty()).filter_map(move |path| {
        let (path, tenant) = tenants.get_key_value(path)?;
        Some((path.as_str(), has(tenant)?))
    })
}

/// Returns whether a write to `path` by these identities is exempt from a quota on `/`. Administrative writes
/// are exempt, because an exhausted quota must not block the administration of the cluster, including raising
/// that quota.
pub fn is_exempt_at_root(path: &str, identities: &[Identity]) -> bool {
    path == "/quorate"
        || is_within(path, QUOTA_ROOT)
        || roles::is_admin_only(path)
        || identities.iter().any(|identity| identity.scheme == Identity::SUPER)
}

/// Returns the `QuotaExceeded` error for the subtree at `path`, whose quota limits `resource` to `max`.
pub fn exceeded(path: &str, max: u64, resource: &str) -> Error {
    let path = crate::tree::path::excerpt(path);
    Error::new(ErrorKind::QuotaExceeded, format!("the quota of {path} allows {max} {resource}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_as_they_are_written() {
        let limits = Limits { sessions: Some(3), watches: None, writes: Some(0) };
        assert_eq!(limits.to_string(), "sessions=3,writes=0");
        assert_eq!("sessions=3, writes=0,".parse(), Ok(limits));
        for bad in ["sessions", "writes=-1", "nodes=3", "writes=1=2"] {
            assert!(bad.parse::<Limits>().is_err(), "{bad}");
        }
    }

    #[test]
    fn the_deepest_path_that_limits_a_kind_counts() {
        let tenants: Tenants = [("/a", "writes=1,watches=1"), ("/a/b", "writes=2"), ("/", "sessions=9")]
            .into_iter()
            .map(|(path, limits)| (path.to_owned(), limits.parse().expect("limits")))
            .collect();
        let writes = |path| deepest(&tenants, path, |limits| limits.writes);
        assert_eq!(writes("/a/b/c"), Some(("/a/b", 2)));
        assert_eq!(writes("/a/bc"), Some(("/a", 1)));
        assert_eq!(writes("/b"), None);
        assert_eq!(deepest(&tenants, "/a/b", |limits| limits.watches), Some(("/a", 1)));
        assert_eq!(deepest(&tenants, "/a/b", |limits| limits.sessions), Some(("/", 9)));
    }
}
