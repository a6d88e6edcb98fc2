//! Stores the services that this cluster imports from linked (remote) clusters in the znode tree.
//!
//! Each service takes one znode for each cluster that it is imported from, or several znodes if it is large.
//! Writes to many znodes are batched into one transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::{Create, MultiOperation, Operation};
use quorate_core::operations::request::ReadRequest;
use quorate_core::registry::catalog::ImportState;
use quorate_core::registry::import::{node_name, parse_node_name};
use quorate_core::registry::plan::Plan;
use quorate_core::registry::{Import, ServiceName};
use quorate_core::tree::znode::CreateMode;

use super::services::Instances;
use super::{Links, delete, parts};

/// Maximum number of znodes that one transaction writes when it stores services imported from a linked
/// cluster.
const NODES_MAX: usize = 500;
/// Maximum bytes of instance data written in one transaction.
const BYTES_MAX: usize = 1 << 20;
/// How many bytes of a write request are reserved for paths and ACLs. The data of an imported service may
/// fill the rest of the request size limit.
const REQUEST_OVERHEAD_BYTES: usize = 4096;
/// A linked cluster's instances are removed after they have been stale for this long.
const REMOVE_AFTER: Duration = Duration::from_secs(24 * 3600);

/// A change to one imported service.
#[derive(Clone, Debug)]
pub enum Change {
    /// Store these instances of the service. Any znode that has to be created for them gets the given ACL.
    Put(Import, Vec<AclEntry>),
    /// Remove the imported service.
    Remove,
    /// Keep the instances, but mark them stale because the linked cluster is unreachable.
    MarkStale,
    /// Keep the instances, and stop marking them as stale, because the linked cluster is reachable again.
    Unmark,
}

/// Counts of what was imported through one link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportCounts {
    /// The number of imported services.
    pub services: usize,
    /// The number of imported instances.
    pub instances: usize,
    /// Services whose instances are stale.
    pub stale_services: usize,
}

/// A change to one of the znodes that store a service imported from a linked cluster.
struct NodeChange {
    service: ServiceName,
    /// The node's name.
    node: String,
    change: Change,
    /// The encoded instances of a [`Change::Put`].
    data: Bytes,
}

impl Links {
    /// Returns the state of every service imported through `link`.
    pub fn imports_of(&self, link: &str) -> BTreeMap<ServiceName, ImportState> {
        let of_link = |(name, other, state): (&ServiceName, &str, &ImportState)| {
            (other == link).then(|| (name.clone(), state.clone()))
        };
        self.writer.directory.with_catalog(|catalog| catalog.imports().filter_map(of_link).collect())
    }

    /// Counts the services and instances imported through `link`.
    pub fn import_counts(&self, link: &str) -> ImportCounts {
        let mut counts = ImportCounts::default();
        self.writer.directory.with_catalog(|catalog| {
            for (_, _, state) in catalog.imports().filter(|(_, other, _)| *other == link) {
                counts.services += 1;
                counts.instances += state.instances;
                counts.stale_services += usize::from(state.stale_since.is_some());
            }
        });
        counts
    }

    /// Writes `changes` to the services that are imported from the linked cluster `link`. Returns a warning
    /// message for each service whose instances could not all be stored.
    ///
    /// # Errors
    /// The same as [`Writes::write`](quorate_coordination::Writes::write).
    pub async fn import(
        &self,
        link: &str,
        changes: BTreeMap<ServiceName, Change>,
    ) -> Result<BTreeMap<ServiceName, String>, Error> {
        let (mut left, mut incomplete) = (Vec::new(), BTreeMap::new());
        for (service, change) in changes {
            let mut stored = self.part_nodes(&service, link);
            let mut add = |node: String, change: Change| {
                let data = if let Change::Put(import, _) = &change { import.encode() } else { Bytes::new() };
                left.push(NodeChange { service: service.clone(), node, change, data });
            };
            match change {
                Change::Put(import, acl) => {
                    tracing::debug!(%service, link, "importing {} instances", import.instances.len());
                    let (parts, problem) = self.split(&service, import, &stored);
                    incomplete.extend(problem.map(|problem| (service.clone(), problem)));
                    for (part, import) in parts {
                        stored.remove(&part);
                        add(node_name(link, part), Change::Put(import, acl.clone()));
                    }
                    stored.into_values().for_each(|node| add(node, Change::Remove));
                }
                // Remove the main node last. While it exists, an interrupted removal is noticed and repeated.
                Change::Remove => stored.into_values().rev().for_each(|node| add(node, Change::Remove)),
                Change::MarkStale | Change::Unmark => add(link.to_owned(), change),
            }
        }
        while !left.is_empty() {
            let mut bytes = 0;
            let fits = |change: &&NodeChange| {
                bytes += change.data.len();
                bytes <= BYTES_MAX
            };
            let count = left.iter().take(NODES_MAX).take_while(fits).count().max(1);
            let batch: Vec<NodeChange> = left.drain(..count).collect();
            self.write_batch(&batch).await?;
        }
        Ok(incomplete)
    }

    /// Returns the names of the znodes that store a service imported through `link`, keyed by part number. A
    /// large service is split across several znodes.
    pub(super) fn part_nodes(&self, service: &ServiceName, link: &str) -> BTreeMap<u32, String> {
        let nodes = self.children(&format!("{}/imports", service.path()), false).into_iter();
        let part =
            |name: &str| parse_node_name(name).filter(|(other, _)| *other == link).map(|(_, part)| part);
        nodes.filter_map(|node| Some((part(&node.name)?, node.name))).collect()
    }

    /// Reads the instances of a service as they were imported through `link`.
    pub(super) fn stored_instances(&self, service: &ServiceName, link: &str) -> Instances {
        // As in the catalog, the lower part wins if an interrupted write has left an instance in two.
        let nodes = self.part_nodes(service, link).into_values().rev();
        nodes
            .flat_map(|node| self.stored_part(service, &node).instances)
            .map(|one| (one.instance.id.clone(), one))
            .collect()
    }

    fn stored_part(&self, service: &ServiceName, node: &str) -> Import {
        Import::decode(&self.data_of(&service.import_path(node)).flatten().unwrap_or_default())
            .unwrap_or_default()
    }

    /// Splits the instances of an imported service into numbered parts that each fit in one znode. Also
    /// returns a warning for the operator if some instances could not be included.
    fn split(
        &self,
        service: &ServiceName,
        import: Import,
        stored: &BTreeMap<u32, String>,
    ) -> (BTreeMap<u32, Import>, Option<String>) {
        let limits = self.coordinator().limits();
        let bytes_max = limits.znode_bytes.min(limits.request_bytes.saturating_sub(REQUEST_OVERHEAD_BYTES));
        // Several nodes are not written atomically, so they record version 0. That version never matches the
        // exporter's, which therefore sends the service again after an interruption.
        if import.encode().len() <= bytes_max {
            let version = if stored.len() > 1 { 0 } else { import.version };
            return ([(0, Import { version, ..import })].into(), None);
        }
        let mut locations = BTreeMap::new();
        for (part, node) in stored {
            let instances = self.stored_part(service, node).instances;
            locations.extend(instances.into_iter().map(|imported| (imported.instance.id, *part)));
        }
        let (cluster, total) = (import.cluster, import.instances.len());
        let parts = parts::distribute(import.instances, &locations, bytes_max);
        let kept: usize = parts.values().map(Vec::len).sum();
        let problem = (kept < total).then(|| {
            format!(
                "only {kept} of the {total} instances of {service} are imported, because the rest exceed \
                 the node size limit; raise znode_bytes"
            )
        });
        (
            parts
                .into_iter()
                .map(|(part, instances)| (part, Import { cluster, version: 0, instances }))
                .collect(),
            problem,
        )
    }

    async fn write_batch(&self, batch: &[NodeChange]) -> Result<(), Error> {
        let plan = || {
            let mut made = BTreeSet::new();
            let operations =
                Vec::from_iter(batch.iter().flat_map(|change| self.operations(change, &mut made)));
            // A concurrent registration or removal may create or delete a service's parents.
            let conflicts = &[ErrorKind::NoNode, ErrorKind::NodeExists, ErrorKind::NotEmpty];
            Ok((!operations.is_empty()).then(|| Plan::new(Operation::Multi(operations), conflicts)))
        };
        self.writer.committer().commit(&[Identity::superuser()], None, plan).await.map(drop)
    }

    /// Returns the operations that apply `change` to the current tree. `made` tracks the parent nodes that
    /// earlier operations of the same transaction create.
    fn operations(&self, change: &NodeChange, made: &mut BTreeSet<String>) -> Vec<MultiOperation> {
        let NodeChange { service: name, node, change, data } = change;
        let path = name.import_path(node);
        let mark = format!("{path}/stale");
        let (stored, is_marked) = (self.data_of(&path), self.data_of(&mark).is_some());
        match change {
            Change::Put(import, acl) => {
                let data = data.clone();
                let mut operations = Vec::new();
                match stored {
                    // Skip the write if only the version has changed. Each write creates a new local version,
                    // so two clusters that import from each other would otherwise trigger each other's writes
                    // forever.
                    Some(stored) if is_same(stored.as_deref(), import) => {}
                    Some(_) => {
                        operations.push(MultiOperation::SetData {
                            path: path.clone(),
                            data: Some(data),
                            version: -1,
                        });
                    }
                    None => {
                        let missing = name.import_parents().into_iter().filter(|(parent, _)| {
                            self.data_of(parent).is_none() && made.insert(parent.clone())
                        });
                        operations.extend(missing.map(|(parent, is_container)| match is_container {
                            true => MultiOperation::create(parent, None, CreateMode::Container),
                            false => MultiOperation::create(parent, None, CreateMode::Persistent),
                        }));
                        let (data, acl, mode) = (Some(data), acl.clone(), CreateMode::Persistent);
                        operations.push(MultiOperation::Create(Create { path, data, acl, mode }));
                    }
                }
                operations.extend(is_marked.then(|| delete(mark)));
                operations
            }
            Change::Remove if stored.is_some() => {
                is_marked.then(|| delete(mark)).into_iter().chain([delete(path)]).collect()
            }
            Change::MarkStale if stored.is_some() && !is_marked => {
                vec![MultiOperation::create(mark, None, CreateMode::Persistent)]
            }
            Change::Unmark if is_marked => vec![delete(mark)],
            Change::Remove | Change::MarkStale | Change::Unmark => Vec::new(),
        }
    }

    /// Returns a node's data, or `None` if the node does not exist.
    pub(super) fn data_of(&self, path: &str) -> Option<Option<Bytes>> {
        self.node(path).map(|(data, _)| data)
    }

    /// Returns a node's data and version, or `None` if the node does not exist.
    pub(super) fn node(&self, path: &str) -> Option<(Option<Bytes>, i32)> {
        let get = ReadRequest::Get { path: path.into(), watch: None };
        let (data, stat) = self.coordinator().system().read_as_superuser(&get).ok()?.into_node().ok()?;
        Some((data, stat.version))
    }

    /// Removes services imported through links that no longer exist, and services that have been stale for a
    /// day.
    pub(super) async fn remove_expired_imports(&self, links: &[&str]) {
        let now = self.coordinator().view().cluster_time().0;
        let is_expired = |link: &str, state: &ImportState| {
            // If the time of the stale marker is 0, its age is unknown, so the import does not count as
            // expired.
            let since = state.stale_since.filter(|since| since.0 > 0);
            !links.contains(&link)
                || since.is_some_and(|since| now - since.0 > REMOVE_AFTER.as_millis() as i64)
        };
        let mut expired: BTreeMap<String, BTreeMap<ServiceName, Change>> = BTreeMap::new();
        self.writer.directory.with_catalog(|catalog| {
            for (name, link, _) in catalog.imports().filter(|(_, link, state)| is_expired(link, state)) {
                expired.entry(link.to_owned()).or_default().insert(name.clone(), Change::Remove);
            }
        });
        for (link, changes) in expired {
            let services = changes.len();
            match self.import(&link, changes).await {
                Ok(_) => tracing::info!(link, services, "removed the instances of a linked cluster"),
                Err(error) => {
                    tracing::debug!(link, %error, "failed to remove the instances of a linked cluster")
                }
            }
        }
    }
}

fn is_same(stored: Option<&[u8]>, import: &Import) -> bool {
    Import::decode(stored.unwrap_or_default()).is_ok_and(|stored| {
        (stored.cluster, stored.version == 0, &stored.instances)
            == (import.cluster, import.version == 0, &import.instances)
    })
}
