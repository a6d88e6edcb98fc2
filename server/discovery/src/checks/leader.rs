//! Drives the scheduler during one term as leader: runs its probes, and writes its updates.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_coordination::outages::{Contact, OutageDetector};
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::{Departure, Entry, HealthCheck, ParsedEntry, plan};
use tokio::time::{Instant, sleep, sleep_until};

use super::probe_queue::ProbeQueue;
use super::probing::Confirmations;
use super::scheduler::{Scheduler, Update};
use super::{InstanceKey, Prober, tracked};
use crate::directory::feed::{ChangeFeed, Changed};
use crate::writer::Writer;

/// How often the leader scans the registry for changes and overdue instances.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of concurrent result writes. Further results are queued, at most one per instance.
const WRITES_MAX: usize = 64;

/// The scheduler, which exists only during a [`LeaderTerm`].
///
/// Read a service for the scheduler only within [`SharedScheduler::with`]. Otherwise two tasks could race, and give the
/// scheduler an older version of the service after a newer one.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedScheduler(Arc<Mutex<Option<Scheduler>>>);

impl SharedScheduler {
    /// Runs `action` on the scheduler. Returns `None` if this member does not run the checks.
    pub(super) fn with<T>(&self, action: impl FnOnce(&mut Scheduler) -> T) -> Option<T> {
        self.0.lock().as_mut().map(action)
    }
}

/// The checks of one term. Dropping it discards the scheduler.
pub(super) struct LeaderTerm {
    scheduler: SharedScheduler,
    /// Fenced by the term.
    writer: Writer,
}

impl Drop for LeaderTerm {
    fn drop(&mut self) {
        *self.scheduler.0.lock() = None;
    }
}

impl LeaderTerm {
    pub(super) fn begin(scheduler: SharedScheduler, writer: Writer) -> LeaderTerm {
        *scheduler.0.lock() = Some(Scheduler::default());
        LeaderTerm { scheduler, writer }
    }

    /// Runs health checks for as long as this member's current term as leader lasts.
    pub(super) async fn run(self, confirmations: &Confirmations, prober: Arc<dyn Prober>, probes_max: usize) {
        let (mut probes, mut writes) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut queue = ProbeQueue::new(probes_max);
        let mut next_scan = Instant::now();
        let mut changes = ChangeFeed::default();
        let (mut outages, mut quorum_round) = (OutageDetector::start(), FuturesUnordered::new());
        loop {
            let now = Instant::now();
            if now >= next_scan {
                self.scan(&mut changes, &mut outages, now);
                next_scan = now + SCAN_INTERVAL;
            }
            let wake = self.scheduler.with(|scheduler| {
                while let Some(probe) = scheduler.next_probe(now) {
                    queue.push(probe, now);
                }
                while let Some(probe) = queue.start(now) {
                    match scheduler.is_current(&probe) {
                        true => probes.push(confirmations.run_probe(prober.as_ref(), probe)),
                        false => queue.finish(&probe.key.0),
                    }
                }
                while writes.len() < WRITES_MAX
                    && let Some((key, update)) = scheduler.next_update()
                {
                    writes.push(self.write_update(key, update));
                }
                scheduler.wake(next_scan)
            });
            let deadline = self.scheduler.with(|scheduler| scheduler.next_deadline()).flatten();
            if quorum_round.is_empty() && deadline.is_some_and(|deadline| deadline <= now) {
                quorum_round.push(self.confirm_quorum());
            }
            let wake = wake.into_iter().chain(deadline.filter(|deadline| *deadline > now)).min();
            tokio::select! {
                Some(started) = quorum_round.next(), if !quorum_round.is_empty() => {
                    self.scheduler.with(|scheduler| {
                        if let Some(outage) = outages.observe(Contact::now(self.writer.coordinator.replica())) {
                            scheduler.postpone(outage);
                        }
                        scheduler.expire_checks(started, Instant::now());
                    });
                }
                Some((probe, result)) = probes.next(), if !probes.is_empty() => {
                    queue.finish(&probe.key.0);
                    self.scheduler.with(|scheduler| scheduler.record_result(&probe, &result, Instant::now()));
                }
                Some(key) = writes.next(), if !writes.is_empty() => {
                    self.scheduler.with(|scheduler| {
                        scheduler.sync_service(&self.writer.directory.service(&key.0), Instant::now());
                        scheduler.finish_update(&key);
                    });
                }
                () = sleep_until(wake.unwrap_or(next_scan)) => {}
            }
        }
    }

    /// Waits until a quorum has confirmed this leader, and returns when the wait began.
    async fn confirm_quorum(&self) -> Instant {
        let started = Instant::now();
        while self.writer.coordinator.replica().read_barrier().await.is_err() {
            sleep(SCAN_INTERVAL).await;
        }
        started
    }

    /// Runs one periodic scan: passes changed services to the scheduler, and queues the writes that are due,
    /// such as the removal of an instance that has been failing for too long.
    fn scan(&self, changes: &mut ChangeFeed, outages: &mut OutageDetector, now: Instant) {
        let contact = Contact::latest(self.writer.coordinator.replica());
        let outage = outages.observe(contact);
        self.scheduler.with(|scheduler| {
            if let Some(outage) = outage {
                scheduler.postpone(outage);
            }
            match changes.poll(&self.writer.directory) {
                Changed::All(services) => scheduler.sync(&services, now),
                Changed::Only(services) => {
                    services.iter().for_each(|service| scheduler.sync_service(service, now))
                }
            }
            // A removal that is proposed during an outage would commit after it.
            if contact.is_recent() || outage.is_some() {
                scheduler.queue_overdue(now);
            }
        });
    }

    async fn write_update(&self, key: InstanceKey, update: Update) -> InstanceKey {
        let written = match update {
            Update::States(target, states) => self.write_states(&key, &target, &states).await,
            Update::Removal(decided_at) => self.remove_if_unchanged(&key, decided_at).await,
            Update::Departure(decided_at, departure) => {
                self.write_departure(&key, decided_at, departure).await
            }
        };
        // No retry is needed here, because the next result or scan queues the update again.
        if let Err(error) = written {
            tracing::debug!(service = %key.0, instance = key.1, %error, "failed to update an instance");
            if error.kind == ErrorKind::Overloaded {
                self.scheduler.with(|scheduler| scheduler.back_off(Instant::now()));
            }
        }
        key
    }

    /// Writes new health check states to an instance's record. An instance that has never passed its checks
    /// is also marked as withheld. A withheld instance gets no traffic even in panic mode, when load
    /// balancers otherwise use unhealthy instances too.
    async fn write_states(
        &self,
        (service, id): &InstanceKey,
        target: &Entry,
        states: &[HealthCheck],
    ) -> Result<(), Error> {
        let mut written = None;
        let change = |entry: &ParsedEntry| {
            // Skip the write if the target has changed, or if an earlier result has already set these states.
            if !tracked::is_same_target(entry, target) {
                return Ok(None);
            }
            let mut instance = plan::with_check_states(entry, states);
            instance.withhold_until_passing();
            if instance == entry.instance {
                return Ok(None);
            }
            written = (instance.health != entry.instance.health)
                .then(|| (instance.health, instance.reason.clone()));
            plan::update(service, entry, &instance).map(Some)
        };
        self.writer.change_entry(service, id, &[Identity::superuser()], change).await?;
        if let Some((health, reason)) = written {
            tracing::info!(%service, instance = id, ?health, reason, "instance health changed");
        }
        Ok(())
    }

    async fn write_departure(
        &self,
        (service, id): &InstanceKey,
        decided_at: Zxid,
        departure: Option<Departure>,
    ) -> Result<(), Error> {
        let change = |entry: &ParsedEntry| {
            if entry.changed != decided_at {
                return Ok(None);
            }
            let mut instance = entry.instance.clone();
            instance.set_departure(departure);
            plan::update(service, entry, &instance).map(Some)
        };
        if self.writer.change_entry(service, id, &[Identity::superuser()], change).await? != Zxid(0) {
            let hidden = departure.is_some();
            tracing::info!(%service, instance = id, hidden, "changed whether Consul's API lists an unreachable instance");
        }
        Ok(())
    }

    /// Removes an instance unless its record has changed since the removal was decided.
    async fn remove_if_unchanged(&self, (service, id): &InstanceKey, decided_at: Zxid) -> Result<(), Error> {
        let removal = || {
            let current = self.writer.directory.service(service);
            let unchanged = current.entry(id).filter(|entry| entry.changed == decided_at);
            Ok(unchanged.map(|entry| plan::deregister(service, entry)))
        };
        if self.writer.committer().commit(&[Identity::superuser()], None, removal).await? == Zxid(0) {
            return Ok(());
        }
        tracing::info!(%service, instance = id, "removed an instance that was drained, or critical for too long");
        Ok(())
    }
}
