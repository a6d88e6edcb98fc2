//! Notices what changes in the cluster, and records it in the member's log and in its file of events.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_consensus::leadership::Election;
use quorate_consensus::reads::serving::Serving;
use quorate_proto::v1;
use quorate_runtime::log_throttle::LogThrottle;
use quorate_runtime::threads::blocking_io;

use super::Diagnostics;
use super::event_file::{EVENTS_MAX, EventFile};
use super::incidents::{Change, Incidents, STARTUP_TIME};
use crate::health::POLL_INTERVAL;

/// A longer description is truncated.
const MESSAGE_BYTES_MAX: usize = 500;

/// The task that records one member's events.
pub(super) struct Recorder<'a> {
    diagnostics: &'a Diagnostics,
    file: Arc<Mutex<EventFile>>,
    failures: LogThrottle,
    /// Whether each member was a voter at the last poll. `None` unless this member was current then.
    members: Option<BTreeMap<u64, bool>>,
    incidents: Incidents,
}

impl<'a> Recorder<'a> {
    /// Loads the stored events.
    pub async fn open(diagnostics: &'a Diagnostics, data_dir: PathBuf) -> Recorder<'a> {
        let (file, events) = blocking_io(move || EventFile::open(&data_dir)).await;
        *diagnostics.events.lock() = events;
        let (file, failures) = (Arc::new(Mutex::new(file)), LogThrottle::default());
        Recorder { diagnostics, file, failures, members: None, incidents: Incidents::default() }
    }

    /// Runs until shutdown.
    pub async fn run(mut self) {
        let replica = self.diagnostics.coordinator.replica();
        self.store(self.startup()).await;
        let (mut elections, started) = (replica.elections(), tokio::time::Instant::now());
        elections.mark_changed();
        loop {
            let mut events = Vec::new();
            tokio::select! {
                Ok(()) = elections.changed() => {
                    events.extend(elections.borrow_and_update().map(|election| self.elected(election)));
                }
                () = replica.ticker().next(POLL_INTERVAL) => {}
            }
            // The election has its own line in the log.
            let logged = events.len();
            events.extend(self.membership_changes());
            if started.elapsed() >= STARTUP_TIME {
                events.extend(self.finding_changes());
            }
            for v1::ClusterEvent { kind, member_id, message, .. } in &events[logged..] {
                tracing::info!(event = kind, member = *member_id, "{message}");
            }
            self.store(events).await;
        }
    }

    fn startup(&self) -> Vec<v1::ClusterEvent> {
        let coordinator = &self.diagnostics.coordinator;
        let (id, cluster) = (coordinator.member().0, coordinator.local().cluster());
        let started = format!("member {id} has started with release {}", env!("CARGO_PKG_VERSION"));
        let mut events = vec![self.event("started", Some(id), started)];
        // A restore creates a cluster of one member, in an empty directory.
        if let Some(ancestor) = cluster.ancestors.last()
            && self.diagnostics.events.lock().is_empty()
            && matches!(&coordinator.replica().members()[..], [only] if only.id.0 == id)
        {
            events.push(self.event(
                "restored",
                Some(id),
                format!("this cluster was restored from the one whose unique_id is {ancestor:032x}"),
            ));
        }
        events
    }

    fn elected(&self, Election { leader, term, reason }: Election) -> v1::ClusterEvent {
        let message = format!("member {} leads term {term}: {reason}", leader.0);
        v1::ClusterEvent { term, ..self.event("leader", Some(leader.0), message) }
    }

    fn membership_changes(&mut self) -> Vec<v1::ClusterEvent> {
        let replica = self.diagnostics.coordinator.replica();
        let now: BTreeMap<u64, bool> =
            replica.committed_members().0.into_iter().map(|member| (member.id.0, member.is_voter)).collect();
        // A member that catches up replays changes that are long past.
        let is_current = replica.serving_now() == Serving::Current;
        let before = std::mem::replace(&mut self.members, is_current.then(|| now.clone()));
        let Some(before) = before.filter(|_| is_current) else { return Vec::new() };
        let changed = now.iter().filter_map(|(id, is_voter)| match (before.get(id), is_voter) {
            (None, true) => Some((id, "added", "was added as a voter")),
            (None, false) => Some((id, "added", "was added as a learner")),
            (Some(false), true) => Some((id, "promoted", "has become a voter")),
            (Some(_), _) => None,
        });
        let removed =
            before.keys().filter(|id| !now.contains_key(id)).map(|id| (id, "removed", "was removed"));
        let event =
            |(id, kind, what): (&u64, &str, &str)| self.event(kind, Some(*id), format!("member {id} {what}"));
        changed.chain(removed).map(event).collect()
    }

    fn finding_changes(&mut self) -> Vec<v1::ClusterEvent> {
        let (health, evaluation) = self.diagnostics.monitor.last_health();
        let changes = self.incidents.update(&health, evaluation);
        let event = |Change { cause, member, message, is_resolved }| v1::ClusterEvent {
            is_resolved,
            ..self.event(cause.name(), member, message)
        };
        changes.into_iter().map(event).collect()
    }

    fn event(&self, kind: &str, member_id: Option<u64>, mut message: String) -> v1::ClusterEvent {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        let time_ms = self.diagnostics.coordinator.view().cluster_time().0;
        v1::ClusterEvent { time_ms, kind: kind.into(), member_id, message, ..Default::default() }
    }

    async fn store(&self, new: Vec<v1::ClusterEvent>) {
        if new.is_empty() {
            return;
        }
        let kept = {
            let mut events = self.diagnostics.events.lock();
            events.extend(new.iter().cloned());
            let excess = events.len().saturating_sub(EVENTS_MAX / 2);
            (events.len() >= EVENTS_MAX).then(|| {
                events.drain(..excess);
                events.clone()
            })
        };
        let file = self.file.clone();
        let written = blocking_io(move || match kept {
            Some(kept) => file.lock().replace(&kept),
            None => file.lock().append(&new),
        });
        if let Err(error) = written.await
            && self.failures.admit()
        {
            tracing::warn!(%error, "failed to store an event; it is kept until this member stops");
        }
    }
}
