//! The leader's schedule of health checks. It decides which instances to probe and which updates to write to
//! their records, and performs no I/O.
//!
//! Invariants:
//! - `Scheduler::due` has exactly one element for each check that has a next probe time or a TTL deadline.
//! - A service's failure counts are updated whenever an instance's record or a check's last result changes.
//! - An instance has at most one update queued or in flight. Results that arrive meanwhile are written next.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_coordination::outages::{OnOutage, Outage};
use quorate_core::id::Zxid;
use quorate_core::registry::plan::is_state_change;
use quorate_core::registry::{
    CheckState, Departure, Entry, Health, HealthCheck, Mode, ParsedEntry, Service, ServiceName,
};
use quorate_core::ring::hash_key;
use tokio::time::Instant;

use super::removal::{Failures, RemovalGuard};
use super::successors::Successors;
use super::tracked::{TrackedCheck, TrackedInstance, is_same_target};
use super::{InstanceKey, ProbeResult};

/// How long after a TTL check expires the leader checks that the new health was stored, and retries if it was
/// not.
const EXPIRY_RETRY: Duration = Duration::from_secs(1);
/// How long the leader pauses its writes of instance updates after one was rejected as `Overloaded`, for
/// example because a disk is full.
const OVERLOAD_BACKOFF: Duration = Duration::from_secs(1);

/// Schedules the leader's health checks and collects the resulting updates.
#[derive(Debug, Default)]
pub(super) struct Scheduler {
    services: BTreeMap<ServiceName, TrackedService>,
    due: DueChecks,
    /// The instances whose record must be written. `None` stands for the latest states of their checks.
    updates: VecDeque<(InstanceKey, Option<Update>)>,
    /// After a write was rejected as `Overloaded`, updates are paused until the first scan after this time.
    backoff_until: Option<Instant>,
    /// The services that the next scan examines: those with a change or a result since the last one, or with a timer.
    active: BTreeSet<ServiceName>,
    /// The failures of all services, as of the last scan.
    failures: Failures,
}

/// Checks in the order of their due times, each with its index among the instance's checks.
type DueQueue = BTreeSet<(Instant, InstanceKey, usize)>;

/// The next probes, and the deadlines of TTL checks. Only probes continue without a quorum.
#[derive(Debug, Default)]
struct DueChecks {
    probes: DueQueue,
    deadlines: DueQueue,
}

impl DueChecks {
    fn queue_of(&mut self, check: &TrackedCheck) -> &mut DueQueue {
        if check.stored.ttl_ms().is_some() { &mut self.deadlines } else { &mut self.probes }
    }
}

#[derive(Debug)]
struct TrackedService {
    /// The version of the service that `instances` reflects.
    synced: Arc<Service>,
    instances: BTreeMap<String, TrackedInstance>,
    /// The ids of the instances that each periodic scan [must examine](TrackedInstance::needs_attention), for
    /// example because they are failing and may become due for removal.
    watched: BTreeSet<String>,
    /// The counts of this service's failing instances, which are used to detect that most of them fail at
    /// once.
    failures: Failures,
    /// This service's part of [`Scheduler::failures`].
    scanned_failures: Failures,
    guard: RemovalGuard,
    /// The registration that each [successor](Successors) has replaced.
    replaced: BTreeMap<Zxid, Zxid>,
}

/// A health probe that is due. It holds the instance's record and the check as they were when the probe
/// became due.
#[derive(Clone, Debug)]
pub(super) struct DueProbe {
    pub(super) key: InstanceKey,
    pub(super) entry: ParsedEntry,
    pub(super) check: HealthCheck,
}

/// A change to an instance's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Update {
    /// Sets the states of these checks, unless the instance's registration or address has changed.
    States(Arc<Entry>, Vec<HealthCheck>),
    /// Removes the instance, unless its record has changed since the given zxid.
    Removal(Zxid),
    /// Sets or clears the instance's departure, under the same condition.
    Departure(Zxid, Option<Departure>),
}

impl Scheduler {
    /// Returns when the earliest probe is due, or `next_scan` if that is sooner.
    pub(super) fn wake(&self, next_scan: Instant) -> Instant {
        self.due.probes.first().map_or(next_scan, |(due, ..)| next_scan.min(*due))
    }

    /// Returns the earliest deadline of a TTL check.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.due.deadlines.first().map(|(due, ..)| *due)
    }

    /// Returns whether the instance of a queued probe is still registered at the same address.
    pub(super) fn is_current(&self, probe: &DueProbe) -> bool {
        let instance =
            self.services.get(&probe.key.0).and_then(|service| service.instances.get(&probe.key.1));
        instance.is_some_and(|instance| is_same_target(&instance.entry, &probe.entry))
    }

    /// Synchronizes the tracked instances with all services, which are sorted by name.
    pub(super) fn sync(&mut self, services: &[Arc<Service>], now: Instant) {
        let is_gone =
            |name: &&ServiceName| services.binary_search_by(|service| service.name().cmp(name)).is_err();
        for name in self.services.keys().filter(is_gone).cloned().collect::<Vec<_>>() {
            self.sync_service(&Arc::new(Service::empty(name, Zxid(0))), now);
        }
        services.iter().for_each(|service| self.sync_service(service, now));
    }

    /// Synchronizes the tracked instances of one service, and schedules their new checks.
    pub(super) fn sync_service(&mut self, service: &Arc<Service>, now: Instant) {
        let name = service.name();
        let tracked = self.services.entry(name.clone()).or_insert_with(|| TrackedService {
            synced: Arc::new(Service::empty(name.clone(), Zxid(0))),
            instances: BTreeMap::new(),
            watched: BTreeSet::new(),
            failures: Failures::default(),
            scanned_failures: Failures::default(),
            guard: RemovalGuard::default(),
            replaced: BTreeMap::new(),
        });
        if Arc::ptr_eq(&tracked.synced, service) {
            return;
        }
        self.active.insert(name.clone());
        let delta = service.since(&tracked.synced);
        for gone in delta.removed.iter().filter_map(|id| tracked.synced.entry(id)) {
            tracked.replaced.remove(&gone.registered);
        }
        tracked.synced = service.clone();
        for id in &delta.removed {
            tracked.untrack(&(name.clone(), id.clone()), &mut self.due);
        }
        for entry in service.parsed_changes(&delta) {
            let key = (name.clone(), entry.instance.id.clone());
            let earlier = tracked.untrack(&key, &mut self.due);
            let Some(mut instance) = TrackedInstance::new(entry, earlier, service.version(), now) else {
                continue;
            };
            for (index, check) in instance.checks.iter_mut().enumerate() {
                // Run the first probe within a second, with jitter to spread the load.
                let first = || match check.stored.ttl_ms() {
                    Some(ttl_ms) => now + milliseconds(ttl_ms),
                    None => now + milliseconds(check.stored.interval_ms.min(1000)).mul_f64(jitter(&key, 0)),
                };
                let due = check.due.unwrap_or_else(first);
                schedule(&mut self.due, &key, index, check, Some(due));
            }
            tracked.instances.insert(key.1, instance);
            tracked.recount(&entry.instance.id);
        }
        if !service.has_instances() {
            self.failures.subtract(tracked.scanned_failures);
            self.services.remove(name);
        }
    }

    /// Expires the TTL checks whose deadlines had passed at `due_by`. A quorum must have responded since then.
    pub(super) fn expire_checks(&mut self, due_by: Instant, now: Instant) {
        while self.next_deadline().is_some_and(|due| due <= due_by)
            && let Some((_, key, index)) = self.due.deadlines.pop_first()
        {
            let Some(service) = self.services.get_mut(&key.0) else { continue };
            let Some(instance) = service.instances.get_mut(&key.1) else { continue };
            let Some(check) = instance.checks.get_mut(index) else { continue };
            let Some(ttl_ms) = check.stored.ttl_ms() else { continue };
            let state =
                CheckState::new(Health::Critical, &format!("TTL expired: no heartbeat for {ttl_ms} ms"));
            let is_change = is_state_change(&check.stored, &state);
            check.unwritten = is_change.then(|| state.clone());
            if check.last.as_ref().is_none_or(|(last, _)| *last != state) {
                check.last = Some((state, now));
            }
            instance.is_unreachable = true;
            check.on_outage = OnOutage::Pause;
            schedule(&mut self.due, &key, index, check, is_change.then(|| now + EXPIRY_RETRY));
            service.recount(&key.1);
            self.active.insert(key.0.clone());
            self.queue_unwritten(&key);
        }
    }

    /// Returns the next probe that is due, and schedules the one after it.
    pub(super) fn next_probe(&mut self, now: Instant) -> Option<DueProbe> {
        while self.due.probes.first().is_some_and(|(due, ..)| *due <= now) {
            let (due, key, index) = self.due.probes.pop_first()?;
            let Some(service) = self.services.get_mut(&key.0) else { continue };
            let Some(instance) = service.instances.get_mut(&key.1) else { continue };
            let Some(check) = instance.checks.get_mut(index) else { continue };
            check.probes += 1;
            let pause = pause_after(&key, check);
            let is_probed = instance.entry.instance.mode != Mode::Maintenance;
            let next = if is_probed && can_overlap(&check.stored) {
                // The probe's result brings this forward.
                now + milliseconds(check.stored.timeout_ms) + pause
            } else if due + pause > now {
                due + pause
            } else {
                now + pause
            };
            schedule(&mut self.due, &key, index, check, Some(next));
            if is_probed {
                return Some(DueProbe { key, entry: instance.entry.clone(), check: check.stored.clone() });
            }
        }
        None
    }

    /// Records a probe result, and queues an update if the check's health changes.
    pub(super) fn record_result(&mut self, probe: &DueProbe, result: &ProbeResult, now: Instant) {
        let probed = self.services.get(&probe.key.0).and_then(|service| service.instances.get(&probe.key.1));
        let others =
            self.services.iter().filter(|(name, _)| **name != probe.key.0).map(|(_, other)| &*other.synced);
        let is_foreign = !matches!(result, ProbeResult::Failed(_) | ProbeResult::Skipped)
            && probed.is_some_and(|instance| instance.has_lost_address(others));
        let failure = is_foreign
            .then(|| ProbeResult::Failed("its address and port belong to a later registration".into()));
        let result = failure.as_ref().unwrap_or(result);
        let Some(service) = self.services.get_mut(&probe.key.0) else { return };
        let instance = service.instances.get_mut(&probe.key.1);
        let Some(instance) = instance.filter(|instance| is_same_target(&instance.entry, &probe.entry)) else {
            return;
        };
        let Some(index) = instance.checks.iter().position(|check| check.stored.is_same_check(&probe.check))
        else {
            return;
        };
        let check = &mut instance.checks[index];
        if can_overlap(&check.stored) {
            let next = now + pause_after(&probe.key, check);
            schedule(&mut self.due, &probe.key, index, check, Some(next));
        }
        let Some(state) = result.state() else { return };
        instance.is_unreachable = matches!(result, ProbeResult::Failed(_));
        if !instance.is_unreachable {
            instance.alive_at = service.synced.version();
        }
        check.unwritten = check.results.count(&check.stored, result).then(|| state.clone());
        check.last = Some((state, now));
        if !instance.is_unreachable {
            instance.confirm_address(now);
        }
        service.recount(&probe.key.1);
        self.active.insert(probe.key.0.clone());
        self.queue_unwritten(&probe.key);
    }

    /// Restarts the deadline of a TTL check. The member that received the heartbeat writes any change of health.
    pub(super) fn record_heartbeat(&mut self, key: &InstanceKey, id: &str, state: CheckState, now: Instant) {
        let Some(service) = self.services.get_mut(&key.0) else { return };
        let Some(instance) = service.instances.get_mut(&key.1) else { return };
        let Some(index) = instance.checks.iter().position(|check| check.stored.id == id) else { return };
        let check = &mut instance.checks[index];
        let Some(ttl_ms) = check.stored.ttl_ms() else { return };
        // The update in flight may be this check's expiry, which that member does not see yet.
        check.unwritten = instance.has_pending_update.then(|| state.clone());
        check.last = Some((state, now));
        instance.alive_at = service.synced.version();
        instance.is_unreachable = false;
        check.on_outage = OnOutage::default();
        schedule(&mut self.due, key, index, check, Some(now + milliseconds(ttl_ms)));
        service.recount(&key.1);
        self.active.insert(key.0.clone());
    }

    /// Postpones the expiry of TTL checks and the removal of their instances, because no heartbeat could
    /// succeed during the outage.
    pub(super) fn postpone(&mut self, outage: Outage) {
        for (name, service) in &mut self.services {
            for (id, instance) in &mut service.instances {
                for (index, check) in instance.checks.iter_mut().enumerate() {
                    let Some(ttl_ms) = check.stored.ttl_ms() else { continue };
                    let restarted = outage.end + milliseconds(ttl_ms);
                    let due = check.due.map(|due| check.on_outage.postpone(due, restarted, outage));
                    schedule(&mut self.due, &(name.clone(), id.clone()), index, check, due);
                    check.critical_since =
                        check.critical_since.map(|since| outage.end.min(since + outage.length));
                }
            }
        }
    }

    /// Queues the removal of instances that have been draining or critical for too long.
    ///
    /// Also queues an update for each instance that has never passed its checks.
    /// The update marks the instance as withheld, so that it gets no traffic even when load balancers are in
    /// panic mode.
    pub(super) fn queue_overdue(&mut self, now: Instant) {
        self.backoff_until.take_if(|until| *until <= now);
        let active = std::mem::take(&mut self.active);
        for name in &active {
            let Some(service) = self.services.get_mut(name) else { continue };
            self.failures.subtract(std::mem::replace(&mut service.scanned_failures, service.failures));
            self.failures.add(service.failures);
        }
        for name in active {
            let Some(service) = self.services.get_mut(&name) else { continue };
            service.guard.update(&name, service.failures, self.failures, now);
            let successors = LazyCell::new(|| Successors::of(&service.synced));
            let mut stays_active = false;
            for id in &service.watched {
                let Some(instance) = service.instances.get_mut(id) else { continue };
                stays_active |= instance.needs_attention() || instance.has_pending_update;
                if instance.has_pending_update {
                    continue;
                }
                let is_absent = instance.is_unreachable || instance.is_dead(now);
                if is_absent
                    && instance.entry.alias().is_some()
                    && instance.entry.instance.health == Health::Critical
                {
                    successors.note_vacancy(instance, now);
                }
                let is_replaced =
                    instance.is_dead(now) && successors.replace(instance, &mut service.replaced);
                let update = if service.guard.admit(instance, now) {
                    Some(Update::Removal(instance.entry.changed))
                } else if is_replaced != instance.is_replaced() {
                    Some(Update::Departure(
                        instance.entry.changed,
                        is_replaced.then_some(Departure::Replaced),
                    ))
                } else if instance.awaits_withholding() {
                    None
                } else {
                    continue;
                };
                // The next scan repeats an update that fails.
                stays_active = true;
                instance.has_pending_update = true;
                self.updates.push_back(((name.clone(), id.clone()), update));
            }
            if stays_active {
                self.active.insert(name);
            }
        }
    }

    /// Takes the next update to write. The caller reports its end with [`Scheduler::finish_update`].
    pub(super) fn next_update(&mut self) -> Option<(InstanceKey, Update)> {
        if self.backoff_until.is_some() {
            return None;
        }
        loop {
            let (key, decided) = self.updates.pop_front()?;
            let Some(instance) = self.instance_mut(&key) else { continue };
            if let Some(update) = decided {
                return Some((key, update));
            }
            let states = instance.checks.iter_mut().filter_map(|check| {
                let state = check.unwritten.take()?;
                let mut changed = check.stored.clone();
                changed.state = state;
                Some(changed)
            });
            let states = states.collect();
            return Some((key, Update::States(instance.entry.entry().clone(), states)));
        }
    }

    /// Delays all updates by [`OVERLOAD_BACKOFF`]. Probes continue.
    pub(super) fn back_off(&mut self, now: Instant) {
        self.backoff_until = Some(now + OVERLOAD_BACKOFF);
    }

    /// Marks the instance's update as finished, whether or not the write succeeded.
    pub(super) fn finish_update(&mut self, key: &InstanceKey) {
        if let Some(instance) = self.instance_mut(key) {
            instance.has_pending_update = false;
        }
        self.queue_unwritten(key);
    }

    /// Returns the leader's health check state for each instance of a service, by instance id. Also returns
    /// whether the removal of failing instances is suspended, which happens when most instances fail at once.
    pub(super) fn instances(&self, name: &ServiceName) -> Option<(&BTreeMap<String, TrackedInstance>, bool)> {
        self.services.get(name).map(|service| (&service.instances, service.guard.is_suspended()))
    }

    fn instance_mut(&mut self, (service, id): &InstanceKey) -> Option<&mut TrackedInstance> {
        self.services.get_mut(service)?.instances.get_mut(id)
    }

    fn queue_unwritten(&mut self, key: &InstanceKey) {
        if let Some(instance) = self.instance_mut(key)
            && !instance.has_pending_update
            && instance.checks.iter().any(|check| check.unwritten.is_some())
        {
            instance.has_pending_update = true;
            self.updates.push_back((key.clone(), None));
        }
    }
}

impl TrackedService {
    /// Updates the service's summaries after the instance `id` has been added or changed. These are the
    /// counts of failing instances (`failures`), and the set of instances that periodic scans examine
    /// (`watched`).
    fn recount(&mut self, id: &str) {
        let Some(instance) = self.instances.get_mut(id) else { return };
        self.failures.subtract(instance.counted);
        instance.counted = Failures::of(instance);
        self.failures.add(instance.counted);
        if instance.needs_attention() || instance.is_replaced() {
            self.watched.insert(id.to_owned());
        } else {
            self.watched.remove(id);
        }
    }

    /// Stops tracking an instance, removes its checks from the `due` schedule, and returns its state. The
    /// checks in that state keep their due times, so that the caller can schedule them again.
    fn untrack(&mut self, key: &InstanceKey, due: &mut DueChecks) -> Option<TrackedInstance> {
        let instance = self.instances.remove(&key.1)?;
        self.failures.subtract(instance.counted);
        self.watched.remove(&key.1);
        for (index, check) in instance.checks.iter().enumerate() {
            if let Some(at) = check.due {
                due.queue_of(check).remove(&(at, key.clone(), index));
            }
        }
        Some(instance)
    }
}

/// Replaces a check's due time.
fn schedule(
    due: &mut DueChecks,
    key: &InstanceKey,
    index: usize,
    check: &mut TrackedCheck,
    at: Option<Instant>,
) {
    let due = due.queue_of(check);
    if let Some(earlier) = std::mem::replace(&mut check.due, at) {
        due.remove(&(earlier, key.clone(), index));
    }
    due.extend(at.map(|at| (at, key.clone(), index)));
}

pub(super) fn milliseconds(milliseconds: u32) -> Duration {
    Duration::from_millis(milliseconds.into())
}

/// Returns a deterministic pseudo-random number in [0, 1), which varies the timing of health probes so that
/// they do not synchronize. `number` is how many probes the check has started so far.
pub(super) fn jitter((service, id): &InstanceKey, number: u64) -> f64 {
    (hash_key(format!("{service}/{id}/{number}")) >> 11) as f64 / (1u64 << 53) as f64
}

/// Returns a check's interval, varied by up to 10 % so that checks do not synchronize.
fn pause_after(key: &InstanceKey, check: &TrackedCheck) -> Duration {
    milliseconds(check.stored.interval_ms).mul_f64(0.9 + 0.2 * jitter(key, check.probes))
}

/// Returns whether a probe can outlast its interval. The interval then counts from the probe's end, as in Consul.
/// Otherwise a late timeout would override newer results.
fn can_overlap(check: &HealthCheck) -> bool {
    check.timeout_ms > check.interval_ms.max(1000)
}
