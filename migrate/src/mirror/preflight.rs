//! Works out what a copy with ordinary writes would change, and whether the caller may make every change. A copy
//! runs this first, so that it does not stop halfway at a node that it may not write.

use std::collections::BTreeMap;

use quorate::{AclEntry, Client, Identity, Permissions};
use quorate_backup::{Error, Result};
use quorate_core::access::acl;
use quorate_core::access::roles;
use quorate_core::cluster::version::ClusterVersion;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::tree::path::parent;

use super::compare::read_tree;
use super::outcome::{Action, Change};
use super::progress::CopyOptions;
use super::scope::ancestors;
use super::tree_handle::{Ancestor, Node, TreeHandle, is_masked};

/// The maximum number of writes in one trial transaction, which tests permissions and never commits.
const PROBES_MAX: usize = 200;

/// The persistent nodes of both trees, by path, and the changes that make the target a copy.
#[derive(Debug)]
pub(super) struct Preflight {
    /// The subtree, and those of its ancestors that the target lacks.
    pub source: BTreeMap<String, Node>,
    target: BTreeMap<String, Node>,
    pub changes: Vec<Change>,
    /// The missing ancestors that the caller may not read in the source.
    pub placeholders: Vec<String>,
}

impl Preflight {
    /// Reads both trees.
    pub async fn read(
        from: &TreeHandle<'_>,
        to: &TreeHandle<'_>,
        options: &CopyOptions,
    ) -> Result<Preflight> {
        let top = options.path.as_str();
        let (mut source, mut target) = (BTreeMap::new(), BTreeMap::new());
        tokio::try_join!(
            read_tree(from, top, true, |path, node| drop(source.insert(path, node))),
            read_tree(to, top, false, |path, node| drop(target.insert(path, node))),
        )?;
        let deleted = target.keys().filter(|path| options.delete && !source.contains_key(*path));
        let mut changes: Vec<Change> =
            deleted.map(|path| Change { action: Action::Delete, path: path.clone() }).collect();
        let mut placeholders = Vec::new();
        if !target.contains_key(top) && source.contains_key(top) {
            for path in ancestors(top).collect::<Vec<_>>().into_iter().rev().chain(["/"]) {
                match to.ancestor(path).await? {
                    Ancestor::Found(node) => drop(target.insert(path.to_owned(), node)),
                    Ancestor::Missing => {
                        let node = match from.ancestor(path).await? {
                            Ancestor::Found(node) if !node.acl.iter().any(is_masked) => node,
                            _ => {
                                placeholders.push(path.to_owned());
                                Node { acl: AclEntry::open(), ..Node::default() }
                            }
                        };
                        source.insert(path.to_owned(), node);
                        continue;
                    }
                    // The caller may be allowed to create children without being allowed to read the ACL.
                    Ancestor::Denied => {}
                }
                break;
            }
        }
        changes.extend(source.iter().filter_map(|(path, node)| {
            let action = match target.get(path) {
                None => Action::Create,
                Some(live) if (&live.data, &live.acl) != (&node.data, &node.acl) => Action::Change,
                Some(_) => return None,
            };
            Some(Change { action, path: path.clone() })
        }));
        Ok(Preflight { source, target, changes, placeholders })
    }

    /// Returns errors for the planned changes that the target cluster would reject if `client` made them.
    /// Each error names the node's path.
    pub async fn rejections(
        &self,
        client: &Client,
        cluster_version: ClusterVersion,
    ) -> Result<Vec<Rejection>> {
        let identities = client.identities().await.map_err(|error| Error::from_client(&error, ""))?;
        let rejected =
            self.changes.iter().filter_map(|change| self.check(change, &identities, cluster_version).err());
        let rejected: Vec<Rejection> = rejected.collect();
        // The roles are not readable for most callers, so only the cluster can evaluate them.
        let has_roles = !matches!(client.exists(roles::ROOT).await, Ok(None));
        if rejected.is_empty() && has_roles { self.probe(client).await } else { Ok(rejected) }
    }

    /// Checks that the ACLs allow a caller with `identities` to make `change`. Parents are copied before
    /// their children, so the check uses the parent's ACL from the source if the parent is copied too.
    fn check(
        &self,
        change: &Change,
        identities: &[Identity],
        cluster_version: ClusterVersion,
    ) -> Result<(), Rejection> {
        let path = &change.path;
        let require = |node: Option<&Node>, permission, to: &str| match node {
            Some(node) if !acl::permits(&node.acl, permission, identities) => {
                Err(Rejection::new(ErrorKind::NoAuth, format!("{path}: the ACL does not allow you to {to}")))
            }
            _ => Ok(()),
        };
        // A parent gets its ACL before its children are written.
        let above = self.source.get(parent(path)).or_else(|| self.target.get(parent(path)));
        let (Some(node), live) = (self.source.get(path), self.target.get(path)) else {
            return require(above, Permissions::DELETE, "delete the node");
        };
        if let Err(error) = acl::resolve(&node.acl, &[], cluster_version) {
            return Err(Rejection::new(error.kind, format!("{path}: {}", error.detail)));
        }
        if live.is_none() {
            require(above, Permissions::CREATE, "create the node")?;
        }
        require(live.filter(|live| live.data != node.data), Permissions::WRITE, "set the data")?;
        require(live.filter(|live| live.acl != node.acl), Permissions::ADMIN, "set the ACL")?;
        require(Some(node), Permissions::READ, "read the node after it is copied")?;
        let has_digest = node.acl.iter().any(|entry| entry.scheme == "digest");
        require(has_digest.then_some(node), Permissions::ADMIN, "read the node's ACL after it is copied")
    }

    /// Asks the cluster whether the caller may make the planned changes, without writing anything. The
    /// changes are sent in transactions that end with a failing precondition, so they never commit. Changes
    /// that depend on earlier ones are skipped. Returns the first permission error of each transaction.
    async fn probe(&self, client: &Client) -> Result<Vec<Rejection>> {
        let is_independent = |Change { action, path }: &&Change| {
            let is_parent_kept = || {
                self.source
                    .get(parent(path))
                    .is_none_or(|node| self.target.get(parent(path)).is_some_and(|live| live.acl == node.acl))
            };
            match action {
                Action::Create => is_parent_kept(),
                Action::Change => {
                    self.source.get(path).map(|node| &node.data)
                        != self.target.get(path).map(|node| &node.data)
                }
                Action::Delete => {
                    is_parent_kept() && self.target.get(path).is_some_and(|node| node.children.is_empty())
                }
            }
        };
        let independent: Vec<&Change> = self.changes.iter().filter(is_independent).collect();
        let mut rejected = Vec::new();
        for changes in independent.chunks(PROBES_MAX) {
            let probes =
                changes.iter().fold(client.transaction(), |probes, Change { action, path }| match action {
                    Action::Create => probes.create(path, ""),
                    Action::Change => probes.set(path, ""),
                    Action::Delete => probes.delete(path),
                });
            // The root always exists, so the transaction never commits.
            match probes.guard_absent("/").send().await {
                Err(quorate::Error::Refused { error, .. }) => {
                    let denied = error.operation.and_then(|index| changes.get(index as usize));
                    rejected.extend(denied.filter(|_| error.kind == ErrorKind::NoAuth).map(|change| {
                        Rejection::new(
                            ErrorKind::NoAuth,
                            format!("{}: none of your roles permits writing the node", change.path),
                        )
                    }));
                }
                Err(error) => return Err(Error::from_client(&error, "")),
                Ok(_) => {}
            }
        }
        Ok(rejected)
    }
}
