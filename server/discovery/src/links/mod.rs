//! Links to other clusters. A link lets this cluster import the services and configuration values that
//! another cluster exports. The leader connects to each linked cluster and writes the received data to the
//! local Raft log.
//!
//! - [`record`]: a link's configuration and status, as stored in the tree;
//! - [`import_task`]: the leader's task that imports from one cluster, over a [`stream`] from one of its
//!   members;
//! - `send_queue` splits updates into small messages, `inbox` joins them, and `services` applies them;
//! - `digest`: compares a copy with its source;
//! - `acceptance`: decides what is imported, and who may read it;
//! - [`imports`]: writes imported services to the tree; `parts` splits a large service over several znodes;
//! - [`exports`]: serves local services to linked clusters; [`values`]: mirrors configuration.
//!
//! Invariants:
//! - Imported data goes through the Raft log, so that all members see the same instances and map each hash
//!   key to the same instance.
//! - Every write is fenced by the term of the leader that received the data, so a former leader cannot
//!   overwrite newer data.
//! - The instances of an unreachable cluster are marked stale, and removed only after a day.
//! - After a leader change or a reconnect, the imported data is updated in place. It is never cleared and
//!   reloaded.
//! - Imported instances are not re-exported.

mod acceptance;
mod digest;
pub mod exports;
pub mod import_task;
pub mod imports;
mod inbox;
mod lags;
mod parts;
pub mod record;
mod send_queue;
mod services;
pub mod stream;
pub mod values;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_coordination::Coordinator;
use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::{Create, MultiOperation, Operation};
use quorate_core::operations::reply::children_or_empty;
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest};
use quorate_core::registry::layout::LINKS;
use quorate_core::tree::znode::CreateMode;
use quorate_runtime::tasks::TaskGuard;

use self::import_task::ImportTask;
use self::lags::LinkLags;
use self::record::{Link, StoredStatus};
use self::stream::LinkConnector;
use crate::Discovery;
use crate::writer::Writer;

/// How often the leader checks for added, changed and removed links.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Manages links to other clusters, and the services and configuration exchanged through them. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct Links {
    writer: Writer,
    lags: Arc<LinkLags>,
}

impl Links {
    /// Creates the handle. The caller spawns [`Links::run`].
    pub fn new(discovery: Discovery) -> Links {
        Links { writer: discovery.writer().clone(), lags: Arc::default() }
    }

    /// Creates a link to another cluster. With `replace`, overwrites an existing link of the same name.
    ///
    /// # Errors
    /// `NodeExists` if the link exists and `replace` is false; the errors of [`Link::complete`].
    pub async fn create_link(&self, link: Link, replace: bool) -> Result<(), Error> {
        let mut link = link.complete()?;
        link.accept.get_or_insert_default();
        let parents = ["/quorate", LINKS].map(|path| (path.to_owned(), CreateMode::Persistent));
        self.coordinator().writes().create_missing_nodes(parents, &[Identity::superuser()]).await?;
        let data = serde_json::to_vec(&link);
        let data = Some(data.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?.into());
        let known = self.links().await?;
        let operations = match known.iter().find(|(known, _)| known.name == link.name) {
            Some(_) if !replace => {
                let detail = format!("link {} already exists: use --replace to change it", link.name);
                return Err(Error::new(ErrorKind::NodeExists, detail));
            }
            // The new link may point to a different cluster, so delete the status, which pins the cluster id.
            Some((_, status)) => {
                let forget = delete(link.status_path());
                let set = MultiOperation::SetData { path: link.path(), data, version: -1 };
                status.is_some().then_some(forget).into_iter().chain([set]).collect()
            }
            None => {
                let (acl, mode) = (AclEntry::open(), CreateMode::Persistent);
                vec![MultiOperation::Create(Create { path: link.path(), data, acl, mode })]
            }
        };
        self.coordinator().writes().write_as_superuser(Operation::Multi(operations)).await
    }

    fn coordinator(&self) -> &Coordinator {
        &self.writer.coordinator
    }

    /// Removes a link. The leader then removes the instances imported through it. Mirrored configuration is
    /// kept.
    ///
    /// # Errors
    /// `NoNode` if the link does not exist.
    pub async fn remove_link(&self, name: &str) -> Result<(), Error> {
        let link = Link { name: name.to_owned(), ..Link::default() };
        self.release_mirrored_values(&link).await?;
        let all = Operation::DeleteRecursive { path: link.path(), version: -1, limit: 100_000 };
        match self.coordinator().writes().write(vec![Identity::superuser()], all, None).await?.result {
            Err(error) if error.kind == ErrorKind::NoNode => Err(Error::new(
                ErrorKind::NoNode,
                format!("link {name:?} not found: see `quorate link list`"),
            )),
            result => result.map(drop),
        }
    }

    /// Returns all links with their status, sorted by name. The read is linearizable.
    pub async fn links(&self) -> Result<Vec<(Link, Option<StoredStatus>)>, Error> {
        self.coordinator().reads().wait_fresh(Consistency::Linearizable).await?;
        self.local_links()
    }

    /// Returns all links with their status from this member's local state, which may be stale.
    pub fn local_links(&self) -> Result<Vec<(Link, Option<StoredStatus>)>, Error> {
        let list = ReadRequest::list(LINKS, ChildFields::ALL);
        let children = children_or_empty(self.coordinator().system().read_as_superuser(&list))?;
        let mut links = Vec::new();
        for child in children {
            let changed = child.stat.unwrap_or_default().mzxid;
            // Skip nodes that are not valid link records, such as manually written ones.
            let link = child.data.and_then(|data| serde_json::from_slice::<Link>(&data).ok());
            let Some(link) = link.map(|link| Link { name: child.name, changed, ..link }) else { continue };
            let stored = self.data_of(&link.status_path()).flatten();
            let status = stored.and_then(|data| serde_json::from_slice(&data).ok());
            links.push((link, status));
        }
        Ok(links)
    }

    /// Revokes an export by deleting its node. Succeeds if the node does not exist.
    async fn revoke_export(&self, path: String, identities: &[Identity]) -> Result<(), Error> {
        let delete = Operation::Delete { path, version: -1 };
        match self.coordinator().writes().write(identities.to_vec(), delete, None).await?.result {
            Err(error) if error.kind != ErrorKind::NoNode => Err(error),
            _ => Ok(()),
        }
    }

    /// Imports from all linked clusters whenever this member is the leader.
    pub async fn run(self, connector: impl LinkConnector) {
        let connector: Arc<dyn LinkConnector> = Arc::new(connector);
        let _route = self.serve_lags();
        let fenced = |leader| Links { writer: self.writer.fenced(leader), lags: self.lags.clone() };
        self.coordinator()
            .system()
            .while_leader(|leader| fenced(leader).follow_links(connector.clone()))
            .await;
    }

    /// Keeps one import task running for each link, for as long as this member's current term as leader
    /// lasts.
    async fn follow_links(self, connector: Arc<dyn LinkConnector>) {
        let mut running: BTreeMap<String, (Link, TaskGuard)> = BTreeMap::new();
        loop {
            if let Ok(links) = self.local_links() {
                running.retain(|_, (link, _)| links.iter().any(|(known, _)| known == link));
                for (link, status) in &links {
                    if !running.contains_key(&link.name) {
                        let import =
                            ImportTask::new(self.clone(), connector.clone(), link.clone(), status.clone());
                        let task = TaskGuard::spawn("link", import.run());
                        running.insert(link.name.clone(), (link.clone(), task));
                    }
                }
                let names: Vec<&str> = links.iter().map(|(link, _)| link.name.as_str()).collect();
                self.lags.keep(&names);
                self.remove_expired_imports(&names).await;
            }
            self.coordinator().replica().ticker().next(POLL_INTERVAL).await;
        }
    }
}

/// Formats a cluster id as the protocol and a link's status have it.
fn cluster_text(id: u128) -> String {
    format!("{id:032x}")
}

fn delete(path: String) -> MultiOperation {
    MultiOperation::Delete { path, version: -1 }
}

/// Returns an operation that creates a node for imported data, read-only for clients.
fn create_readable(path: String, data: Bytes) -> MultiOperation {
    let (acl, mode) = (AclEntry::readable(), CreateMode::Persistent);
    MultiOperation::Create(Create { path, data: Some(data), acl, mode })
}
