//! Runs the health checks of service instances, and removes instances whose drain window has ended.
//!
//! Only the leader runs checks. It writes an instance's record only when the health changes, after enough
//! consecutive successes or failures. A new leader starts from the stored records, so a leader change alone
//! changes nothing. Checks continue while results are being written, so a slow log does not make an instance
//! look unhealthy.
//!
//! The runtime provides the time, and a [`Prober`] the network, so that tests and the simulator can drive
//! both. Jitter is a hash of the instance and the check's number, not random.
//!
//! The [`Prober`] implementation in the frontends crate speaks the check protocols.
//! [`quorate_core::registry`] decides what clients do if too many instances are unhealthy.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_core::acl::Identity;
use quorate_core::id::Zxid;
use quorate_core::registry::{Check, CheckKind, Entry, Health, Instance, Mode, ServiceName, registration};
use quorate_core::ring::hash_key;
use tokio::time::{Instant, sleep_until, timeout};

use crate::Discovery;

/// How often the leader scans the registry for changes and overdue instances.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of concurrent probes. Further due checks wait.
const PROBES_MAX: usize = 512;
/// Maximum number of concurrent result writes. Further results are queued, at most one per instance.
const WRITES_MAX: usize = 64;

/// The result of one probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// The instance is healthy.
    Healthy,
    /// The instance responded but is degraded, for the given reason.
    Degraded(String),
    /// The probe failed, for the given reason.
    Failed(String),
    /// This member lacked a local resource to run the probe. The result does not affect the instance's
    /// health.
    Skipped,
}

/// Probes the health of an instance. An implementation opens a new connection for each probe and needs no
/// timeout of its own: the caller cancels the probe after `limit`. Any wait for a local resource must end
/// before that, with [`ProbeResult::Skipped`].
pub trait Prober: Send + Sync + Debug + 'static {
    /// Probes `address` (host:port) with the protocol that `kind` selects.
    fn probe<'a>(
        &'a self,
        address: &'a str,
        kind: &'a CheckKind,
        limit: Duration,
    ) -> Pin<Box<dyn Future<Output = ProbeResult> + Send + 'a>>;
}

/// Counts an instance's consecutive successes and failures.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ConsecutiveResults {
    good: u32,
    bad: u32,
}

impl ConsecutiveResults {
    /// Records a probe result, and returns the new health if it differs from `current`.
    fn count(&mut self, check: &Check, current: Health, finding: &ProbeResult) -> Option<Health> {
        let new_health = match finding {
            ProbeResult::Failed(_) => {
                (self.good, self.bad) = (0, self.bad.saturating_add(1));
                (self.bad >= check.fall).then_some(Health::Critical)
            }
            ProbeResult::Healthy | ProbeResult::Degraded(_) => {
                (self.good, self.bad) = (self.good.saturating_add(1), 0);
                let health = if *finding == ProbeResult::Healthy { Health::Passing } else { Health::Warning };
                // A critical instance needs `rise` consecutive successes to recover. A single result is
                // enough to switch between passing and warning.
                (current != Health::Critical || self.good >= check.rise).then_some(health)
            }
            ProbeResult::Skipped => None,
        };
        new_health.filter(|health| *health != current)
    }
}

/// Identifies an instance by service and instance id.
type InstanceKey = (ServiceName, String);

/// An instance being probed, with its record as of the start of the probe.
type Probed = (InstanceKey, Arc<Entry>);

/// A pending change to an instance's record.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Update {
    /// Sets the health and its reason, unless the instance's registration, address or check has changed since
    /// the probe.
    Health(Arc<Entry>, Health, String),
    /// Removes the instance, unless its record has changed since the given zxid.
    Removal(Zxid),
}

/// The scheduler's state for one instance that has a health check or is draining.
struct TrackedInstance {
    entry: Arc<Entry>,
    results: ConsecutiveResults,
    checks: u64,
    /// When the instance's next check is due. Entries of the scheduler's queue with a different time belong
    /// to an earlier registration and are ignored.
    scheduled: Option<Instant>,
    /// Whether an update for this instance is queued or being written.
    has_pending_update: bool,
    critical_since: Option<Instant>,
    /// The instance's draining mode, which includes the drain window, and when draining began. Changes of
    /// health or load do not restart the window.
    draining_since: Option<(Mode, Instant)>,
}

/// Schedules the leader's health checks and collects the resulting updates.
#[derive(Default)]
struct CheckScheduler {
    instances: BTreeMap<InstanceKey, TrackedInstance>,
    due: BTreeSet<(Instant, InstanceKey)>,
    /// Updates waiting to be written.
    updates: VecDeque<(InstanceKey, Update)>,
    /// The directory's change counter at the last scan.
    changes_seen: Option<u64>,
}

impl Discovery {
    /// Runs health checks and ends drain windows whenever this member is the leader.
    pub async fn run_checks(self, prober: Arc<dyn Prober>) {
        self.coordinator.while_leader(|leader| self.fenced(leader).check_instances(prober.clone())).await;
    }

    /// Runs health checks for as long as this member's current term as leader lasts.
    async fn check_instances(self, prober: Arc<dyn Prober>) {
        let mut scheduler = CheckScheduler::default();
        let mut probes = FuturesUnordered::new();
        let mut writes = FuturesUnordered::new();
        let mut next_scan = Instant::now();
        loop {
            let wake = scheduler.wake(next_scan, probes.len());
            tokio::select! {
                Some((probed, finding)) = probes.next(), if !probes.is_empty() => {
                    scheduler.record_result(&probed, &finding);
                }
                Some(name) = writes.next(), if !writes.is_empty() => scheduler.finish_update(&name),
                () = sleep_until(wake) => {}
            }
            let now = Instant::now();
            if now >= next_scan {
                next_scan = now + SCAN_INTERVAL;
                if let Some(changes) = self.directory_changes()
                    && scheduler.changes_seen != Some(changes)
                {
                    scheduler.changes_seen = Some(changes);
                    scheduler.sync_instances(&self.services(), now);
                }
                scheduler.queue_overdue_removals(now);
            }
            while writes.len() < WRITES_MAX
                && let Some((name, update)) = scheduler.updates.pop_front()
            {
                writes.push(self.write_update(name, update));
            }
            while probes.len() < PROBES_MAX
                && let Some((probed, address, check)) = scheduler.next_due(now)
            {
                probes.push(probe(prober.clone(), probed, address, check));
            }
        }
    }

    async fn write_update(&self, name: InstanceKey, update: Update) -> InstanceKey {
        match update {
            Update::Health(target, health, reason) => {
                self.set_health(&name, &target, health, &reason).await;
            }
            Update::Removal(decided_at) => self.remove_if_unchanged(&name, decided_at).await,
        }
        name
    }

    async fn set_health(&self, (service, id): &InstanceKey, target: &Entry, health: Health, reason: &str) {
        let change = |entry: &Entry| {
            // Skip the write if the target has changed, or if an earlier result has already set this health.
            if !is_same_target(entry, target) || entry.instance.health == health {
                return Ok(None);
            }
            let instance = Instance { health, reason: reason.into(), ..entry.instance.clone() };
            registration::change(service, entry, &instance).map(Some)
        };
        match self.change_entry(service, id, &[Identity::superuser()], change).await {
            Ok(_) => tracing::info!(%service, instance = id, ?health, reason, "instance health changed"),
            // No retry is needed here, because the next probe result triggers another write.
            Err(error) => tracing::debug!(%service, instance = id, %error, "failed to write instance health"),
        }
    }

    /// Removes an instance unless its record has changed since the removal was decided.
    async fn remove_if_unchanged(&self, (service, id): &InstanceKey, decided_at: Zxid) {
        let current = self.service(service);
        let Some(entry) = current.entry(id).filter(|entry| entry.changed == decided_at) else { return };
        let removal = registration::deregister(service, entry);
        match self
            .coordinator
            .write(vec![Identity::superuser()], removal, None)
            .await
            .and_then(|reply| reply.result)
        {
            Ok(_) => {
                tracing::info!(%service, instance = id, "removed an instance whose drain window ended or that was critical for too long")
            }
            Err(error) => tracing::debug!(%service, instance = id, %error, "failed to remove an instance"),
        }
    }
}

async fn probe(
    prober: Arc<dyn Prober>,
    probed: Probed,
    address: String,
    check: Check,
) -> (Probed, ProbeResult) {
    let limit = Duration::from_millis(check.timeout_ms.into());
    let finding = timeout(limit, prober.probe(&address, &check.kind, limit)).await;
    (
        probed,
        finding.unwrap_or_else(|_| ProbeResult::Failed(format!("timed out after {} ms", check.timeout_ms))),
    )
}

/// Returns whether a probe result for `one` is also valid for `other`. Comparing registration zxids is not
/// enough: an instance that re-registers in place keeps its zxid, but may change its address.
fn is_same_target(one: &Entry, other: &Entry) -> bool {
    let (here, there) = (&one.instance, &other.instance);
    one.registered == other.registered
        && here.generation == there.generation
        && here.address == there.address
        && here.ports == there.ports
        && here.check == there.check
}

impl TrackedInstance {
    /// Creates the state for an instance that has not been probed yet.
    fn new(entry: Arc<Entry>) -> TrackedInstance {
        TrackedInstance {
            entry,
            results: ConsecutiveResults::default(),
            checks: 0,
            scheduled: None,
            has_pending_update: false,
            critical_since: None,
            draining_since: None,
        }
    }
}

impl CheckScheduler {
    /// Returns when the loop must wake up if no probe or write completes first. Due checks are ignored while
    /// [`PROBES_MAX`] probes are in flight, because the loop would otherwise spin.
    fn wake(&self, next_scan: Instant, in_flight: usize) -> Instant {
        match self.due.first() {
            Some((due, _)) if in_flight < PROBES_MAX => next_scan.min(*due),
            _ => next_scan,
        }
    }

    /// Synchronizes the tracked instances with the registry, and schedules first checks for new ones.
    fn sync_instances(&mut self, services: &[Arc<quorate_core::registry::Service>], now: Instant) {
        let mut remaining = BTreeMap::new();
        for service in services {
            for entry in service.entries() {
                let is_draining = matches!(entry.instance.mode, Mode::Draining { window_ms: 1.. });
                if entry.instance.check.is_none() && !is_draining {
                    continue;
                }
                let name = (service.name().clone(), entry.instance.id.clone());
                let mut tracked = match self.instances.remove(&name) {
                    // The instance's address and check are unchanged, so keep its counts of consecutive
                    // results.
                    Some(known) if is_same_target(&known.entry, entry) => {
                        TrackedInstance { entry: entry.clone(), ..known }
                    }
                    // Same registration with a new address or check: keep the drain timer, but discard the
                    // results.
                    Some(known) if known.entry.registered == entry.registered => TrackedInstance {
                        has_pending_update: known.has_pending_update,
                        draining_since: known.draining_since,
                        ..TrackedInstance::new(entry.clone())
                    },
                    _ => TrackedInstance::new(entry.clone()),
                };
                if let Some(check) = &entry.instance.check
                    && tracked.scheduled.is_none()
                {
                    // Run the first check within a second, with jitter to spread the load.
                    let first = jitter(&name, 0) * f64::from(check.interval_ms.min(1000));
                    let first = now + Duration::from_millis(first as u64);
                    tracked.scheduled = Some(first);
                    self.due.insert((first, name.clone()));
                }
                // A critical instance is removed after a while, but time in maintenance mode does not count,
                // because an operator is handling the instance then.
                let is_critical =
                    entry.instance.health == Health::Critical && entry.instance.mode != Mode::Maintenance;
                tracked.critical_since = is_critical.then(|| tracked.critical_since.unwrap_or(now));
                let mode = entry.instance.mode;
                let drained = tracked.draining_since.filter(|(known, _)| *known == mode);
                tracked.draining_since = is_draining.then(|| drained.unwrap_or((mode, now)));
                remaining.insert(name, tracked);
            }
        }
        self.instances = remaining;
    }

    /// Returns the next instance whose check is due, if any, and schedules its following check.
    fn next_due(&mut self, now: Instant) -> Option<(Probed, String, Check)> {
        loop {
            let (due, _) = self.due.first()?;
            if *due > now {
                return None;
            }
            let (due, name) = self.due.pop_first()?;
            let scheduled = |tracked: &&mut TrackedInstance| tracked.scheduled == Some(due);
            let Some(tracked) = self.instances.get_mut(&name).filter(scheduled) else { continue };
            let Some(check) = tracked.entry.instance.check.clone() else {
                tracked.scheduled = None;
                continue;
            };
            tracked.checks += 1;
            // Vary the interval by up to 10 %, so that checks do not synchronize.
            let part = 0.9 + 0.2 * jitter(&name, tracked.checks);
            let pause = Duration::from_millis(check.interval_ms.into()).mul_f64(part);
            let next = now.max(due + pause);
            tracked.scheduled = Some(next);
            self.due.insert((next, name.clone()));
            if tracked.entry.instance.mode == Mode::Maintenance {
                continue;
            }
            let address = tracked.entry.instance.endpoint(&check.port);
            return Some(((name, tracked.entry.clone()), address, check));
        }
    }

    /// Records a probe result, and queues an update if the instance's health changes.
    fn record_result(&mut self, (name, target): &Probed, finding: &ProbeResult) {
        let is_same = |tracked: &&mut TrackedInstance| is_same_target(&tracked.entry, target);
        let Some(tracked) = self.instances.get_mut(name).filter(is_same) else { return };
        let instance = &tracked.entry.instance;
        let Some(check) = &instance.check else { return };
        let Some(health) = tracked.results.count(check, instance.health, finding) else { return };
        let mut reason = match finding {
            ProbeResult::Healthy | ProbeResult::Skipped => String::new(),
            ProbeResult::Degraded(why) | ProbeResult::Failed(why) => why.replace(char::is_control, " "),
        };
        let reason_bytes_max = quorate_core::registry::instance::TEXT_BYTES_MAX;
        while reason.len() > reason_bytes_max {
            reason.pop();
        }
        let update = Update::Health(tracked.entry.clone(), health, reason);
        self.queue_update(name, update);
    }

    /// Queues an update unless one is already pending for this instance. If the update is skipped, a later
    /// probe or scan generates it again.
    fn queue_update(&mut self, name: &InstanceKey, update: Update) {
        if let Some(tracked) = self.instances.get_mut(name)
            && !tracked.has_pending_update
        {
            tracked.has_pending_update = true;
            self.updates.push_back((name.clone(), update));
        }
    }

    /// Marks the instance's pending update as finished, whether or not the write succeeded.
    fn finish_update(&mut self, name: &InstanceKey) {
        if let Some(tracked) = self.instances.get_mut(name) {
            tracked.has_pending_update = false;
        }
    }

    /// Queues the removal of instances whose drain window has ended or that have been critical for too long.
    fn queue_overdue_removals(&mut self, now: Instant) {
        let is_past = |since: Instant, limit_ms: u32| {
            limit_ms > 0 && now.duration_since(since) >= Duration::from_millis(limit_ms.into())
        };
        let is_over = |tracked: &TrackedInstance| {
            let instance = &tracked.entry.instance;
            let drained = match (instance.mode, tracked.draining_since) {
                (Mode::Draining { window_ms }, Some((_, since))) => is_past(since, window_ms),
                _ => false,
            };
            let limit_ms = instance.check.as_ref().map_or(0, |check| check.remove_after_ms);
            drained || tracked.critical_since.is_some_and(|since| is_past(since, limit_ms))
        };
        let over = self.instances.iter().filter(|(_, tracked)| is_over(tracked));
        let over: Vec<_> = over.map(|(name, tracked)| (name.clone(), tracked.entry.changed)).collect();
        for (name, changed) in over {
            self.queue_update(&name, Update::Removal(changed));
        }
    }
}

/// Returns a deterministic pseudo-random number in [0, 1) for an instance's `number`th check.
fn jitter((service, id): &InstanceKey, number: u64) -> f64 {
    (hash_key(format!("{service}/{id}/{number}")) >> 11) as f64 / (1u64 << 53) as f64
}

#[cfg(test)]
mod tests {
    use quorate_core::registry::{Catalog, Service};
    use quorate_core::znode::Stat;

    use super::*;

    fn bad() -> ProbeResult {
        ProbeResult::Failed("refused".into())
    }

    #[test]
    fn health_changes_after_enough_consecutive_results() {
        let check = Check { rise: 2, fall: 3, ..Check::new(CheckKind::Tcp) };
        let mut results = ConsecutiveResults::default();
        let mut health = Health::Critical;
        let mut transitions = Vec::new();
        for finding in [
            ProbeResult::Healthy,
            bad(),
            ProbeResult::Healthy,
            ProbeResult::Healthy, // second success: now passing
            bad(),
            bad(),
            ProbeResult::Healthy, // resets the failure count
            ProbeResult::Degraded("429".into()),
            ProbeResult::Healthy,
            bad(),
            bad(),
            bad(), // third failure: now critical
            bad(),
        ] {
            if let Some(changed) = results.count(&check, health, &finding) {
                health = changed;
                transitions.push(changed);
            }
        }
        let expected = [Health::Passing, Health::Warning, Health::Passing, Health::Critical];
        assert_eq!(transitions, expected);
    }

    #[test]
    fn a_flapping_instance_keeps_its_health() {
        let check = Check { rise: 2, fall: 2, ..Check::new(CheckKind::Tcp) };
        let mut results = ConsecutiveResults::default();
        for _ in 0..1000 {
            assert_eq!(results.count(&check, Health::Passing, &bad()), None);
            assert_eq!(results.count(&check, Health::Passing, &ProbeResult::Healthy), None);
        }
    }

    /// Builds a catalog with one service that contains `instance`.
    fn catalog(instance: &Instance, registered: u64, changed: u64) -> Vec<Arc<Service>> {
        let name: ServiceName = "orders".parse().expect("valid");
        let mut catalog = Catalog::new(Zxid(0));
        let stat = Stat { czxid: Zxid(registered), mzxid: Zxid(changed), ..Stat::default() };
        catalog.put(&name.instance_path(&instance.id), Some(&instance.encode()), &stat);
        catalog.settle();
        catalog.services().cloned().collect()
    }

    /// Builds a catalog with one instance that has a TCP health check.
    fn checked(registered: u64) -> Vec<Arc<Service>> {
        let check = Some(Check { rise: 1, fall: 1, ..Check::new(CheckKind::Tcp) });
        catalog(&Instance { check, ..Instance::new("a", "10.0.0.1", 80) }, registered, registered)
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_registration_does_not_multiply_checks() {
        let (mut scheduler, start) = (CheckScheduler::default(), Instant::now());
        for registered in 1..=50 {
            // Each registration schedules its first check at a different time.
            scheduler.sync_instances(&checked(registered), start + Duration::from_millis(registered));
        }
        let at = start + Duration::from_secs(60);
        let mut probed = 0;
        let mut now = start;
        while now < at {
            now += Duration::from_millis(100);
            while let Some(((_, target), ..)) = scheduler.next_due(now) {
                assert_eq!(target.registered, Zxid(50));
                probed += 1;
            }
        }
        assert!((5..=8).contains(&probed), "{probed} checks in a minute; expected one every ten seconds");
    }

    #[tokio::test(start_paused = true)]
    async fn reports_do_not_extend_a_drain_window() {
        let (mut scheduler, start) = (CheckScheduler::default(), Instant::now());
        let name: InstanceKey = ("orders".parse().expect("valid"), "a".into());
        let mode = Mode::Draining { window_ms: 10_000 };
        for second in 0..=10 {
            let load = Some(second);
            let instance = Instance { mode, load, ..Instance::new("a", "10.0.0.1", 80) };
            let now = start + Duration::from_secs(second.into());
            scheduler.sync_instances(&catalog(&instance, 1, 1 + u64::from(second)), now);
            scheduler.queue_overdue_removals(now);
            assert_eq!(scheduler.updates.len(), usize::from(second == 10), "after {second} s");
        }
        assert_eq!(scheduler.updates, [(name, Update::Removal(Zxid(11)))]);
    }

    #[tokio::test(start_paused = true)]
    async fn maintenance_prevents_removal_and_resets_its_timer() {
        let (mut scheduler, start) = (CheckScheduler::default(), Instant::now());
        let name: InstanceKey = ("orders".parse().expect("valid"), "a".into());
        let check = Some(Check { remove_after_ms: 10_000, ..Check::new(CheckKind::Tcp) });
        let critical = Instance { health: Health::Critical, check, ..Instance::new("a", "10.0.0.1", 80) };
        for second in 0..=40 {
            let mode = if (5..=30).contains(&second) { Mode::Maintenance } else { Mode::Serving };
            let now = start + Duration::from_secs(second);
            scheduler.sync_instances(&catalog(&Instance { mode, ..critical.clone() }, 1, 1 + second), now);
            scheduler.queue_overdue_removals(now);
            assert!(scheduler.updates.is_empty(), "after {second} s");
        }
        let now = start + Duration::from_secs(41);
        scheduler.sync_instances(&catalog(&critical, 1, 42), now);
        scheduler.queue_overdue_removals(now);
        assert_eq!(scheduler.updates, [(name, Update::Removal(Zxid(42)))]);
    }

    #[test]
    fn a_skipped_probe_does_not_affect_health() {
        let check = Check { rise: 2, fall: 2, ..Check::new(CheckKind::Tcp) };
        let mut results = ConsecutiveResults::default();
        assert_eq!(results.count(&check, Health::Passing, &bad()), None);
        for _ in 0..10 {
            assert_eq!(results.count(&check, Health::Passing, &ProbeResult::Skipped), None);
        }
        assert_eq!(results.count(&check, Health::Passing, &bad()), Some(Health::Critical));
    }

    #[tokio::test(start_paused = true)]
    async fn updates_are_queued_once_and_only_for_the_probed_registration() {
        let mut scheduler = CheckScheduler::default();
        scheduler.sync_instances(&checked(7), Instant::now());
        let name: InstanceKey = ("orders".parse().expect("valid"), "a".into());
        scheduler.record_result(&(name.clone(), checked(6)[0].entries()[0].clone()), &bad());
        assert!(scheduler.updates.is_empty(), "a result for an earlier registration must be ignored");
        let entry = checked(7)[0].entries()[0].clone();
        let probed = (name.clone(), entry.clone());
        (0..5).for_each(|_| scheduler.record_result(&probed, &bad()));
        let update = Update::Health(entry, Health::Critical, "refused".into());
        assert_eq!(scheduler.updates, [(name.clone(), update)]);
        scheduler.updates.clear();
        scheduler.finish_update(&name);
        scheduler.record_result(&probed, &bad());
        assert_eq!(scheduler.updates.len(), 1, "the next result must retry a failed write");
    }

    #[tokio::test(start_paused = true)]
    async fn a_port_change_resets_the_check_results() {
        let (mut scheduler, start) = (CheckScheduler::default(), Instant::now());
        let check = Some(Check { rise: 3, interval_ms: 60_000, ..Check::new(CheckKind::Tcp) });
        let old = Instance { health: Health::Critical, check, ..Instance::new("a", "10.0.0.1", 80) };
        scheduler.sync_instances(&catalog(&old, 7, 7), start);
        let at = start + Duration::from_secs(1);
        let (old_probe, address, _) = scheduler.next_due(at).expect("the first check");
        assert_eq!(address, "10.0.0.1:80");
        (0..2).for_each(|_| scheduler.record_result(&old_probe, &ProbeResult::Healthy));
        // A change of load alone keeps the count, so one more success would make the instance pass.
        scheduler.sync_instances(&catalog(&Instance { load: Some(3), ..old.clone() }, 7, 8), at);
        let known = scheduler.instances.values().next().expect("the instance is tracked");
        assert_eq!(known.results, ConsecutiveResults { good: 2, bad: 0 });

        let new = Instance { ports: Instance::new("a", "10.0.0.1", 81).ports, ..old };
        scheduler.sync_instances(&catalog(&new, 7, 9), at);
        scheduler.record_result(&old_probe, &ProbeResult::Healthy);
        assert!(scheduler.updates.is_empty(), "the old port's result must not count for the new one");
        let at = at + Duration::from_secs(1);
        let (new_probe, address, _) = scheduler.next_due(at).expect("the new port is checked promptly");
        assert_eq!(address, "10.0.0.1:81");
        (0..2).for_each(|_| scheduler.record_result(&new_probe, &ProbeResult::Healthy));
        assert!(scheduler.updates.is_empty(), "the new port needs three successes of its own");
        scheduler.record_result(&new_probe, &ProbeResult::Healthy);
        assert_eq!(scheduler.updates.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn due_checks_do_not_wake_the_loop_at_the_probe_limit() {
        let (mut scheduler, start) = (CheckScheduler::default(), Instant::now());
        scheduler.sync_instances(&checked(7), start);
        let (due, _) = *scheduler.due.first().expect("a check is scheduled");
        let next_scan = due + SCAN_INTERVAL;
        assert_eq!(scheduler.wake(next_scan, PROBES_MAX - 1), due);
        assert_eq!(scheduler.wake(next_scan, PROBES_MAX), next_scan);
    }

    #[test]
    fn jitter_is_uniform_and_deterministic() {
        let name: InstanceKey = ("orders".parse().expect("valid"), "a".into());
        let some: Vec<f64> = (0..1000).map(|number| jitter(&name, number)).collect();
        assert!(some.iter().all(|value| (0.0..1.0).contains(value)));
        let mean = some.iter().sum::<f64>() / 1000.0;
        assert!((0.45..0.55).contains(&mean), "{mean}");
        assert_eq!(some[7], jitter(&name, 7));
    }
}
