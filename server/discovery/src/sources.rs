//! The leader's upkeep of the [sources](source) that have no syncer: it marks their instances as stale, and deletes
//! those of a removed source, with their maintenance nodes.
//!
//! Every write is conditional on what was read. If one still overtakes a returning syncer, that syncer repairs it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_coordination::Coordinator;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::{Child, ReadResult};
use quorate_core::operations::request::{ChildFields, ReadRequest};
use quorate_core::registry::layout::{self, RegistryPath, classify};
use quorate_core::registry::names::{check_label, scoped_label};
use quorate_core::registry::source::{self, SourceRecord};
use quorate_core::registry::{Entry, Instance, Service, ServiceName, registration};
use quorate_core::state::State;
use tokio::time::Instant;

use crate::directory::feed::{ChangeFeed, Changed};
use crate::{Directory, Discovery};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Further sources are neither reported nor marked.
const SOURCES_MAX: u32 = 1000;
/// The number of instances that one transaction changes.
const BATCH_MAX: usize = 100;

/// A source, as this member has applied it.
#[derive(Clone, Debug)]
pub struct Source {
    /// The source's name.
    pub name: String,
    /// Its settings and status.
    pub record: SourceRecord,
    /// Whether its lock has a holder.
    pub has_syncer: bool,
    version: i32,
}

/// Returns all sources, in the order of their names.
pub fn list(coordinator: &Coordinator) -> Vec<Source> {
    let read = |request| coordinator.system().read_as_superuser(&request);
    let request = ReadRequest::list_page(source::ROOT, ChildFields::ALL, None, SOURCES_MAX);
    let Ok(ReadResult::Children { children, .. }) = read(request) else { return Vec::new() };
    let parse = |Child { name, stat, data }| {
        check_label("source", &name).ok()?;
        let lock = read(ReadRequest::Exists { path: source::lock_path(&name), watch: None });
        let has_syncer = matches!(lock, Ok(ReadResult::Exists(stat)) if stat.num_children > 0);
        Some(Source { name, record: SourceRecord::decode(&data?)?, has_syncer, version: stat?.version })
    };
    children.into_iter().filter_map(parse).collect()
}

impl Discovery {
    /// Maintains the sources while this member leads, until the future is dropped.
    pub async fn run_sources(self) {
        let in_term = |leader| Upkeep::new(leader, self.directory().clone()).run();
        self.coordinator().system().while_leader(in_term).await;
    }
}

struct Upkeep {
    leader: Coordinator,
    directory: Directory,
    /// When this leader first saw each source without a syncer. After an outage of the cluster, syncers thus have
    /// the whole time to return.
    unattended: BTreeMap<String, Instant>,
    /// The sources of the last complete scan, and the changes of services since.
    scanned: Option<(Abandoned, ChangeFeed)>,
    /// Whether some instance may be marked as stale.
    has_marks: bool,
}

/// The names of the sources whose instances the leader must change.
#[derive(Clone, Default, PartialEq, Eq)]
struct Abandoned {
    stale: BTreeSet<String>,
    /// The records of the sources that may be stale in some services.
    partly_stale: BTreeMap<String, SourceRecord>,
    removed: BTreeSet<String>,
}

impl Upkeep {
    fn new(leader: Coordinator, directory: Directory) -> Upkeep {
        Upkeep { leader, directory, unattended: BTreeMap::new(), has_marks: true, scanned: None }
    }

    async fn run(mut self) {
        loop {
            self.leader.replica().ticker().next(POLL_INTERVAL).await;
            if let Err(error) = self.poll().await {
                tracing::debug!(%error, "failed to update the instances of a source; retrying");
            }
        }
    }

    async fn poll(&mut self) -> Result<(), Error> {
        let mut sources = list(&self.leader);
        let mut abandoned = Abandoned::default();
        for Source { name, record, .. } in &sources {
            if !record.stale_namespaces.is_empty()
                || !record.stale_services.is_empty()
                || !record.selected_namespaces.is_empty()
            {
                abandoned.partly_stale.insert(name.clone(), record.clone());
            }
        }
        sources.retain(|source| !source.has_syncer);
        self.unattended.retain(|name, _| sources.iter().any(|source| source.name == *name));
        for source in &sources {
            if source.record.is_removed {
                abandoned.removed.insert(source.name.clone());
            } else if source.record.is_stale || self.mark_if_overdue(source).await {
                abandoned.stale.insert(source.name.clone());
            }
        }
        for name in &abandoned.removed {
            self.end_maintenance(name).await?;
        }
        self.scan(abandoned).await?;
        for Source { name, version, .. } in sources.iter().filter(|source| source.record.is_removed) {
            self.write(Operation::DeleteRecursive {
                path: source::path(name),
                version: *version,
                limit: BATCH_MAX as u32,
            })
            .await?;
            tracing::info!(source = name, "removed a source and its instances");
        }
        Ok(())
    }

    /// Records that a source is stale if it has lacked a syncer for too long, and returns whether it did.
    async fn mark_if_overdue(&mut self, Source { name, record, version, .. }: &Source) -> bool {
        let since = *self.unattended.entry(name.clone()).or_insert_with(Instant::now);
        let is_overdue = since.elapsed() >= Duration::from_millis(record.stale_after_ms);
        if !is_overdue {
            return false;
        }
        let data = Some(SourceRecord { is_stale: true, ..record.clone() }.encode().into());
        let written =
            self.write(Operation::SetData { path: source::path(name), data, version: *version }).await;
        written
            .inspect(|()| {
                tracing::warn!(source = name, "a source has no syncer; marking its instances as stale")
            })
            .is_ok()
    }

    /// Deletes the maintenance nodes of a removed source's instances, before the records that show whose they are.
    async fn end_maintenance(&self, name: &str) -> Result<(), Error> {
        let paths = |state: &State| Vec::from_iter(state.scan(layout::ROOT, None).map(|node| node.path));
        for path in self.leader.view().with_state(paths) {
            let RegistryPath::Unrecognized(service) = classify(&path) else { continue };
            let Some(id) = path.strip_prefix(&service.maintenance_path("")) else { continue };
            let is_own = match self.directory.service(&service).entry(id) {
                Some(entry) => source::of(&entry.instance) == Some(name),
                None => is_derived_from(name, id),
            };
            if is_own {
                self.write(Operation::Delete { path, version: -1 }).await?;
            }
        }
        Ok(())
    }

    /// Fails if an instance of a removed source remains.
    async fn scan(&mut self, abandoned: Abandoned) -> Result<(), Error> {
        let is_any_abandoned = abandoned != Abandoned::default();
        if !is_any_abandoned && !self.has_marks {
            return Ok(());
        }
        if is_any_abandoned {
            // The feed is empty until the directory is loaded, and a removed source must not leave instances behind.
            self.directory.with_catalog(|_| ());
        }
        // A new feed starts with all services, as a failed scan and a change of the sources require.
        let scanned = self.scanned.take().filter(|(earlier, _)| *earlier == abandoned);
        let mut feed = scanned.map(|(_, feed)| feed).unwrap_or_default();
        let services = match feed.poll(&self.directory) {
            Changed::All(services) => {
                self.has_marks = is_any_abandoned;
                services
            }
            Changed::Only(services) => services,
        };
        // One service's failure must not hold up the others, and a failed mark must not hold up a removal.
        let mut removed = Ok(());
        let mut marked = Ok(());
        for service in services {
            self.has_marks |= service.parsed_entries().any(|entry| entry.is_stale && !entry.is_imported());
            let Changes { removals, marks } = abandoned.changes(&service);
            for batch in removals.chunks(BATCH_MAX) {
                removed = removed.and(self.write_all(batch.iter().cloned().map(Ok)).await);
            }
            for batch in marks.chunks(BATCH_MAX) {
                marked = marked.and(self.mark(service.name(), batch).await);
            }
        }
        removed?;
        match marked {
            Ok(()) => self.scanned = Some((abandoned, feed)),
            Err(error) => tracing::debug!(%error, "failed to mark instances as stale; retrying"),
        }
        Ok(())
    }

    /// Replaces each entry's record with its stale form.
    async fn mark(&self, service: &ServiceName, marks: &[(&Entry, Instance)]) -> Result<(), Error> {
        let whole = marks.iter().map(|(entry, stale)| registration::change(service, entry, stale));
        match self.write_all(whole).await {
            Err(error) if error.kind == ErrorKind::QuotaExceeded => {}
            written => return written,
        }
        // A full quota has no room for the mark, but admits the change of health, which is what moves the traffic.
        let health_only = marks.iter().filter_map(|(entry, stale)| {
            let unmarked = Instance { metadata: entry.instance.metadata.clone(), ..stale.clone() };
            (unmarked != entry.instance).then(|| registration::change(service, entry, &unmarked))
        });
        self.write_all(health_only).await
    }

    /// Writes the transactions of several instances as one.
    async fn write_all(&self, writes: impl Iterator<Item = Result<Operation, Error>>) -> Result<(), Error> {
        let mut all = Vec::new();
        for write in writes {
            // A record lacks space for the mark only if no syncer has written it.
            if let Ok(Operation::Multi(operations)) = write {
                all.extend(operations);
            }
        }
        if all.is_empty() { Ok(()) } else { self.write(Operation::Multi(all)).await }
    }

    async fn write(&self, operation: Operation) -> Result<(), Error> {
        self.leader.writes().write_as_superuser(operation).await
    }
}

impl Abandoned {
    /// Returns what must change in `service`.
    fn changes<'a>(&self, service: &'a Service) -> Changes<'a> {
        let is_in = |sources: &BTreeSet<String>, entry: &Entry| {
            !entry.is_imported() && source::of(&entry.instance).is_some_and(|name| sources.contains(name))
        };
        let stale_here = self.partly_stale.iter().filter(|(_, record)| record.is_stale_in(service.name()));
        let stale_here = stale_here.map(|(name, _)| name.clone()).collect();
        let is_stale =
            |entry: &Entry| entry.is_stale || is_in(&self.stale, entry) || is_in(&stale_here, entry);
        let is_current = |entry: &Entry| !is_stale(entry) && !is_in(&self.removed, entry);
        let has_others =
            service.parsed_entries().any(|entry| is_current(entry) && entry.state().status().is_usable());
        let mut changes = Changes::default();
        for entry in service.parsed_entries().filter(|entry| !entry.is_imported() && !is_current(entry)) {
            let stale = source::to_stale(&entry.instance, has_others);
            if is_in(&self.removed, entry) {
                changes.removals.push(registration::deregister(service.name(), entry));
            } else if stale != entry.instance {
                changes.marks.push((entry, stale));
            }
        }
        changes
    }
}

/// The writes for one service.
#[derive(Default)]
struct Changes<'a> {
    removals: Vec<Operation>,
    /// The entries to replace, each with its stale record.
    marks: Vec<(&'a Entry, Instance)>,
}

/// Returns whether the source `name` has derived `id` from a pod's name, or from an IPv4 address and a port.
fn is_derived_from(name: &str, id: &str) -> bool {
    let (words, _hash) = id.rsplit_once('-').unwrap_or_default();
    let (host, port) = words.rsplit_once('-').unwrap_or_default();
    let originals = [words.into(), format!("{host}:{port}"), format!("{}:{port}", host.replace('-', "."))];
    originals.iter().any(|original| scoped_label(name, original) == id)
}
