//! Selects the nodes of a copy: one subtree and, optionally, its quota nodes.
//! The rest of `/zookeeper` is never copied.

use quorate_core::access::policy;
use quorate_core::access::roles::{admin_only_below, is_admin_only};
use quorate_core::access::tenants::QUOTA_ROOT;
use quorate_core::tree::path::{self, is_within};

/// The system subtree, of which only quotas are ever copied.
pub const SYSTEM_ROOT: &str = "/zookeeper";

/// The set of nodes that a copy covers.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The root of the subtree.
    pub top: String,
    /// The root of the part of ZooKeeper's quota tree (`/zookeeper/quota`) that is also copied, if any.
    quotas: Option<String>,
    /// The roots of the subtrees that are left out.
    pub excluded: Vec<&'static str>,
}

impl Scope {
    /// Creates a scope for the subtree at `top`. It includes quota nodes only if `top` itself is in the quota
    /// tree.
    pub fn subtree(top: &str) -> Scope {
        let quotas = is_within(top, QUOTA_ROOT).then(|| top.to_owned());
        Scope { top: top.to_owned(), quotas, excluded: Vec::new() }
    }

    /// Like [`Scope::subtree`], but excludes the subtrees that store roles and links to other clusters. They hold
    /// secrets that no ACL protects, and writing them could bring back revoked access. Such a
    /// subtree is copied only if `top` is its root or lies inside it, and the access policy only if `top` is its node.
    pub fn without_access(top: &str) -> Scope {
        let mut excluded: Vec<&str> = admin_only_below(top).collect();
        if is_admin_only(top) && top != policy::PATH && is_within(policy::PATH, top) {
            excluded.push(policy::PATH);
        }
        Scope { excluded, ..Scope::subtree(top) }
    }

    /// Covers the subtree at `top`, and the quotas of all nodes in it.
    pub fn with_quotas(top: &str) -> Scope {
        let own = Scope::subtree(top);
        Scope { quotas: own.quotas.or(Some(format!("{QUOTA_ROOT}{}", top.trim_end_matches('/')))), ..own }
    }

    /// Returns whether the node at `path` is one of the nodes to copy.
    pub fn contains(&self, path: &str) -> bool {
        match is_user_path(path) {
            true => is_within(path, &self.top) && !self.excluded.iter().any(|root| is_within(path, root)),
            false => path != QUOTA_ROOT && self.quotas.as_ref().is_some_and(|quotas| is_within(path, quotas)),
        }
    }

    /// Returns the roots of the subtrees that this scope covers: `top`, followed by the root of the copied
    /// quota nodes if there is a separate one.
    pub fn roots(&self) -> Vec<&str> {
        let quotas = self.quotas.as_deref().filter(|quotas| *quotas != self.top);
        std::iter::once(self.top.as_str()).chain(quotas).collect()
    }
}

/// Returns the ancestors of `path`, outermost first. The root and the reserved system nodes are omitted,
/// because they exist in every cluster.
pub fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(index, _)| &path[..index]).filter(|path| !path::is_reserved(path))
}

/// Returns whether `path` is outside the `/zookeeper` system subtree.
pub fn is_user_path(path: &str) -> bool {
    !is_within(path, SYSTEM_ROOT)
}
