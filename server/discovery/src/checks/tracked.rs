//! What the leader knows about one instance and its checks, beyond the stored record.

use quorate_coordination::outages::OnOutage;
use quorate_core::id::Zxid;
use quorate_core::registry::health_check::CHECKS_MAX;
use quorate_core::registry::{CheckState, Entry, Health, HealthCheck, HealthState, Mode, ParsedEntry};
use tokio::time::Instant;

use super::ProbeResult;
use super::removal::Failures;
use super::successors::Vacancy;

/// The leader's in-memory state for a service instance that has health checks, or that is draining (shutting
/// down) and must be removed after a deadline.
#[derive(Debug)]
pub(super) struct TrackedInstance {
    pub(super) entry: ParsedEntry,
    pub(super) checks: Vec<TrackedCheck>,
    /// Whether an update for this instance is queued or being written.
    pub(super) has_pending_update: bool,
    /// Set while the instance is draining (shutting down). Holds the `Mode::Draining` value with the allowed
    /// draining time, and the time at which the leader first saw that mode. Changes of the instance's health
    /// or load do not reset this time.
    pub(super) draining_since: Option<(Mode, Instant)>,
    /// This instance's current share of its service's failure counts. It is subtracted from them when the
    /// instance changes or is removed.
    pub(super) counted: Failures,
    /// The version of the service when the instance last responded to a probe or sent a heartbeat.
    pub(super) alive_at: Zxid,
    /// Whether a probe has gone unanswered since then, or a heartbeat has been missed.
    pub(super) is_unreachable: bool,
    /// Set while the instance is unreachable and has a successor, and shortly afterwards.
    pub(super) vacancy: Option<Vacancy>,
}

/// One check of an instance.
#[derive(Debug)]
pub(super) struct TrackedCheck {
    /// The check with its stored state.
    pub(super) stored: HealthCheck,
    pub(super) results: ConsecutiveResults,
    /// The number of probes started.
    pub(super) probes: u64,
    /// When the next probe is due, or when the TTL expires.
    pub(super) due: Option<Instant>,
    /// What an outage of the quorum does to a TTL check's deadline.
    pub(super) on_outage: OnOutage,
    /// The last probe result, heartbeat or expiry, and its time.
    pub(super) last: Option<(CheckState, Instant)>,
    /// A new state that has not been written yet.
    pub(super) unwritten: Option<CheckState>,
    /// Since when the check has been critical, or `None` if it is not, or if the time does not count (as in
    /// maintenance mode). The instance is removed if the check stays critical for its `remove_after_ms`.
    pub(super) critical_since: Option<Instant>,
}

/// Counts a check's consecutive successes and failures.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ConsecutiveResults {
    good: u32,
    bad: u32,
}

impl TrackedInstance {
    /// Creates the leader's state for a new version of an instance's record. Timers and check results that
    /// are still valid are carried over from `earlier`, the state for the previous version. Returns `None` if
    /// the instance is imported from another cluster, or has neither health checks nor a deadline for
    /// draining.
    pub(super) fn new(
        entry: &ParsedEntry,
        earlier: Option<TrackedInstance>,
        version: Zxid,
        now: Instant,
    ) -> Option<Self> {
        let instance = &entry.instance;
        let is_draining = matches!(instance.mode, Mode::Draining { window_ms: 1.. });
        if entry.is_imported() || !instance.has_checks() && !is_draining {
            return None;
        }
        let has_pending_update = earlier.as_ref().is_some_and(|earlier| earlier.has_pending_update);
        let earlier = earlier.filter(|earlier| earlier.entry.registered == entry.registered);
        // A new leader knows only what is stored.
        let stored_alive_at = if instance.health == Health::Critical { entry.changed } else { version };
        let alive_at = earlier.as_ref().map_or(stored_alive_at, |earlier| earlier.alive_at);
        let is_unreachable = earlier.as_ref().is_some_and(|earlier| earlier.is_unreachable);
        let drained = earlier.as_ref().and_then(|earlier| earlier.draining_since);
        let drained = drained.filter(|(mode, _)| *mode == instance.mode).unwrap_or((instance.mode, now));
        let earlier = earlier.filter(|earlier| is_same_target(&earlier.entry, entry));
        let vacancy = earlier.as_ref().and_then(|earlier| earlier.vacancy);
        let mut known = earlier.map(|earlier| earlier.checks).unwrap_or_default();
        let all = entry.checks();
        // Most instances have one check, and a growing `Vec` would allocate space for four.
        let mut checks: Vec<TrackedCheck> = Vec::with_capacity(all.len().min(CHECKS_MAX));
        // Any client that may write the node can store invalid checks in it. These are never run.
        for stored in all.iter().take(CHECKS_MAX).cloned() {
            if stored.validate(instance).is_err() || checks.iter().any(|check| check.stored.id == stored.id) {
                continue;
            }
            let mut check = match known.iter().position(|known| known.stored.is_same_check(&stored)) {
                Some(index) => TrackedCheck { stored, ..known.swap_remove(index) },
                None => TrackedCheck::new(stored),
            };
            // Time in maintenance does not count towards removal, because an operator is handling the instance.
            // Neither does the time before a TTL check's first heartbeat is due.
            let state = &check.stored.state;
            let is_waiting =
                instance.mode == Mode::Maintenance || state.is_initial && check.stored.ttl_ms().is_some();
            let is_critical = state.health == Health::Critical && !is_waiting;
            check.critical_since = is_critical.then(|| check.critical_since.unwrap_or(now));
            checks.push(check);
        }
        let (draining_since, counted) = (is_draining.then_some(drained), Failures::default());
        Some(TrackedInstance {
            entry: entry.clone(),
            checks,
            has_pending_update,
            draining_since,
            counted,
            alive_at,
            is_unreachable,
            vacancy,
        })
    }

    /// Returns whether the instance has checks, and has passed them since it registered.
    pub(super) fn is_established(&self) -> bool {
        !self.checks.is_empty() && !self.entry.state().has_never_passed()
    }

    /// Returns whether the leader has yet to move the instance to [`HealthState::Starting`].
    pub(super) fn awaits_withholding(&self) -> bool {
        self.entry.state().health == HealthState::Unchecked && self.entry.instance.has_checks()
    }

    /// Returns whether the leader's periodic scans must examine the instance. They must if the instance may
    /// become due for removal. They also must if it has never passed its checks, and the leader has yet to
    /// mark it as excluded from load balancing.
    pub(super) fn needs_attention(&self) -> bool {
        self.draining_since.is_some()
            || self.awaits_withholding()
            || self.is_unreachable && self.entry.alias().is_some() && !self.is_replaced()
            || self.checks.iter().any(|check| check.is_failing() && check.stored.remove_after_ms > 0)
    }
}

impl TrackedCheck {
    fn new(stored: HealthCheck) -> TrackedCheck {
        let results = ConsecutiveResults::default();
        TrackedCheck {
            stored,
            results,
            probes: 0,
            due: None,
            on_outage: OnOutage::default(),
            last: None,
            unwritten: None,
            critical_since: None,
        }
    }

    /// Returns whether the check's last result was a failure.
    pub(super) fn is_failing(&self) -> bool {
        self.last.as_ref().is_some_and(|(state, _)| state.health == Health::Critical)
    }
}

impl ConsecutiveResults {
    /// Records a probe result. Returns whether the check must now take on the health that `result` implies,
    /// given its `rise` and `fall` thresholds for consecutive results.
    pub(super) fn count(&mut self, check: &HealthCheck, result: &ProbeResult) -> bool {
        let current = check.state.health;
        match result.state().map(|state| state.health) {
            Some(Health::Critical) => {
                (self.good, self.bad) = (0, self.bad.saturating_add(1));
                current != Health::Critical && self.bad >= check.fall
            }
            Some(health) => {
                (self.good, self.bad) = (self.good.saturating_add(1), 0);
                // A critical check needs `rise` consecutive successes to recover. A single result is enough to
                // switch between passing and warning.
                current != health && (current != Health::Critical || self.good >= check.rise)
            }
            None => false,
        }
    }
}

/// Returns whether two versions of an instance's record describe the same probe target, so that a check
/// result for `one` is also valid for `other`. Both must come from the same registration and generation, and
/// have the same address and ports. An instance can change its address without getting a new registration
/// zxid.
pub(super) fn is_same_target(one: &Entry, other: &Entry) -> bool {
    let (here, there) = (&one.instance, &other.instance);
    one.registered == other.registered
        && here.generation == there.generation
        && here.address == there.address
        && here.ports == there.ports
}
