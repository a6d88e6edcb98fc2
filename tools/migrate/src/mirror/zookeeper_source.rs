//! Reads nodes from a ZooKeeper ensemble, with all the metadata that the client protocol exposes.

use std::collections::BTreeMap;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_backup::Silent;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::operations::bulk::NodeImage;
use quorate_core::tree::path;
use quorate_subtree::{Listed, Node, Scope, ancestors, is_masked, is_user_path};

use crate::zookeeper::{self, Client, KEEPER_ROOT, has_keeper_nodes};
use crate::{Error, Report, Result};

/// The maximum number of nodes that are read concurrently.
const CONCURRENCY: usize = 256;

/// The advice that is shown to the user when ZooKeeper denies access to a node.
pub(super) const AUTH_HINT: &str =
    "authenticate with --zookeeper-auth digest:USER:PASSWORD; the superuser may read everything";

/// The nodes that were read from an ensemble.
#[derive(Debug, Default)]
pub(super) struct Source {
    /// The persistent nodes.
    pub nodes: BTreeMap<String, NodeImage>,
    /// The paths of the ephemeral nodes.
    pub ephemerals: Vec<String>,
    /// Why some nodes could not be read completely. Each error names its path.
    pub problems: Vec<Rejection>,
    /// The paths of the quota nodes that the caller may not read.
    pub hidden_quotas: Vec<String>,
    /// The ancestors of the copied subtrees.
    above: Vec<Node>,
}

/// What reading one path found.
enum Found {
    Nothing,
    Ephemeral,
    Unreadable,
    /// A node of ClickHouse Keeper whose cversion has wrapped.
    UnknownCounter,
    /// A persistent node, with the names of its children if they were requested.
    Node(NodeImage, Vec<String>),
}

impl Source {
    /// Reads all nodes in `scope`.
    pub async fn read_tree(client: &Client, scope: &Scope, report: &dyn Report) -> Result<Source> {
        let mut source = Source::default();
        source.read(client, scope.roots().into_iter().map(Into::into).collect(), Some(scope), report).await?;
        Ok(source)
    }

    /// Reads the nodes at `paths`, without their children.
    pub async fn read_nodes(&mut self, client: &Client, paths: Vec<String>) -> Result {
        self.read(client, paths, None, &Silent).await
    }

    /// Reads the ancestors of the subtrees in `scope`, which the caller need not be allowed to read.
    pub async fn read_ancestors(&mut self, client: &Client, scope: &Scope) -> Result {
        for path in scope.roots().into_iter().flat_map(ancestors) {
            match read_node(client, path, false).await.map_err(|error| failure(&error, path))? {
                Found::Nothing | Found::Ephemeral => {}
                Found::Node(node, _) => self.above.push(Node::without_kind(node)),
                Found::Unreadable | Found::UnknownCounter => self.above.push(Node::denied(path.into())),
            }
        }
        Ok(())
    }

    /// Moves the nodes into a tree.
    pub fn take_tree(&mut self) -> Listed {
        let nodes = std::mem::take(&mut self.nodes).into_values().map(Node::without_kind);
        Listed::new(nodes.chain(self.above.drain(..)).collect())
    }

    async fn read(
        &mut self,
        client: &Client,
        mut waiting: Vec<String>,
        scope: Option<&Scope>,
        report: &dyn Report,
    ) -> Result {
        let mut in_flight = FuturesUnordered::new();
        loop {
            while in_flight.len() < CONCURRENCY
                && let Some(path) = waiting.pop()
            {
                in_flight.push(async move { (read_node(client, &path, scope.is_some()).await, path) });
            }
            let Some((found, path)) = in_flight.next().await else { break };
            report.advance(1);
            let mut problem =
                |reason| self.problems.push(Rejection::new(ErrorKind::NoAuth, format!("{path}: {reason}")));
            match found.map_err(|error| failure(&error, &path))? {
                Found::Nothing => {}
                Found::UnknownCounter => {
                    return Err(Error::other(format!(
                        "cannot copy {path}: its cversion in Keeper has wrapped, so its sequence counter is unknown"
                    )));
                }
                Found::Ephemeral => self.ephemerals.push(path),
                Found::Unreadable if !is_user_path(&path) => self.hidden_quotas.push(path),
                Found::Unreadable => problem("ZooKeeper denied permission to read the node"),
                Found::Node(_, children) if path == KEEPER_ROOT && has_keeper_nodes(&children) => {}
                Found::Node(node, children) => {
                    if is_masked(&node.acl) {
                        problem("reading the password digests in the node's ACL requires ADMIN permission");
                    }
                    let is_covered = |path: &String| scope.is_none_or(|scope| scope.contains(path));
                    waiting.extend(children.iter().map(|name| path::join(&path, name)).filter(is_covered));
                    if is_covered(&path) {
                        self.nodes.insert(path, node);
                    }
                }
            }
        }
        self.ephemerals.sort();
        self.problems.sort_by(|first, second| first.detail.cmp(&second.detail));
        Ok(())
    }
}

async fn read_node(client: &Client, path: &str, with_children: bool) -> Result<Found, zookeeper::Error> {
    let read = async {
        let ((data, mut stat), (acl, acl_stat)) = tokio::try_join!(client.data(path), client.acl(path))?;
        if stat.ephemeral_owner.0 != 0 {
            return Ok(Found::Ephemeral);
        }
        // The ACL may have been set between the two reads.
        stat.aversion = acl_stat.aversion;
        let children =
            if with_children && stat.num_children > 0 { client.children(path).await? } else { Vec::new() };
        let mut node = NodeImage::from_stat(path.to_owned(), data, acl, &stat);
        if client.is_keeper().await? {
            // No request shows Keeper's counter, and ZooKeeper's formula can give half of it. Every create
            // also raises cversion, which is therefore an upper bound until it wraps.
            if stat.cversion < 0 {
                return Ok(Found::UnknownCounter);
            }
            node.sequence = node.sequence.max(stat.cversion);
        }
        Ok(Found::Node(node, children))
    };
    match read.await {
        Err(zookeeper::Error::Rejected(ErrorKind::NoNode)) => Ok(Found::Nothing),
        Err(zookeeper::Error::Rejected(ErrorKind::NoAuth)) => Ok(Found::Unreadable),
        found => found,
    }
}

/// Converts the error of a request about `path`.
pub(super) fn failure(error: &zookeeper::Error, path: &str) -> Error {
    use zookeeper::Error::{Connection, Expired, NoHosts, Rejected, Timeout, Tls};
    let message = format!("ZooKeeper: {path}: {error}");
    match error {
        Rejected(ErrorKind::NoAuth) => Error::other(message).with_hint(AUTH_HINT),
        NoHosts | Timeout | Connection(_) | Tls(_) | Expired => Error::unavailable(message),
        _ => Error::other(message),
    }
}
