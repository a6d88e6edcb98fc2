//! The leader's upkeep of the [sources](source) that have no syncer: it marks their instances as stale, and deletes
//! those of a removed source.
//!
//! Every write is conditional on what was read. If one still overtakes a returning syncer, that syncer repairs it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_coordination::Coordinator;
use quorate_core::error::Error;
use quorate_core::operations::command::{MultiOperation, Operation};
use quorate_core::operations::reply::{Child, ReadResult};
use quorate_core::operations::request::{ChildFields, ReadRequest};
use quorate_core::registry::names::check_label;
use quorate_core::registry::source::{self, SourceRecord};
use quorate_core::registry::{Entry, Service, registration};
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
        let mut outcome = Ok(());
        for service in services {
            self.has_marks |= service.parsed_entries().any(|entry| entry.is_stale && !entry.is_imported());
            for batch in abandoned.writes(&service).chunks(BATCH_MAX) {
                // One service's failure, such as a full quota, must not hold up the others.
                outcome = outcome.and(self.write(Operation::Multi(batch.concat())).await);
            }
        }
        outcome?;
        self.scanned = Some((abandoned, feed));
        Ok(())
    }

    async fn write(&self, operation: Operation) -> Result<(), Error> {
        self.leader.writes().write_as_superuser(operation).await
    }
}

impl Abandoned {
    /// Returns the operations for each instance of `service` that must change.
    fn writes(&self, service: &Service) -> Vec<Vec<MultiOperation>> {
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
        let mut writes = Vec::new();
        for entry in service.parsed_entries().filter(|entry| !entry.is_imported() && !is_current(entry)) {
            let stale = source::to_stale(&entry.instance, has_others);
            let write = match is_in(&self.removed, entry) {
                true => Ok(registration::deregister(service.name(), entry)),
                false if stale == entry.instance => continue,
                false => registration::change(service.name(), entry, &stale),
            };
            // A record lacks space for the mark only if no syncer has written it.
            if let Ok(Operation::Multi(operations)) = write {
                writes.push(operations);
            }
        }
        writes
    }
}
