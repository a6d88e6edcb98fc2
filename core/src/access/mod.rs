//! An in-memory index for authorizing requests. It holds the roles and the access policy, and is rebuilt
//! whenever one of them changes.
//!
//! A role has rules, each of which grants permissions on a subtree. Once any rule covers a path, a caller
//! needs a role that grants access to that path. The rules are indexed in a trie of path segments:
//!
//! ```text
//!   /apps ─ web ──▶ role web: create, delete, read and write
//!         └ * ─ settings ──▶ role ops: read
//! ```
//!
//! - [`policy`] defines the cluster-wide access settings, such as whether to deny access by default.
//! - [`accounts`] defines users and tokens, and [`jwt`] the identities from other issuers' tokens.
//! - [`teams`] defines the budgets of the teams that share a cluster.
//! - [`validation`] rejects rules that can match no node, and identities that can match no client.
//!
//! The roles are stored as znodes below `/quorate/roles`. The policy, users and tokens are in the same
//! subtree, below [`ROOT`]. Since cluster version 2, writing to `/quorate/roles` requires the admin role, and
//! reading it requires the operator role.

pub mod accounts;
pub mod acl;
pub(crate) mod acl_table;
pub mod jwt;
pub mod network;
pub mod policy;
pub mod roles;
pub mod teams;
pub mod tenants;
pub mod validation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::policy::Policy;
use self::teams::{Payer, Teams};
use crate::access::acl::{AclEntry, Identity, Permissions};
use crate::access::roles::{Line, Role, lines};
use crate::cluster::version::ClusterVersion;

/// The path of the znode under which the access policy, user accounts and tokens are stored.
pub const ROOT: &str = "/quorate/roles/.access";

/// An in-memory index of all roles and the access policy, used to authorize requests.
#[derive(Debug, Default)]
pub struct Access {
    policy: Policy,
    cluster_version: ClusterVersion,
    roles: Vec<IndexedRole>,
    /// Maps each role's name to the role's position in `roles`.
    by_name: BTreeMap<String, usize>,
    rules: Vec<Rule>,
    /// The ids of all `digest` identities that hold a role.
    digests: BTreeSet<String>,
    root: TrieNode,
    pub(crate) teams: Teams,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct IndexedRole {
    lines: Vec<Line>,
    /// The identities that are granted this role. A caller's identity must match one of them exactly.
    exact: BTreeSet<Identity>,
    /// The patterns, such as IP networks, that grant this role to every identity that matches them.
    patterns: Vec<AclEntry>,
}

/// A role's permissions on a subtree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The name of the role.
    pub role: String,
    /// The permissions granted.
    pub permissions: Permissions,
    /// The root of the subtree, which may contain wildcards.
    pub path: String,
    role_index: usize,
}

/// The result of checking a request against the path rules of all roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    /// The caller is the superuser, to whom rules do not apply.
    Superuser,
    /// This rule grants the request.
    Granted(&'a Rule),
    /// The request is denied: rules cover the path, but none grants the caller the requested permission. The
    /// value is one of the rules that cover the path.
    Restricted(&'a Rule),
    /// No rule covers the path, so the policy's default applies.
    NoRule,
}

#[derive(Debug, Default)]
struct TrieNode {
    /// The rules (by index) for this path and its subtree.
    rules: Vec<usize>,
    /// The indexes of the roles that grant permissions on some path below this trie node.
    roles_below: BTreeSet<usize>,
    named: BTreeMap<String, TrieNode>,
    /// The child nodes for wildcard path segments of the form `PREFIX*`, keyed by prefix. The segment `*` has
    /// the empty prefix.
    prefixed: BTreeMap<String, TrieNode>,
    /// The lengths of the keys of `prefixed`, so that a lookup does not scan all prefixes.
    prefix_lengths: BTreeSet<usize>,
}

impl Access {
    /// Creates an index without roles.
    pub(crate) fn new(policy: Policy, cluster_version: ClusterVersion) -> Access {
        Access { policy, cluster_version, ..Access::default() }
    }

    /// Adds a role to the index. `data` is the role's definition, as stored in the role's znode.
    pub(crate) fn add(&mut self, name: &str, data: &[u8]) {
        let (role_index, mut role) = (self.roles.len(), IndexedRole::default());
        for line in lines(data).flatten() {
            match line.clone() {
                Line::Holder(Identity { scheme, id })
                    if matches!(scheme.as_str(), "world" | "ip")
                        || acl::has_prefixes(&scheme) && id.ends_with('*') =>
                {
                    role.patterns.push(AclEntry { permissions: Permissions::READ, scheme, id });
                }
                Line::Holder(holder) if !self.cluster_version.counts_holder(&holder.scheme) => {}
                Line::Holder(holder) => {
                    if holder.scheme == "digest" {
                        self.digests.insert(holder.id.clone());
                    }
                    role.exact.insert(holder);
                }
                Line::Allows { permissions, path } => {
                    self.add_rule(Rule { role: name.into(), permissions, path, role_index });
                }
            }
            role.lines.push(line);
        }
        self.by_name.insert(name.into(), role_index);
        self.roles.push(role);
    }

    fn add_rule(&mut self, rule: Rule) {
        // Without prefixes, only a whole segment can be a wildcard.
        let has_prefixes = self.cluster_version.supports_access_policy();
        let mut node = &mut self.root;
        for name in names(&rule.path) {
            node.roles_below.insert(rule.role_index);
            node = match name.strip_suffix('*').filter(|prefix| prefix.is_empty() || has_prefixes) {
                Some(prefix) => {
                    node.prefix_lengths.insert(prefix.len());
                    node.prefixed.entry(prefix.into()).or_default()
                }
                None => node.named.entry(name.into()).or_default(),
            };
        }
        node.rules.push(self.rules.len());
        self.rules.push(rule);
    }

    /// Returns whether `self` and `other` were built from the same roles, access policy and cluster version.
    pub(crate) fn is_same(&self, other: &Access) -> bool {
        (self.policy, self.cluster_version, &self.by_name, &self.roles, &self.teams)
            == (other.policy, other.cluster_version, &other.by_name, &other.roles, &other.teams)
    }

    /// Returns the access policy.
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// Returns whether every path is open to all callers, as far as roles are concerned.
    pub fn is_open(&self) -> bool {
        self.rules.is_empty() && !self.policy.denies_by_default
    }

    /// Returns the parsed lines of a role's definition. Each line either assigns the role to an identity or
    /// grants permissions on a path. Returns an empty slice for an unknown role.
    pub fn lines_of(&self, role: &str) -> &[Line] {
        self.by_name.get(role).map_or(&[], |index| &self.roles[*index].lines)
    }

    /// Returns the caller's most privileged built-in role.
    pub fn built_in_role(&self, identities: &[Identity]) -> Option<Role> {
        let is_held = |role: &Role| {
            self.by_name.get(role.name()).is_some_and(|index| self.roles[*index].is_held_by(identities))
        };
        if is_superuser(identities) { Some(Role::Admin) } else { Role::ALL.into_iter().rev().find(is_held) }
    }

    /// Returns the teams that have a budget.
    pub fn teams(&self) -> &Teams {
        &self.teams
    }

    /// Returns whether any role names this identity.
    pub(crate) fn names(&self, identity: &Identity) -> bool {
        self.roles.iter().any(|role| role.is_held_by(std::slice::from_ref(identity)) && !role.is_held_by(&[]))
    }

    /// Returns the team that a caller belongs to. Of several, one that names the caller exactly comes before one
    /// that matches it by a pattern, and then the first by name.
    pub fn team_of(&self, identities: &[Identity]) -> Option<&Arc<str>> {
        let teams = self.teams.budgets().keys();
        let mut roles = teams.filter_map(|team| Some((team, &self.roles[*self.by_name.get(&**team)?])));
        let exact = roles.clone().find(|(_, role)| identities.iter().any(|own| role.exact.contains(own)));
        let (team, _) = exact.or_else(|| roles.find(|(_, role)| role.is_held_by(identities)))?;
        // An admin who has joined a team to read its data must not be locked out with that team.
        (self.built_in_role(identities) != Some(Role::Admin)).then_some(team)
    }

    /// Returns who is charged for what a caller holds, or `None` for the member itself and its admin socket.
    pub fn payer_of(&self, identities: &[Identity]) -> Option<Payer> {
        let address = identities.iter().find(|identity| identity.scheme == "ip")?.id.parse().ok()?;
        Some(match self.team_of(identities) {
            Some(team) => Payer::Team(team.clone()),
            None if self.built_in_role(identities) == Some(Role::Admin) => Payer::Admin(address),
            None => Payer::Address(address),
        })
    }

    /// Returns what the caller's roles grant, as pairs of permissions and the path that they apply to.
    pub fn rules_of(&self, identities: &[Identity]) -> BTreeSet<(Permissions, &str)> {
        let is_held: Vec<bool> = self.roles.iter().map(|role| role.is_held_by(identities)).collect();
        let held = self.rules.iter().filter(|rule| is_held[rule.role_index]);
        held.map(|rule| (rule.permissions, rule.path.as_str())).collect()
    }

    /// Verifies a `digest` id (`user:hash`) against the `digest` identities listed in roles. Returns whether
    /// the password hash matches, or `None` if no role lists that user.
    pub fn verify_digest(&self, id: &str) -> Option<bool> {
        let user = &id[..=id.find(':')?];
        let first = self.digests.range(user.to_owned()..).next()?;
        first.starts_with(user).then(|| self.digests.contains(id))
    }

    /// Looks for a rule that grants these identities one of the `requested` permissions on `path`.
    pub fn decide(&self, path: &str, requested: Permissions, identities: &[Identity]) -> Decision<'_> {
        if is_superuser(identities) {
            return Decision::Superuser;
        }
        let mut decision = Decision::NoRule;
        for rule in self.rules_on(path).map(|index| &self.rules[index]) {
            if rule.permissions.intersects(requested) && self.roles[rule.role_index].is_held_by(identities) {
                return Decision::Granted(rule);
            }
            decision = Decision::Restricted(rule);
        }
        decision
    }

    /// Returns whether a rule or the default lets a caller without a built-in role read `path`.
    pub fn permits_read(&self, path: &str, identities: &[Identity]) -> bool {
        match self.decide(path, Permissions::READ, identities) {
            Decision::Superuser | Decision::Granted(_) => true,
            Decision::Restricted(_) => false,
            Decision::NoRule => !self.policy.denies_by_default,
        }
    }

    /// Returns whether the rules let a client without a credential read `path` and everything below it.
    pub fn is_subtree_public(&self, path: &str) -> bool {
        let may_be_below = |rule: &&Rule| {
            let mut patterns = names(&rule.path);
            names(path).all(|name| {
                patterns.next().is_some_and(|pattern| {
                    pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
                })
            })
        };
        self.permits_read(path, &[])
            && self.rules.iter().filter(may_be_below).all(|rule| self.permits_read(&rule.path, &[]))
    }

    /// Returns whether the same rules cover both paths, so that [`Access::decide`] treats them alike.
    pub(crate) fn has_same_rules(&self, one: &str, other: &str) -> bool {
        self.rules.is_empty() || self.rules_on(one).eq(self.rules_on(other))
    }

    /// Returns the indexes of the rules that cover `path`, from the root down.
    fn rules_on(&self, path: &str) -> impl Iterator<Item = usize> {
        let mut names = names(path);
        let levels = std::iter::successors(Some(vec![&self.root]), move |nodes| {
            let name = names.next()?;
            let below: Vec<&TrieNode> = nodes.iter().copied().flat_map(|node| node.matching(name)).collect();
            (!below.is_empty()).then_some(below)
        });
        levels.flatten().flat_map(|node| node.rules.iter().copied())
    }

    /// Returns whether the caller may traverse `path`, that is, see that the node exists. A caller may
    /// traverse `/` and the ancestors of any subtree that its roles grant access to.
    ///
    /// When the policy denies access by default, clients need traversal to find or create their own nodes.
    /// When the policy allows access by default, the result is always `false`.
    pub fn is_traversable(&self, path: &str, identities: &[Identity]) -> bool {
        if !self.policy.denies_by_default {
            return false;
        }
        let mut nodes = vec![&self.root];
        for name in names(path) {
            nodes = nodes.into_iter().flat_map(|node| node.matching(name)).collect();
        }
        let mut roles = nodes.iter().flat_map(|node| &node.roles_below);
        path == "/" || roles.any(|role| self.roles[*role].is_held_by(identities))
    }
}

impl Rule {
    /// Returns whether this rule's path has a wildcard segment with a non-empty prefix, such as `web-*`.
    pub fn has_prefix(&self) -> bool {
        names(&self.path).any(|name| name.len() > 1 && name.ends_with('*'))
    }
}

impl IndexedRole {
    fn is_held_by(&self, identities: &[Identity]) -> bool {
        // `acl::permits` treats an empty list as open to all.
        identities.iter().any(|identity| self.exact.contains(identity))
            || !self.patterns.is_empty() && acl::permits(&self.patterns, Permissions::READ, identities)
    }
}

impl TrieNode {
    /// Returns the children that match the path segment `name`.
    fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a TrieNode> {
        let prefixed =
            self.prefix_lengths.iter().filter_map(move |length| self.prefixed.get(name.get(..*length)?));
        self.named.get(name).into_iter().chain(prefixed)
    }
}

fn is_superuser(identities: &[Identity]) -> bool {
    identities.iter().any(|caller| caller.scheme == Identity::SUPER)
}

fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_named_by_a_role_is_restricted_to_role_holders() {
        let mut access = Access::default();
        let who = |name: &str| [Identity { scheme: "x509".into(), id: format!("CN={name}") }];
        let may = |access: &Access, name: &str, requested, path: &str| {
            !matches!(access.decide(path, requested, &who(name)), Decision::Restricted(_))
        };
        let (read, write) = (Permissions::READ, Permissions::WRITE);
        access.add("role-1", b"x509:CN=root");
        assert!(may(&access, "web", write, "/apps"), "no role names a path");
        access.add("role-2", b"x509:CN=web\ncdrw /apps/web\n");
        access.add("role-3", b"x509:CN=ops\nr /apps\nw /apps/*/settings");
        access.add("role-4", b"rw /nobodys");
        for (name, requested, path, expected) in [
            ("web", write, "/apps/web", true),
            ("web", write, "/apps/web/a/b", true),
            ("web", read, "/apps", false),
            ("web", read, "/apps/webs", false),
            ("web", Permissions::ADMIN, "/apps/web", false),
            ("web", read, "/", true),
            ("web", write, "/other", true),
            ("ops", read, "/apps/web/a", true),
            ("ops", write, "/apps/web/a", false),
            ("ops", write, "/apps/shop/settings/b", true),
            ("ops", write, "/apps/shop", false),
            ("nobody", read, "/apps/web", false),
            ("nobody", read, "/nobodys/a", false),
        ] {
            assert_eq!(may(&access, name, requested, path), expected, "{name} {requested:?} {path}");
        }
        assert_eq!(access.decide("/nobodys", write, &[Identity::superuser()]), Decision::Superuser);
        access.add("role-5", b"x509:CN=all\nr /");
        assert!(!may(&access, "web", read, "/other") && may(&access, "all", read, "/other"));
    }
}
