//! Formats callers and changes of roles for the audit log, without passwords or their hashes.

use std::collections::BTreeSet;

use quorate_core::access::acl::{self, Identity};
use quorate_core::access::roles::{self, Line};
use quorate_core::access::{Access, policy};
use quorate_core::watches::change::Change;
use serde::Serialize;

/// The caller of a request.
#[derive(Debug, Default, Serialize)]
pub(super) struct Who {
    /// The caller's identities in ACL syntax, including its IP address.
    who: Vec<String>,
    /// The `digest` users in `who` whose password could not be verified, because no role stores a password
    /// hash for them. Any client could have claimed these names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unverified: Vec<String>,
}

impl Who {
    /// Returns the caller to record for commands that the cluster issues itself. The audit log shows this
    /// caller as `cluster`.
    pub(super) fn cluster() -> Who {
        Who { who: vec!["cluster".into()], unverified: Vec::new() }
    }

    /// Formats a caller's identities for the audit log. Each `digest` (user and password) identity is checked
    /// against the password hashes stored in the roles:
    /// - if the password is wrong, the user is shown as `unverified:USER`;
    /// - if no role stores a hash for the user, the user is shown normally, and is also listed in the
    ///   `unverified` field.
    pub(super) fn of(identities: &[Identity], access: &Access) -> Who {
        let mut caller = Who::default();
        let cleanup = Identity::cleanup();
        for identity in identities.iter().filter(|identity| **identity != cleanup) {
            let user = (identity.scheme == "digest").then(|| acl::digest_user(&identity.id)).flatten();
            let shown = match user {
                Some(user) => match access.verify_digest(&identity.id) {
                    Some(true) => identity.public_name(),
                    Some(false) => format!("unverified:{user}"),
                    None => {
                        caller.unverified.push(identity.public_name());
                        identity.public_name()
                    }
                },
                None => identity.public_name(),
            };
            caller.who.push(shown);
        }
        caller
    }
}

/// How a transaction has changed the roles and the policy.
#[derive(Debug, Default, Serialize)]
pub(super) struct AccessChanges {
    /// The holders (identities) and access rules that were added to roles, each prefixed with its role's
    /// name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    granted: Vec<String>,
    /// The holders (identities) and access rules that were removed from roles, each prefixed with its role's
    /// name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    revoked: Vec<String>,
    /// The cluster's new access policy as `KEY=VALUE` strings. Empty if the transaction did not change it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    policy: Vec<String>,
}

impl AccessChanges {
    /// Compares the roles before and after a transaction that made `changes`.
    pub(super) fn between(before: &Access, after: &Access, changes: &[Change]) -> AccessChanges {
        let mut found = AccessChanges::default();
        let changed: BTreeSet<&str> =
            changes.iter().filter_map(|change| roles::name_of(&change.path)).collect();
        for role in changed {
            found.granted.extend(missing(role, after, before));
            found.revoked.extend(missing(role, before, after));
        }
        if changes.iter().any(|change| *change.path == *policy::PATH) {
            found.policy = after.policy().to_string().lines().map(Into::into).collect();
        }
        found
    }
}

/// Compares two versions of `role`, and describes each holder (identity) and access rule that is in the
/// version `present` but not in the version `absent`.
fn missing(role: &str, present: &Access, absent: &Access) -> Vec<String> {
    let known: BTreeSet<String> = absent.lines_of(role).iter().map(Line::to_string).collect();
    let lines = present.lines_of(role).iter().filter(|line| !known.contains(&line.to_string()));
    let describe = |line: &Line| match line {
        Line::Holder(holder) => format!("{role} {}", holder.public_name()),
        Line::Allows { .. } => format!("{role} {line}"),
    };
    lines.map(describe).collect()
}
