//! Decides when the leader removes a service instance: when it has been draining (shutting down) for longer
//! than its `window_ms`, or when one of its health checks has been critical for that check's
//! `remove_after_ms`.
//!
//! When most instances fail at once, the network or a shared dependency is the likelier cause. Removing the
//! instances would do lasting harm, because persistent instances do not register again by themselves. So
//! during such a mass failure, removal is suspended for a long time and then proceeds slowly. When the mass
//! failure eases or ends, the removal timers restart.

use std::time::Duration;

use quorate_core::registry::{Health, Mode, ServiceName};
use tokio::time::Instant;

use super::scheduler::milliseconds;
use super::tracked::{TrackedCheck, TrackedInstance};

/// The fewest instances of a service that can have a mass failure. All instances of a smaller one often end together.
const SERVICE_INSTANCES_MIN: usize = 5;
/// The fewest failing instances that make a mass failure.
const FAILURES_MIN: usize = 3;
/// The extra delay before a failing instance is removed during a mass failure (most instances failing at
/// once), if another instance of its service still passes its health checks.
const PARTIAL_FAILURE_DELAY: Duration = Duration::from_secs(10 * 60);
/// The extra delay before a failing instance is removed during a mass failure (most instances failing at
/// once), if no instance of its service passes its health checks.
const TOTAL_FAILURE_DELAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The minimum time between two removals from a service during a mass failure.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(60);

/// Instance counts for detecting a mass failure. They include only instances that have passed their health
/// checks at least once.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Failures {
    established: usize,
    /// The number of instances with a check that is critical, or whose last result was a failure.
    failing: usize,
    /// The number of failing instances that will be removed if they keep failing.
    removable: usize,
}

impl Failures {
    /// Returns the failure counts for a single instance, so each count is 0 or 1. All are 0 if the instance
    /// has never passed its health checks, or has been replaced.
    pub(super) fn of(instance: &TrackedInstance) -> Failures {
        if !instance.is_established() || instance.is_replaced() {
            return Failures::default();
        }
        let is_failing =
            |check: &&TrackedCheck| check.is_failing() || check.stored.state.health == Health::Critical;
        let mut failing_checks = instance.checks.iter().filter(is_failing).peekable();
        let failing = usize::from(failing_checks.peek().is_some());
        let is_removable = failing_checks.any(|check| check.stored.remove_after_ms > 0);
        let removable = usize::from(is_removable && instance.entry.instance.mode != Mode::Maintenance);
        Failures { established: 1, failing, removable }
    }

    pub(super) fn add(&mut self, other: Failures) {
        self.established += other.established;
        self.failing += other.failing;
        self.removable += other.removable;
    }

    /// Takes back counts that were added earlier.
    pub(super) fn subtract(&mut self, other: Failures) {
        self.established -= other.established;
        self.failing -= other.failing;
        self.removable -= other.removable;
    }

    fn is_mass_failure(self) -> bool {
        self.removable >= FAILURES_MIN && 2 * self.removable > self.established
    }
}

/// Limits the removal of one service's instances.
#[derive(Debug, Default)]
pub(super) struct RemovalGuard {
    /// The extra delay before a failing instance is removed. It is set only during a mass failure, when most
    /// instances fail at once.
    delay: Option<Duration>,
    /// When `delay` last changed. The timers for removing failing instances restart at this time. Without the
    /// restart, the end of a mass failure would make all instances that still fail overdue at once, even
    /// those about to recover.
    changed_at: Option<Instant>,
    last_removal: Option<Instant>,
}

impl RemovalGuard {
    /// Returns whether a mass failure suspends the removal of failing instances.
    pub(super) fn is_suspended(&self) -> bool {
        self.delay.is_some()
    }

    /// Records the current failures of the service, and of the whole registry.
    pub(super) fn update(&mut self, service: &ServiceName, own: Failures, total: Failures, now: Instant) {
        let is_mass_failure =
            own.established >= SERVICE_INSTANCES_MIN && own.is_mass_failure() || total.is_mass_failure();
        if is_mass_failure && self.delay.is_none() && own.removable > 0 {
            let (failing, instances) = (own.failing, own.established);
            tracing::warn!(%service, failing, instances, "most instances fail their health checks; suspending their removal");
        }
        let delay = if own.failing < own.established { PARTIAL_FAILURE_DELAY } else { TOTAL_FAILURE_DELAY };
        let delay = is_mass_failure.then_some(delay);
        if delay != self.delay {
            (self.delay, self.changed_at) = (delay, Some(now));
        }
    }

    /// Returns whether the instance is due for removal, because it has been draining or failing a health
    /// check for too long. Records the time of a removal for failure, in order to rate-limit later ones.
    pub(super) fn admit(&mut self, instance: &TrackedInstance, now: Instant) -> bool {
        if let Some((Mode::Draining { window_ms }, since)) = instance.draining_since
            && now >= since + milliseconds(window_ms)
        {
            return true;
        }
        let is_overdue = |check: &TrackedCheck| {
            let limit = milliseconds(check.stored.remove_after_ms);
            let since = check.critical_since.map(|since| since.max(self.changed_at.unwrap_or(since)));
            let deadline = since.map(|since| match self.delay {
                Some(delay) => {
                    (since + limit + delay).max(self.last_removal.map_or(since, |at| at + REMOVAL_INTERVAL))
                }
                None => since + limit,
            });
            // The stored state alone is not enough: the instance may be recovering, or not probed yet.
            !limit.is_zero() && check.is_failing() && deadline.is_some_and(|deadline| now >= deadline)
        };
        let is_admitted = instance.checks.iter().any(is_overdue);
        if is_admitted {
            self.last_removal = Some(now);
        }
        is_admitted
    }
}
