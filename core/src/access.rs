//! Indexes the permissions that roles grant on nodes, as a trie of path segments.
//!
//! ```text
//!   /apps ─ web ──▶ role web: cdrw     once a role names a path, that path and its subtree are
//!         └ * ─ settings ──▶ ops: r    accessible only to callers with a role that covers them
//! ```

use std::collections::BTreeMap;

use crate::acl::{self, AclEntry, Identity, Permissions};
use crate::roles::{Line, lines};

/// The path permissions of all roles.
#[derive(Debug, Default)]
pub struct Access {
    /// For each role (by index), the identities that hold the role. Roles that grant no path permissions are
    /// omitted.
    holders: Vec<Vec<AclEntry>>,
    root: TrieNode,
}

#[derive(Debug, Default)]
struct TrieNode {
    /// The permissions that each role (by index) has on this path and its subtree.
    allowed: Vec<(usize, Permissions)>,
    named: BTreeMap<String, TrieNode>,
    /// The child for the wildcard segment `*`.
    any: Option<Box<TrieNode>>,
}

impl Access {
    /// Adds a role to the index. `data` is the role's definition, as stored in the role's znode.
    pub fn add(&mut self, data: &[u8]) {
        let (role, mut holders, mut has_paths) = (self.holders.len(), Vec::new(), false);
        for line in lines(data).flatten() {
            match line {
                Line::Holder(Identity { scheme, id }) => {
                    holders.push(AclEntry { permissions: Permissions::READ, scheme, id });
                }
                Line::Allows { permissions, path } => {
                    has_paths = true;
                    let mut node = &mut self.root;
                    for name in names(&path) {
                        node = match name {
                            "*" => node.any.get_or_insert_default(),
                            name => node.named.entry(name.into()).or_default(),
                        };
                    }
                    node.allowed.push((role, permissions));
                }
            }
        }
        if has_paths {
            self.holders.push(holders);
        }
    }

    /// Returns whether no role grants permissions on any path.
    pub fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    /// Returns whether roles grant these identities one of the `requested` permissions on `path`. A path that no
    /// role covers is open to all callers.
    pub fn permits(&self, path: &str, requested: Permissions, identities: &[Identity]) -> bool {
        if self.is_empty() || identities.iter().any(|caller| caller.scheme == Identity::SUPER) {
            return true;
        }
        let mut is_open = true;
        let mut nodes = vec![&self.root];
        let mut names = names(path);
        while !nodes.is_empty() {
            for (role, permissions) in nodes.iter().flat_map(|node| &node.allowed) {
                is_open = false;
                let holders = &self.holders[*role];
                // A role without holders must match no caller, but `acl::permits` treats an empty list as
                // open to all.
                if permissions.intersects(requested)
                    && !holders.is_empty()
                    && acl::permits(holders, Permissions::READ, identities)
                {
                    return true;
                }
            }
            let Some(name) = names.next() else { break };
            nodes = nodes
                .into_iter()
                .flat_map(|node| node.named.get(name).into_iter().chain(node.any.as_deref()))
                .collect();
        }
        is_open
    }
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
        let may =
            |access: &Access, name: &str, requested, path: &str| access.permits(path, requested, &who(name));
        let (read, write) = (Permissions::READ, Permissions::WRITE);
        access.add(b"x509:CN=root");
        assert!(may(&access, "web", write, "/apps"), "no role names a path");
        access.add(b"x509:CN=web\ncdrw /apps/web\n");
        access.add(b"x509:CN=ops\nr /apps\nw /apps/*/settings");
        access.add(b"rw /nobodys");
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
        assert!(access.permits("/nobodys", write, &[Identity::superuser()]));
        access.add(b"x509:CN=all\nr /");
        assert!(!may(&access, "web", read, "/other") && may(&access, "all", read, "/other"));
    }
}
