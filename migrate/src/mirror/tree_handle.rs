//! A common interface to the source and target of a copy: a ZooKeeper ensemble, a Quorate cluster or a
//! read-only backup.

use std::collections::BTreeSet;
use std::future::IntoFuture;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate::{AclEntry, ErrorKind};
use quorate_backup::{Error, Result};
use quorate_core::state::State;
use quorate_core::tree::path::{last_name, parent};

use super::backup_tree::{BackupTree, read_only_error};
#[cfg(test)]
use super::memory::MemoryTree;
use crate::zookeeper;

/// The source or target of a copy.
#[derive(Debug)]
pub(super) struct TreeHandle<'a> {
    tree: Tree<'a>,
    /// The paths of the persistent nodes that have been read from this tree.
    seen: Mutex<BTreeSet<String>>,
    /// The roots of the subtrees to skip in a traversal. They are removed from their parents' lists of
    /// children.
    hidden: Vec<&'static str>,
}

#[derive(Debug)]
enum Tree<'a> {
    ZooKeeper(&'a zookeeper::Client),
    /// A session with a Quorate cluster. The mutex lets [`TreeHandle::reconnect`] replace the session when it
    /// expires.
    Quorate(Mutex<quorate::Client>),
    Backup(Box<BackupTree>),
    #[cfg(test)]
    Memory(MemoryTree),
}

/// The fields of a node that are needed to copy it to another tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Node {
    pub data: Bytes,
    pub acl: Vec<AclEntry>,
    pub children: Vec<String>,
    pub is_ephemeral: bool,
}

/// What is known about a node that the caller need not be allowed to read.
pub(super) enum Ancestor {
    Missing,
    Denied,
    Found(Node),
}

impl<'a> TreeHandle<'a> {
    /// Wraps a session with a ZooKeeper ensemble.
    pub fn zookeeper(client: &'a zookeeper::Client) -> Self {
        TreeHandle::of(Tree::ZooKeeper(client))
    }

    /// Wraps a session with a Quorate cluster.
    pub fn quorate(client: quorate::Client) -> Self {
        TreeHandle::of(Tree::Quorate(Mutex::new(client)))
    }

    /// Wraps a state restored from a backup.
    pub fn backup(state: State) -> Self {
        TreeHandle::of(Tree::Backup(Box::new(BackupTree(state))))
    }

    /// Wraps an in-memory test tree.
    #[cfg(test)]
    pub fn memory(tree: MemoryTree) -> Self {
        TreeHandle::of(Tree::Memory(tree))
    }

    fn of(tree: Tree<'a>) -> Self {
        TreeHandle { tree, seen: Mutex::default(), hidden: Vec::new() }
    }

    /// Hides the subtrees at `roots` from a traversal.
    pub fn without(self, roots: &[&'static str]) -> Self {
        TreeHandle { hidden: roots.to_vec(), ..self }
    }

    /// Returns the session, if this is a Quorate cluster.
    pub fn session(&self) -> Option<quorate::Client> {
        match &self.tree {
            Tree::Quorate(client) => Some(session(client)),
            _ => None,
        }
    }

    /// Opens a new session with the cluster if the old one has expired.
    pub async fn reconnect(&self) -> Result {
        if let Tree::Quorate(client) = &self.tree {
            let successor =
                session(client).ensure_session().await.map_err(|error| Error::from_client(&error, ""))?;
            *client.lock() = successor;
        }
        Ok(())
    }

    /// Locks and returns the paths of the persistent nodes that have been read from this tree. A caller that
    /// learns that a node was deleted must remove its path from the set.
    pub fn seen(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.seen.lock()
    }

    /// Reads a node's data, ACL and children. Returns `None` if the node does not exist.
    pub async fn read(&self, path: &str) -> Result<Option<Node>> {
        let mut node = self.fetch(path).await?;
        if let Some(node) = &mut node {
            for root in self.hidden.iter().filter(|root| parent(root) == path) {
                node.children.retain(|child| child != last_name(root));
            }
        }
        if node.as_ref().is_some_and(|node| !node.is_ephemeral) {
            self.seen().insert(path.to_owned());
        }
        Ok(node)
    }

    /// Reads a node above the one to copy. Does not record it as seen.
    pub async fn ancestor(&self, path: &str) -> Result<Ancestor> {
        let node = match &self.tree {
            Tree::ZooKeeper(client) => match fetch_from(client, path).await {
                Err(zookeeper::Error::Rejected(ErrorKind::NoAuth)) => return Ok(Ancestor::Denied),
                node => node.map_err(|error| zookeeper_failure(&error, path)),
            },
            _ => self.fetch(path).await,
        };
        match node {
            Err(error) if error.is(ErrorKind::NoAuth) => Ok(Ancestor::Denied),
            node => Ok(node?.map_or(Ancestor::Missing, Ancestor::Found)),
        }
    }

    /// Returns the names of a node's children, or `None` if reading fails. Does not record the node as seen.
    pub async fn children(&self, path: &str) -> Option<Vec<String>> {
        Some(self.fetch(path).await.ok()?.map(|node| node.children).unwrap_or_default())
    }

    /// Reads a node as [`read`](TreeHandle::read) does. Fails if the digests of its ACL are masked, because such
    /// a node can be neither copied nor compared.
    pub async fn read_unmasked(&self, path: &str) -> Result<Option<Node>> {
        let node = self.read(path).await?;
        let is_copied = node.as_ref().filter(|node| !node.is_ephemeral);
        if is_copied.is_some_and(|node| node.acl.iter().any(is_masked)) {
            return Err(self.masked(path));
        }
        Ok(node)
    }

    fn masked(&self, path: &str) -> Error {
        let problem = format!("cannot copy the node: {MASKED}");
        match &self.tree {
            Tree::ZooKeeper(_) => Error::other(format!("ZooKeeper: {path}: {problem}")).with_hint(AUTH_HINT),
            _ => {
                let error = quorate_core::error::Error::new(ErrorKind::NoAuth, format!("{path}: {problem}"));
                Error::from_cluster(&error, path)
            }
        }
    }

    async fn fetch(&self, path: &str) -> Result<Option<Node>> {
        match &self.tree {
            Tree::ZooKeeper(client) => {
                fetch_from(client, path).await.map_err(|error| zookeeper_failure(&error, path))
            }
            Tree::Quorate(client) => {
                let client = session(client);
                // Other copy tasks write through this client concurrently. The three reads below do not need
                // to observe those writes.
                let (node, children) = (client.get(path).into_future(), client.list(path).into_future());
                let (node, children, acl) = tokio::join!(node, children, client.acl(path).into_future());
                let is_missing = |kind: Option<ErrorKind>| kind == Some(ErrorKind::NoNode);
                if is_missing(node.as_ref().err().map(quorate::Error::kind))
                    || is_missing(children.as_ref().err().map(quorate::Error::kind))
                    || is_missing(acl.as_ref().err().map(quorate::Error::kind))
                {
                    return Ok(None);
                }
                let failed = |error| Error::from_client(&error, path);
                let (node, children) = (node.map_err(failed)?, children.map_err(failed)?);
                let (acl, _) = acl.map_err(failed)?;
                Ok(Some(Node {
                    data: node.data.unwrap_or_default(),
                    acl,
                    children: children.names().map(Into::into).collect(),
                    is_ephemeral: node.stat.ephemeral_owner.0 != 0,
                }))
            }
            Tree::Backup(tree) => tree.read(path),
            #[cfg(test)]
            Tree::Memory(tree) => {
                tokio::task::yield_now().await;
                Ok(tree.read(path))
            }
        }
    }

    /// Creates a node. Returns true if the node was created or already exists, and false if its parent is
    /// missing or ephemeral.
    pub async fn create(&self, path: &str, node: &Node) -> Result<bool> {
        match &self.tree {
            Tree::ZooKeeper(client) => match client.create(path, &node.data, &node.acl).await {
                Ok(()) | Err(zookeeper::Error::Rejected(ErrorKind::NodeExists)) => Ok(true),
                Err(zookeeper::Error::Rejected(ErrorKind::NoNode | ErrorKind::NoChildrenForEphemerals)) => {
                    Ok(false)
                }
                Err(error) => Err(zookeeper_failure(&error, path)),
            },
            Tree::Quorate(client) => {
                match session(client).create(path, node.data.clone()).acl(node.acl.clone()).await {
                    Ok(_) => Ok(true),
                    Err(error) => match error.kind() {
                        ErrorKind::NodeExists => Ok(true),
                        ErrorKind::NoNode | ErrorKind::NoChildrenForEphemerals => Ok(false),
                        _ => Err(Error::from_client(&error, path)),
                    },
                }
            }
            Tree::Backup(_) => read_only_error(),
            #[cfg(test)]
            Tree::Memory(tree) => Ok(tree.create(path, node)),
        }
    }

    /// Sets a node's data.
    pub async fn set(&self, path: &str, data: &Bytes) -> Result {
        match &self.tree {
            Tree::ZooKeeper(client) => {
                client.set_data(path, data).await.map_err(|error| zookeeper_failure(&error, path))
            }
            Tree::Quorate(client) => {
                let client = session(client);
                let set = client.set(path, data.clone()).await;
                set.map(|_| ()).map_err(|error| Error::from_client(&error, path))
            }
            Tree::Backup(_) => read_only_error(),
            #[cfg(test)]
            Tree::Memory(tree) => {
                tree.change(path, |node| node.data = data.clone());
                Ok(())
            }
        }
    }

    /// Sets a node's ACL.
    pub async fn set_acl(&self, path: &str, acl: &[AclEntry]) -> Result {
        match &self.tree {
            Tree::ZooKeeper(client) => {
                client.set_acl(path, acl).await.map_err(|error| zookeeper_failure(&error, path))
            }
            Tree::Quorate(client) => {
                let client = session(client);
                let set = client.set_acl(path, acl.to_vec()).await;
                set.map(|_| ()).map_err(|error| Error::from_client(&error, path))
            }
            Tree::Backup(_) => read_only_error(),
            #[cfg(test)]
            Tree::Memory(tree) => {
                tree.change(path, |node| node.acl = acl.to_vec());
                Ok(())
            }
        }
    }

    /// Deletes a node. Returns false if it does not exist or has children.
    pub async fn delete(&self, path: &str) -> Result<bool> {
        match &self.tree {
            Tree::ZooKeeper(client) => match client.delete(path).await {
                Ok(()) => Ok(true),
                Err(zookeeper::Error::Rejected(ErrorKind::NoNode | ErrorKind::NotEmpty)) => Ok(false),
                Err(error) => Err(zookeeper_failure(&error, path)),
            },
            Tree::Quorate(client) => match session(client).delete(path).await {
                Ok(_) => Ok(true),
                Err(error) if matches!(error.kind(), ErrorKind::NoNode | ErrorKind::NotEmpty) => Ok(false),
                Err(error) => Err(Error::from_client(&error, path)),
            },
            Tree::Backup(_) => read_only_error(),
            #[cfg(test)]
            Tree::Memory(tree) => Ok(tree.delete(path)),
        }
    }

    /// Watches the subtree at `path` for changes. Only ZooKeeper sources support this.
    pub async fn changes(&self, path: &str) -> Result<zookeeper::Changes> {
        match &self.tree {
            Tree::ZooKeeper(client) => {
                client.watch(path).await.map_err(|error| match zookeeper_failure(&error, path) {
                    error if error.hint.is_some() => error,
                    error => error.with_hint(
                        "--follow needs addWatch, which ZooKeeper before 3.6 and older Keepers lack",
                    ),
                })
            }
            _ => Err(Error::usage("--follow is only supported for import")),
        }
    }
}

async fn fetch_from(client: &zookeeper::Client, path: &str) -> Result<Option<Node>, zookeeper::Error> {
    match tokio::try_join!(client.data(path), client.children(path), client.acl(path)) {
        Ok(((data, stat), children, (acl, _))) => Ok(Some(Node {
            data: data.unwrap_or_default(),
            acl,
            children,
            is_ephemeral: stat.ephemeral_owner.0 != 0,
        })),
        Err(zookeeper::Error::Rejected(ErrorKind::NoNode)) => Ok(None),
        Err(error) => Err(error),
    }
}

fn session(client: &Mutex<quorate::Client>) -> quorate::Client {
    client.lock().clone()
}

/// The advice that is shown to the user when ZooKeeper denies access to a node.
pub(super) const AUTH_HINT: &str =
    "authenticate with --zookeeper-auth digest:USER:PASSWORD; the superuser may read everything";

/// The error message for a node that cannot be copied because the server hides the password digests in its
/// ACL.
pub(super) const MASKED: &str = "reading the password digests in the node's ACL requires ADMIN permission";

/// Returns whether the ACL entry's password digest is masked. Servers replace the digest with `x` for callers
/// without the ADMIN permission.
pub(super) fn is_masked(entry: &AclEntry) -> bool {
    entry.scheme == "digest" && entry.id.ends_with(":x")
}

pub(super) fn zookeeper_failure(error: &zookeeper::Error, path: &str) -> Error {
    use zookeeper::Error::{Connection, Expired, NoHosts, Rejected, Timeout, Tls};
    let message = format!("ZooKeeper: {path}: {error}");
    match error {
        Rejected(ErrorKind::NoAuth) => Error::other(message).with_hint(AUTH_HINT),
        NoHosts | Timeout | Connection(_) | Tls(_) | Expired => Error::unavailable(message),
        _ => Error::other(message),
    }
}
