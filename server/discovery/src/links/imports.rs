//! Writes imported services to the tree, one node per service and link. Many services are batched into one
//! transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::acl::{AclEntry, Identity};
use quorate_core::command::{Create, MultiOperation, Operation};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::catalog::ImportState;
use quorate_core::registry::{Import, ServiceName};
use quorate_core::reply::ReadResult;
use quorate_core::request::ReadRequest;
use quorate_core::znode::CreateMode;

use super::{Links, create_readable, delete};

/// Maximum number of imported services written in one transaction.
const SERVICES_MAX: usize = 500;
/// Maximum bytes of instance data written in one transaction.
const BYTES_MAX: usize = 1 << 20;
/// Maximum attempts for a transaction that conflicts with concurrent writes.
const ATTEMPTS_MAX: usize = 8;
/// A linked cluster's instances are removed after they have been stale for this long.
const REMOVE_AFTER: Duration = Duration::from_secs(24 * 3600);

/// A change to one imported service.
#[derive(Clone, Debug)]
pub enum Change {
    /// Store these instances. The second field is their encoding as node data.
    Put(Import, Bytes),
    /// Remove the imported service.
    Remove,
    /// Keep the instances, but mark them stale because the linked cluster is unreachable.
    MarkStale,
    /// Keep the instances and clear the stale mark.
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

impl Change {
    /// Creates a change that stores the instances of `import`.
    pub fn put(import: Import) -> Change {
        let data = import.encode();
        Change::Put(import, data)
    }
}

impl Links {
    /// Returns the state of every service imported through `link`.
    pub fn imports_of(&self, link: &str) -> BTreeMap<ServiceName, ImportState> {
        let of_link = |(name, other, state): (&ServiceName, &str, &ImportState)| {
            (other == link).then(|| (name.clone(), state.clone()))
        };
        self.discovery.with_catalog(|catalog| catalog.imports().filter_map(of_link).collect())
    }

    /// Counts the services and instances imported through `link`.
    pub fn import_counts(&self, link: &str) -> ImportCounts {
        let mut counts = ImportCounts::default();
        self.discovery.with_catalog(|catalog| {
            for (_, _, state) in catalog.imports().filter(|(_, other, _)| *other == link) {
                counts.services += 1;
                counts.instances += state.instances;
                counts.stale_services += usize::from(state.stale_since.is_some());
            }
        });
        counts
    }

    /// Writes changes to the services imported through `link`. Skips services whose instances do not fit in
    /// one node, and returns them, each with an error message.
    ///
    /// # Errors
    /// The same as [`Coordinator::write`](quorate_coordination::Coordinator::write).
    pub async fn import(
        &self,
        link: &str,
        changes: BTreeMap<ServiceName, Change>,
    ) -> Result<BTreeMap<ServiceName, String>, Error> {
        let bytes_max = self.coordinator.limits().znode_bytes;
        let mut too_large = BTreeMap::new();
        let fits = |(name, change): &(ServiceName, Change)| {
            let Change::Put(import, data) = change else { return true };
            let bytes = data.len();
            if bytes > bytes_max {
                let count = import.instances.len();
                let why = format!(
                    "{name} is not imported: its {count} instances take {bytes} bytes, but a node holds at most {bytes_max} bytes"
                );
                too_large.insert(name.clone(), why);
            }
            bytes <= bytes_max
        };
        let mut left: Vec<(ServiceName, Change)> = changes.into_iter().filter(fits).collect();
        while !left.is_empty() {
            let mut bytes = 0;
            let fits = |(_, change): &&(ServiceName, Change)| {
                bytes += match change {
                    Change::Put(_, data) => data.len(),
                    _ => 0,
                };
                bytes <= BYTES_MAX
            };
            let count = left.iter().take(SERVICES_MAX).take_while(fits).count().max(1);
            let batch: Vec<(ServiceName, Change)> = left.drain(..count).collect();
            self.write_batch(link, &batch).await?;
        }
        Ok(too_large)
    }

    async fn write_batch(&self, link: &str, batch: &[(ServiceName, Change)]) -> Result<(), Error> {
        let mut last = Error::from(ErrorKind::Overloaded);
        for _ in 0..ATTEMPTS_MAX {
            let mut made = BTreeSet::new();
            let operations: Vec<MultiOperation> = batch
                .iter()
                .flat_map(|(name, change)| self.operations(link, name, change, &mut made))
                .collect();
            if operations.is_empty() {
                return Ok(());
            }
            let write =
                self.coordinator.write(vec![Identity::superuser()], Operation::Multi(operations), None);
            match write.await.and_then(|reply| reply.result) {
                Ok(_) => return Ok(()),
                // A concurrent registration or removal changed the tree, so rebuild the transaction.
                Err(error)
                    if matches!(
                        error.kind,
                        ErrorKind::NoNode | ErrorKind::NodeExists | ErrorKind::NotEmpty
                    ) =>
                {
                    last = error;
                }
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    /// Returns the operations that apply `change` to the current tree. `made` tracks the parent nodes that
    /// earlier operations of the same transaction create.
    fn operations(
        &self,
        link: &str,
        name: &ServiceName,
        change: &Change,
        made: &mut BTreeSet<String>,
    ) -> Vec<MultiOperation> {
        let path = name.import_path(link);
        let mark = format!("{path}/stale");
        let (stored, is_marked) = (self.data_of(&path), self.data_of(&mark).is_some());
        match change {
            Change::Put(import, data) => {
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
                            true => create_empty(parent, CreateMode::Container),
                            false => create_empty(parent, CreateMode::Persistent),
                        }));
                        operations.push(create_readable(path, data));
                    }
                }
                operations.extend(is_marked.then(|| delete(mark)));
                operations
            }
            Change::Remove if stored.is_some() => {
                is_marked.then(|| delete(mark)).into_iter().chain([delete(path)]).collect()
            }
            Change::MarkStale if stored.is_some() && !is_marked => {
                vec![create_empty(mark, CreateMode::Persistent)]
            }
            Change::Unmark if is_marked => vec![delete(mark)],
            Change::Remove | Change::MarkStale | Change::Unmark => Vec::new(),
        }
    }

    /// Returns a node's data, or `None` if the node does not exist.
    fn data_of(&self, path: &str) -> Option<Option<Bytes>> {
        match self.coordinator.read_as_superuser(&ReadRequest::Get { path: path.into(), watch: None }) {
            Ok(ReadResult::Data { data, .. }) => Some(data),
            _ => None,
        }
    }

    /// Removes services imported through links that no longer exist, and services that have been stale for a
    /// day.
    pub(super) async fn remove_expired_imports(&self, links: &[&str]) {
        let now = self.coordinator.replica().time().0;
        let is_expired = |link: &str, state: &ImportState| {
            // If the time of the stale marker is 0, its age is unknown, so the import does not count as
            // expired.
            let since = state.stale_since.filter(|since| since.0 > 0);
            !links.contains(&link)
                || since.is_some_and(|since| now - since.0 > REMOVE_AFTER.as_millis() as i64)
        };
        let mut expired: BTreeMap<String, BTreeMap<ServiceName, Change>> = BTreeMap::new();
        self.discovery.with_catalog(|catalog| {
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
    Import::decode(stored.unwrap_or_default())
        .is_ok_and(|stored| (stored.cluster, &stored.instances) == (import.cluster, &import.instances))
}

fn create_empty(path: String, mode: CreateMode) -> MultiOperation {
    MultiOperation::Create(Create { path, data: None, acl: AclEntry::open(), mode })
}
