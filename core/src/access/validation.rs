//! Validates writes to roles, users, tokens and the access policy. Rejects path rules that can match no node
//! and identities that can match no client, because they would silently have no effect.
//!
//! A member runs these checks before it proposes a write to Raft; the state machine does not run them. Only
//! the lines that a write adds to a role are checked, so a role with invalid lines from an earlier release
//! can still be edited.

use std::collections::BTreeSet;

use super::accounts::{self, Token};
use super::policy::{self, Policy};
use super::teams::{self, Budget};
use super::tenants::QUOTA_ROOT;
use crate::access::acl::{self, Identity};
use crate::access::roles::{self, Line};
use crate::error::Error;
use crate::operations::command::Operation;
use crate::operations::step::{Effect, Step};
use crate::registry::names::check_label;
use crate::registry::{configuration, layout};
use crate::state::State;
use crate::text;
use crate::tree::path::{self, excerpt, is_within};

/// Validates the data that `operation` writes to the znodes that store roles, users, tokens and the access
/// policy. Writes to other znodes always pass. `check_spelling` checks each identity that a role gains.
///
/// # Errors
/// Returns `BadArguments` if the data is invalid. The message describes the first problem found.
pub fn check_write(
    state: &State,
    operation: &Operation,
    check_spelling: fn(&Identity) -> Result<(), String>,
) -> Result<(), Error> {
    operation.written_data().try_for_each(|(path, data)| check_node(state, path, data, check_spelling))
}

/// Rejects a write that would delete the policy, a role or an account as part of something else. Deleting any of
/// them can widen access, so it takes a request that names one node.
///
/// # Errors
/// `BadArguments`, with the commands that change access.
pub fn check_deletions(state: &State, operation: &Operation) -> Result<(), Error> {
    for step in access_deletions(operation) {
        let is_protected = if step.is_recursive() && step.path != policy::PATH {
            let top = if roles::is_in_roles_subtree(step.path) { step.path } else { roles::ROOT };
            state.scan(top, None).nth(1).is_some()
        } else {
            step.path == policy::PATH || operation.paths().nth(1).is_some()
        };
        if is_protected {
            return Err(protected(step.path));
        }
    }
    Ok(())
}

/// Returns the steps that can delete the policy, a role or an account.
pub fn access_deletions(operation: &Operation) -> impl Iterator<Item = Step<'_>> {
    operation.steps().filter(|step| step.is_client_write() && step.effect == Effect::Change).filter(|step| {
        roles::is_in_roles_subtree(step.path) || step.is_recursive() && is_within(roles::ROOT, step.path)
    })
}

/// Rejects a policy that omits a setting which is in force. The setting would return to its default, which is open.
fn check_policy(current: Policy, data: &[u8]) -> Result<(), Error> {
    let written = Policy::decode(data)?;
    if written != Policy::decode(&[current.to_string().as_bytes(), data].concat())? {
        return Err(Error::bad_arguments(
            "this access policy omits a setting: change it with `quorate policy set`",
        ));
    }
    Ok(())
}

/// Returns the error for a deletion of `path` that would change access as a side effect.
fn protected(path: &str) -> Error {
    Error::bad_arguments(format!(
        "deleting {} would remove the access policy, roles or accounts: change those with `quorate policy`, `role`, \
         `user` and `token`, and delete other subtrees by their own paths",
        excerpt(path)
    ))
}

/// Rejects a new quota on a path that no node can have, or that is never counted.
///
/// # Errors
/// `BadArguments`, with the reason.
pub fn check_quota_paths(state: &State, operation: &Operation) -> Result<(), Error> {
    for (node, _) in operation.written_data().filter(|(node, _)| is_within(node, QUOTA_ROOT)) {
        let is_leaf = node.ends_with("_limits") || node.ends_with("/zookeeper_stats");
        let subtree = &(if is_leaf { path::parent(node) } else { node })[QUOTA_ROOT.len()..];
        // A stored quota can still be changed or lifted.
        if state.node_image(node).is_some() {
            continue;
        }
        let problem = if is_within(subtree, QUOTA_ROOT) || is_within(subtree, path::CONFIG_PATH) {
            "these nodes are never counted"
        } else if state.node_image(subtree).is_some() {
            continue;
        } else if subtree.contains('*') {
            "a quota has no wildcards; a team's budget covers its configuration values"
        } else if check_rule_path(subtree).is_err() {
            "no namespace, service or configuration value can have this name"
        } else {
            continue;
        };
        return Err(Error::bad_arguments(format!(
            "a quota on {:?} cannot match: {problem}",
            excerpt(subtree)
        )));
    }
    Ok(())
}

/// Validates `holder`, an identity that is to be granted a role. A client must be able to authenticate as
/// `holder`, and the identity must fit on one line of the role's definition.
///
/// # Errors
/// Returns `BadArguments` if the identity is invalid. The message omits the identity, which may
/// contain a password.
pub fn check_holder(holder: &Identity) -> Result<(), Error> {
    if holder.id.contains(text::is_control) || holder.id.trim() != holder.id {
        return Err(Error::bad_arguments(
            "an identity must not contain control characters, or start or end with a space",
        ));
    }
    if holder.scheme == "digest"
        && !holder.id.split_once(':').is_some_and(|(_, hash)| acl::is_digest_hash(hash))
    {
        return Err(Error::bad_arguments(
            "a digest identity must be digest:USER:HASH, as `quorate auth` prints it",
        ));
    }
    Ok(())
}

/// Checks that `path`, the path pattern on which a role grants permissions, can match at least one znode.
///
/// # Errors
/// Returns `BadArguments` if a `*` is not at the end of a path segment, or if the path points
/// into the service registry or the configuration store and contains a name that is not valid there.
pub fn check_rule_path(path: &str) -> Result<(), Error> {
    let cannot_match = |problem: &str| {
        Error::bad_arguments(format!("the rule for {:?} cannot match: {problem}", excerpt(path)))
    };
    if path.split('/').any(|name| name.strip_suffix('*').unwrap_or(name).contains('*')) {
        return Err(cannot_match("* is allowed only as a whole name or at the end of one, as in shop.*"));
    }
    // Returns the first `count` names below `root`. A prefix is completed to a name that it matches.
    let samples = |root: &str, count: usize| -> Vec<String> {
        let below = path.strip_prefix(root).and_then(|rest| rest.strip_prefix('/'));
        below
            .into_iter()
            .flat_map(|rest| rest.split('/').take(count))
            .map(|name| name.replace('*', "a"))
            .collect()
    };
    for name in samples(layout::ROOT, 2) {
        check_label("name", &name).map_err(|_| {
            cannot_match("namespace and service names must be DNS labels (a-z, 0-9, hyphens inside)")
        })?;
    }
    for name in samples(configuration::ROOT, 1) {
        configuration::path(&name).map_err(|_| {
            cannot_match("configuration names must be DNS labels (a-z, 0-9, hyphens inside) joined by dots")
        })?;
    }
    Ok(())
}

fn check_node(
    state: &State,
    path: &str,
    data: &[u8],
    check_spelling: fn(&Identity) -> Result<(), String>,
) -> Result<(), Error> {
    match path.rsplit_once('/').unwrap_or_default() {
        _ if path == policy::PATH => check_policy(state.access().policy(), data),
        (accounts::USERS, _) if !data.starts_with(b"$argon2id$") => {
            Err(Error::bad_arguments("a user's node must contain an Argon2id hash: use `quorate user`"))
        }
        (accounts::TOKENS, _) if Token::decode(data).is_none() => Err(Error::bad_arguments(
            "the node's data is not a valid token record: manage tokens with `quorate token`",
        )),
        (teams::ROOT, _) => Budget::decode(data).map(drop),
        (roles::ROOT, role) => {
            let known: BTreeSet<String> = state.access().lines_of(role).iter().map(Line::to_string).collect();
            // Apply rejects the lines that cannot be parsed.
            let mut added = roles::lines(data).flatten().filter(|line| !known.contains(&line.to_string()));
            added.try_for_each(|line| match &line {
                Line::Holder(holder) => {
                    check_holder(holder)?;
                    check_spelling(holder).map_err(Error::bad_arguments)
                }
                Line::Allows { path, .. } => check_rule_path(path),
            })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_that_can_match_are_accepted() {
        for path in
            ["/", "/apps/*/Settings", "/apps/shop-*", "/quorate/config/shop.*", "/quorate/registry/*/web-*"]
        {
            assert_eq!(check_rule_path(path), Ok(()), "{path}");
        }
        for path in [
            "/apps/**",
            "/apps/*.prod",
            "/apps/a*b/c",
            "/quorate/config/shop.",
            "/quorate/config/Shop.*",
            "/quorate/registry/shop.*",
            "/quorate/registry/shop/Web",
        ] {
            assert!(check_rule_path(path).is_err(), "{path}");
        }
    }
}
