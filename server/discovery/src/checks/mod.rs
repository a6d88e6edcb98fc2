//! Runs the health checks of service instances. Also removes draining instances (those that are shutting
//! down) if they do not deregister in time.
//!
//! Only the leader schedules checks. It writes an instance's record only when a check's health changes. A new
//! leader starts from the stored records and restarts all timers, so a leader change alone does not affect
//! any instance. Checks continue while results are being written, so a slow Raft log does not make an
//! instance look unhealthy. A TTL check expires only after a quorum round, which shows whether an
//! [outage](quorate_coordination::outages) kept its heartbeats from arriving.
//!
//! - `scheduler` decides what the leader probes and writes, and `tracked` holds its state per instance.
//! - `removal` decides when instances are removed, and protects against removing many at once.
//! - `probe_queue` shares the limit on concurrent probes fairly between namespaces and services.
//! - `probing` runs a probe, and has other members confirm a failure.
//! - `heartbeats` handles TTL checks. `operations` adds and removes checks, and reads their results.
//! - `peers` defines the requests between members, and `mailbox` batches them.
//!
//! Time comes from the async runtime and network access from a [`Prober`], so that tests and the simulator
//! can control both. The jitter in probe intervals is deterministic too: it comes from a hash of the
//! instance's id and the number of probes so far.

mod heartbeats;
mod mailbox;
mod operations;
mod peers;
mod probe_queue;
mod probing;
mod removal;
mod scheduler;
#[cfg(test)]
mod tests;
mod tracked;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_coordination::outages::{Contact, OutageDetector};
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::{CheckState, Entry, HealthCheck, ParsedEntry, ServiceName, registration};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

pub use self::operations::{CheckResult, LastResult};
pub use self::probing::{ProbeResult, Prober};

use self::heartbeats::Heartbeat;
use self::mailbox::Mailbox;
use self::probe_queue::ProbeQueue;
use self::probing::{LimitedProber, Target};
use self::scheduler::{Scheduler, Update};
use crate::Discovery;

/// How often the leader scans the registry for changes and overdue instances.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of concurrent result writes. Further results are queued, at most one per instance.
const WRITES_MAX: usize = 64;
/// Maximum number of concurrent requests that fetch the latest health check results from the leader. Further
/// requests wait.
const RESULT_REQUESTS_MAX: usize = 8;

/// Identifies an instance by service and instance id.
type InstanceKey = (ServiceName, String);

/// This member's state for health checks.
#[derive(Debug)]
pub(crate) struct Checks {
    /// The health check scheduler. It is `Some` only while this member is the leader and runs the checks.
    /// Hold this lock while reading a service from the registry for the scheduler. Otherwise two tasks could
    /// race, and give the scheduler an older version of the service after a newer one.
    scheduler: Mutex<Option<Scheduler>>,
    /// Heartbeats on their way to the leader. The response is whether the leader has recorded the heartbeat.
    heartbeats: Mailbox<Heartbeat, bool>,
    /// Failed probes that other members are to repeat.
    confirmations: Mailbox<Target, Option<ProbeResult>>,
    result_requests: Semaphore,
}

impl Default for Checks {
    fn default() -> Checks {
        Checks {
            scheduler: Mutex::default(),
            heartbeats: Mailbox::default(),
            confirmations: Mailbox::default(),
            result_requests: Semaphore::new(RESULT_REQUESTS_MAX),
        }
    }
}

impl Checks {
    fn set_scheduler(&self, scheduler: Option<Scheduler>) {
        *self.scheduler.lock() = scheduler;
    }

    /// Runs `action` on the scheduler. Returns `None` if this member does not run the checks.
    fn with_scheduler<T>(&self, action: impl FnOnce(&mut Scheduler) -> T) -> Option<T> {
        self.scheduler.lock().as_mut().map(action)
    }
}

/// Discards the scheduler when the leader's term ends.
struct TermGuard<'a>(&'a Checks);

impl Drop for TermGuard<'_> {
    fn drop(&mut self) {
        self.0.set_scheduler(None);
    }
}

impl Discovery {
    /// Runs this member's health check tasks. While the member is the leader, it checks the service
    /// instances, and removes those that have been draining for too long. Every member also forwards the
    /// heartbeats of TTL checks to the leader, and repeats failed probes when the leader asks. At most
    /// `probes_max` probes run at once.
    pub async fn run_checks(self, prober: Arc<dyn Prober>, probes_max: usize) {
        let prober: Arc<dyn Prober> = Arc::new(LimitedProber::new(prober, probes_max));
        let _handler = self.serve_peers(prober.clone());
        tokio::join!(
            self.coordinator
                .system()
                .while_leader(|leader| self.fenced(leader).check_instances(prober.clone(), probes_max)),
            self.coordinator.system().while_leader(|leader| self.fenced(leader).fix_points_per_weight()),
            self.forward_heartbeats(),
            self.request_confirmations(probes_max),
        );
    }

    /// Runs health checks for as long as this member's current term as leader lasts.
    async fn check_instances(self, prober: Arc<dyn Prober>, probes_max: usize) {
        let checks = &self.shared.checks;
        checks.set_scheduler(Some(Scheduler::default()));
        let _term = TermGuard(checks);
        let (mut probes, mut writes) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut queue = ProbeQueue::new(probes_max);
        let (mut next_scan, mut changes_seen) = (Instant::now(), None);
        let (mut outages, mut quorum_round) = (OutageDetector::start(), FuturesUnordered::new());
        loop {
            let now = Instant::now();
            if now >= next_scan {
                self.scan(&mut changes_seen, &mut outages, now);
                next_scan = now + SCAN_INTERVAL;
            }
            let wake = checks.with_scheduler(|scheduler| {
                while let Some(probe) = scheduler.next_probe(now) {
                    queue.push(probe, now);
                }
                while let Some(probe) = queue.start(now) {
                    match scheduler.is_current(&probe) {
                        true => probes.push(self.run_probe(prober.as_ref(), probe)),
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
            let deadline = checks.with_scheduler(|scheduler| scheduler.next_deadline()).flatten();
            if quorum_round.is_empty() && deadline.is_some_and(|deadline| deadline <= now) {
                quorum_round.push(self.confirm_quorum());
            }
            let wake = wake.into_iter().chain(deadline.filter(|deadline| *deadline > now)).min();
            tokio::select! {
                Some(started) = quorum_round.next(), if !quorum_round.is_empty() => {
                    checks.with_scheduler(|scheduler| {
                        if let Some(outage) = outages.observe(Contact::now(self.coordinator.replica())) {
                            scheduler.postpone(outage);
                        }
                        scheduler.expire_checks(started, Instant::now());
                    });
                }
                Some((probe, result)) = probes.next(), if !probes.is_empty() => {
                    queue.finish(&probe.key.0);
                    checks.with_scheduler(|scheduler| scheduler.record_result(&probe, &result, Instant::now()));
                }
                Some(key) = writes.next(), if !writes.is_empty() => {
                    checks.with_scheduler(|scheduler| {
                        scheduler.sync_service(&self.service(&key.0), Instant::now());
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
        while self.coordinator.replica().read_barrier().await.is_err() {
            sleep(SCAN_INTERVAL).await;
        }
        started
    }

    /// Runs one periodic scan: passes changed services to the scheduler, and queues the writes that are due,
    /// such as the removal of an instance that has been failing for too long.
    fn scan(&self, changes_seen: &mut Option<u64>, outages: &mut OutageDetector, now: Instant) {
        let contact = Contact::latest(self.coordinator.replica());
        let outage = outages.observe(contact);
        self.shared.checks.with_scheduler(|scheduler| {
            if let Some(outage) = outage {
                scheduler.postpone(outage);
            }
            let changes = self.directory_changes();
            if changes.is_some() && changes != std::mem::replace(changes_seen, changes) {
                scheduler.sync(&self.services(), now);
            }
            // A removal that is proposed during an outage would commit after it.
            if contact.is_recent() || outage.is_some() {
                scheduler.queue_overdue(self.is_extended(), now);
            }
        });
    }

    async fn write_update(&self, key: InstanceKey, update: Update) -> InstanceKey {
        let written = match update {
            Update::States(target, states) => self.write_states(&key, &target, &states).await,
            Update::Removal(decided_at) => self.remove_if_unchanged(&key, decided_at).await,
        };
        // No retry is needed here, because the next result or scan queues the update again.
        if let Err(error) = written {
            tracing::debug!(service = %key.0, instance = key.1, %error, "failed to update an instance");
            if error.kind == ErrorKind::Overloaded {
                self.shared.checks.with_scheduler(|scheduler| scheduler.back_off(Instant::now()));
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
            let (mut instance, mut checks) = (entry.instance.clone(), entry.checks().to_vec());
            for check in &mut checks {
                let new = states.iter().find(|new| new.is_same_check(check) && is_change(check, &new.state));
                if let Some(new) = new {
                    check.state = new.state.clone();
                }
            }
            instance.set_checks(&checks);
            if self.is_extended() {
                instance.withhold_until_passing();
            }
            if instance == entry.instance {
                return Ok(None);
            }
            written = (instance.health != entry.instance.health)
                .then(|| (instance.health, instance.reason.clone()));
            registration::change(service, entry, &instance).map(Some)
        };
        self.change_entry(service, id, &[Identity::superuser()], change).await?;
        if let Some((health, reason)) = written {
            tracing::info!(%service, instance = id, ?health, reason, "instance health changed");
        }
        Ok(())
    }

    /// Removes an instance unless its record has changed since the removal was decided.
    async fn remove_if_unchanged(&self, (service, id): &InstanceKey, decided_at: Zxid) -> Result<(), Error> {
        let current = self.service(service);
        let Some(entry) = current.entry(id).filter(|entry| entry.changed == decided_at) else {
            return Ok(());
        };
        let removal = registration::deregister(service, entry);
        self.coordinator.writes().write(vec![Identity::superuser()], removal, None).await?.result?;
        tracing::info!(%service, instance = id, "removed an instance whose drain window ended or that was critical for too long");
        Ok(())
    }
}

/// Returns whether `state` must replace the check's stored state. That is the case if the health differs, but
/// not if only the reason does. The first failure of a TTL check is always written, because it starts the
/// timer for removing the instance.
fn is_change(check: &HealthCheck, state: &CheckState) -> bool {
    let is_critical = state.health == quorate_core::registry::Health::Critical;
    check.state.health != state.health || is_critical && check.state.is_initial && check.ttl_ms().is_some()
}
