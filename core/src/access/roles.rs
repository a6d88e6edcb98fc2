//! Role-based access control for cluster administration and for subtrees.
//!
//! A role is a child of [`ROOT`]. Each line of its data either names an identity that holds the role, in ACL
//! syntax, or grants permissions on a path:
//!
//! ```text
//! x509:CN=ann
//! cdrw /apps/web
//! ```
//! Regardless of ACLs, only the role `admin` and the superuser may write roles; otherwise any client could
//! make itself an admin. [`crate::state`] enforces the permissions.

use std::fmt;
use std::str::FromStr;

use crate::access::acl::{self, AclEntry, Identity, Permissions};
use crate::cluster::version::{ClusterVersion, NEWEST_VERSION};
use crate::error::Error;
use crate::operations::command::Operation;
use crate::operations::step::Step;
use crate::registry::layout::LINKS;
use crate::tree::path::{self, is_within};

/// The parent of all roles.
pub const ROOT: &str = "/quorate/roles";

/// The maximum number of lines in a role.
pub const LINES_MAX: usize = 10_000;

/// One parsed line of a role's definition. It either names a holder of the role, or grants permissions on a
/// path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    /// An identity that holds the role.
    Holder(Identity),
    /// Grants permissions on a node and its subtree.
    Allows {
        /// The permissions granted.
        permissions: Permissions,
        /// The root of the subtree. The segment `*` matches any name, and `PREFIX*` any name with that prefix.
        path: String,
    },
}

impl FromStr for Line {
    type Err = Error;

    fn from_str(line: &str) -> Result<Line, Error> {
        let Some((letters, path)) = line.split_once(' ').filter(|(letters, _)| !letters.contains(':')) else {
            return parse(line).map(Line::Holder);
        };
        let bad = |problem: String| Error::bad_arguments(format!("{line:?}: {problem}"));
        let path = path.trim();
        path::validate(path).map_err(|error| bad(error.detail))?;
        Ok(Line::Allows { permissions: letters.parse().map_err(bad)?, path: path.into() })
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::Holder(Identity { scheme, id }) => write!(f, "{scheme}:{id}"),
            Line::Allows { permissions, path } => write!(f, "{permissions} {path}"),
        }
    }
}

/// Parses the lines of a role's data, skipping empty lines and `#` comments.
pub fn lines(data: &[u8]) -> impl Iterator<Item = Result<Line, Error>> + '_ {
    let text = data.strip_prefix("\u{feff}".as_bytes()).unwrap_or(data);
    let lines = text.split(|byte| matches!(byte, b'\n' | b'\r')).map(<[u8]>::trim_ascii);
    lines.filter(|line| !line.is_empty() && !line.starts_with(b"#")).map(|line| {
        match std::str::from_utf8(line) {
            Ok(line) => line.parse(),
            Err(_) => Err(Error::bad_arguments("a role must be written in UTF-8")),
        }
    })
}

/// Returns the name of the role that is stored at `path`, if that is a role's node.
pub fn name_of(path: &str) -> Option<&str> {
    path.strip_prefix(ROOT)?.strip_prefix('/').filter(|name| !name.contains('/'))
}

/// Validates `data` as a role definition if `path` is a role's node.
///
/// # Errors
/// Returns `BadArguments` if a line is invalid, or if there are too many lines. An invalid line
/// is rejected rather than skipped, because the operator may have meant it to restrict access to a path.
pub fn check(path: &str, data: &[u8], cluster_version: ClusterVersion) -> Result<(), Error> {
    if name_of(path).is_none() {
        return Ok(());
    }
    for (count, line) in lines(data).enumerate() {
        if count == LINES_MAX {
            return Err(Error::bad_arguments(format!("a role has at most {LINES_MAX} lines")));
        }
        if let Line::Holder(Identity { scheme, id }) = line? {
            parse_at(&format!("{scheme}:{id}"), cluster_version)?;
        }
    }
    Ok(())
}

/// A built-in role for cluster administration. Each role includes the permissions of all less privileged
/// roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// May view the members and their status.
    Reader,
    /// May also list sessions and take backups, which contain all data regardless of ACLs.
    Operator,
    /// May also change the membership, close sessions, and grant roles.
    Admin,
}

impl Role {
    /// All built-in roles, least privileged first.
    pub const ALL: [Role; 3] = [Role::Reader, Role::Operator, Role::Admin];

    /// Returns the role's name, which is also the name of its node.
    pub fn name(self) -> &'static str {
        match self {
            Role::Reader => "reader",
            Role::Operator => "operator",
            Role::Admin => "admin",
        }
    }

    /// Returns the path of the node that lists the role's holders.
    pub fn path(self) -> String {
        format!("{ROOT}/{}", self.name())
    }
}

/// The subtrees that only the role `admin` may write: the role definitions, and the configuration of links to
/// other clusters. The latter is restricted because it determines which hosts this cluster's servers connect
/// to.
const ADMIN_ONLY: [&str; 2] = [ROOT, LINKS];

/// Returns whether only the role `admin` may write this node.
pub fn is_admin_only(path: &str) -> bool {
    ADMIN_ONLY.iter().any(|root| is_within(path, root))
}

/// Returns whether `path` is [`ROOT`] or one of its descendants.
pub fn is_in_roles_subtree(path: &str) -> bool {
    is_within(path, ROOT)
}

/// Returns the admin-only subtrees below `path`, which a recursive delete of `path` would remove.
pub fn admin_only_below(path: &str) -> impl Iterator<Item = &'static str> {
    ADMIN_ONLY.into_iter().filter(move |root| *root != path && is_within(root, path))
}

/// Returns whether a write may change an admin-only node (see [`is_admin_only`]).
pub fn touches_admin_only(operation: &Operation) -> bool {
    operation.steps().filter(Step::is_client_write).any(|step| {
        // A reserved node, such as the root, cannot be deleted by any caller.
        let reaches_below = step.is_recursive() && !path::is_reserved(step.path);
        is_admin_only(step.path) || reaches_below && admin_only_below(step.path).next().is_some()
    })
}

/// Returns whether a write may change a quota.
pub fn touches_quotas(operation: &Operation) -> bool {
    operation.paths().any(|path| is_within(path, crate::access::tenants::QUOTA_ROOT))
}

/// Parses `SCHEME:ID`.
///
/// # Errors
/// `BadArguments` if the text is not an identity that is valid in an ACL.
pub fn parse(line: &str) -> Result<Identity, Error> {
    parse_at(line, NEWEST_VERSION)
}

/// Parses `SCHEME:ID`, accepting only the schemes of `cluster_version`.
fn parse_at(line: &str, cluster_version: ClusterVersion) -> Result<Identity, Error> {
    let bad = || Error::bad_arguments(format!("{line:?} is not SCHEME:ID, such as x509:CN=ann"));
    let (scheme, id) = line.split_once(':').ok_or_else(bad)?;
    let entry = AclEntry { permissions: Permissions::ALL, scheme: scheme.into(), id: id.into() };
    match scheme != "auth" && acl::resolve(&[entry], &[], cluster_version).is_ok() {
        true => Ok(Identity { scheme: scheme.into(), id: id.into() }),
        false => Err(bad()),
    }
}

/// Returns whether a role's data lists one of these identities as a holder. Invalid lines are ignored.
pub fn names(data: &[u8], identities: &[Identity], cluster_version: ClusterVersion) -> bool {
    let is_held = |holder: &Identity| cluster_version.counts_holder(&holder.scheme) && is(holder, identities);
    lines(data).any(|line| matches!(line, Ok(Line::Holder(holder)) if is_held(&holder)))
}

/// Returns whether `named` matches one of these identities, using the matching rules of ACLs.
pub fn is(named: &Identity, identities: &[Identity]) -> bool {
    let Identity { scheme, id } = named.clone();
    acl::permits(&[AclEntry { permissions: Permissions::READ, scheme, id }], Permissions::READ, identities)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_holders_match_like_acl_entries() {
        let ann = [Identity { scheme: "x509".into(), id: "CN=ann".into() }];
        for (data, expected) in [
            ("x509:CN=ann", true),
            ("x509:CN=bob\r\nx509:CN=ann\r\n", true),
            ("world:anyone", true),
            ("x509:CN=an", false),
            ("CN=ann", false),
            ("auth:", false),
            ("", false),
        ] {
            assert_eq!(names(data.as_bytes(), &ann, NEWEST_VERSION), expected, "{data:?}");
        }
        assert!(!names(&[0xff], &ann, NEWEST_VERSION));
    }

    #[test]
    fn sasl_holders_count_from_cluster_version_3() {
        let app = [Identity { scheme: "sasl".into(), id: "app".into() }];
        for (version, expected) in [(1, false), (2, false), (3, true)] {
            let mut access = crate::access::Access::new(Default::default(), ClusterVersion(version));
            access.add("admin", b"sasl:app");
            assert_eq!(access.built_in_role(&app).is_some(), expected, "version {version}");
            assert_eq!(names(b"sasl:app", &app, ClusterVersion(version)), expected, "version {version}");
        }
    }

    #[test]
    fn a_role_with_an_invalid_line_is_rejected() {
        assert!(check("/quorate/roles/web", b"sasl:app", ClusterVersion(2)).is_err());
        let check =
            |data: &[u8]| check("/quorate/roles/web", data, NEWEST_VERSION).map_err(|error| error.detail);
        assert_eq!(check(b"sasl:app"), Ok(()));
        assert_eq!(check("\u{feff}# The shop\r\nx509:CN=a b\r\n\r\nrw /apps/*/web".as_bytes()), Ok(()));
        for (data, expected) in [
            (&b"CN=ann"[..], "SCHEME:ID"),
            (b"x509:CN=ann\nrx /apps", "'x'"),
            (b"rw apps", "rw apps"),
            (b"x509:CN=J\xf6rg", "UTF-8"),
        ] {
            let rejected = check(data).expect_err("the line is invalid");
            assert!(rejected.contains(expected), "{rejected}");
        }
        assert!(check("ip:10.0.0.1\n".repeat(LINES_MAX + 1).as_bytes()).is_err());
        assert_eq!(super::check("/quorate/roles", b"x", NEWEST_VERSION), Ok(()));
    }

    #[test]
    fn the_roles_subtree_is_admin_only_but_similar_paths_are_not() {
        for (path, expected) in [
            ("/quorate/roles", true),
            ("/quorate/roles/admin", true),
            ("/quorate", false),
            ("/quorate/rolesx", false),
            ("/a/quorate/roles", false),
        ] {
            assert_eq!(is_admin_only(path), expected, "{path}");
        }
    }

    #[test]
    fn deleting_an_ancestor_of_the_roles_needs_an_admin_unless_it_is_reserved() {
        let delete = |path: &str| Operation::DeleteRecursive { path: path.into(), version: -1, limit: 10 };
        assert!(admin_only_below("/").eq(ADMIN_ONLY));
        assert!(touches_admin_only(&delete("/quorate")));
        assert!(!touches_admin_only(&delete("/")), "every caller gets the error for a reserved node");
    }
}
