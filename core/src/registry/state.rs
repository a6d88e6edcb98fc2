//! The state of an instance, which decides whether it gets traffic.
//!
//! ```text
//!   registered with checks ──▶ Unchecked ──▶ Starting ──▶ Passing, Warning ◀──▶ Failing
//!                                  └─────────────────────────────▲
//! ```
//!
//! In panic mode, unhealthy instances get traffic because too few are healthy. A *withheld* instance gets none even
//! then, and does not count towards the panic threshold.

use std::fmt;

use super::health_check::{CheckState, HealthCheck};
use super::{Health, Instance, Mode, Status};
use crate::codec::instance_state::{departure_reason, set_health};

/// An instance's [`Health`], with the three cases of `Critical` told apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthState {
    /// The instance has never passed its checks, and is not withheld for that yet.
    ///
    /// Stored records can have this state. The leader moves them to `Starting`.
    Unchecked,
    /// The instance has never passed its checks, and is withheld until it does.
    Starting,
    /// The instance is healthy.
    Passing,
    /// The instance is degraded, but still gets traffic.
    Warning,
    /// The instance fails checks that it once passed, or reports that it is critical.
    Failing,
}

/// Where an instance is in its life. Failover, the ring and autoscaling count only `Failed` instances as failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It has never been healthy.
    Starting,
    /// It is healthy, or only degraded.
    Serving,
    /// It has been healthy, and is critical.
    Failed,
    /// It drains, shuts down, is in maintenance, or has been replaced.
    Leaving,
}

/// Why a critical instance is not expected to recover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// Its source, such as Kubernetes, is ending it.
    Terminating,
    /// It is unreachable, and a later instance has its id in Consul's API. That is a guess, so the record stays.
    Replaced,
}

/// Everything in an instance's record that decides whether it may get traffic. It displays as a clause for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstanceState {
    /// What the checks or the instance's reports say.
    pub health: HealthState,
    /// What the operator has decided.
    pub mode: Mode,
    /// Whether the instance gets traffic in panic mode while it is critical.
    pub allows_panic: bool,
    /// Set only while the instance is critical.
    pub departure: Option<Departure>,
    /// Whether a [source](super::source) reports the instance's health.
    pub has_source: bool,
}

impl From<HealthState> for Health {
    fn from(state: HealthState) -> Health {
        match state {
            HealthState::Passing => Health::Passing,
            HealthState::Warning => Health::Warning,
            HealthState::Unchecked | HealthState::Starting | HealthState::Failing => Health::Critical,
        }
    }
}

impl InstanceState {
    /// Returns the status that users see.
    pub fn status(self) -> Status {
        Status::of(self.mode, self.health.into())
    }

    /// Returns whether the instance has been critical ever since it registered with health checks.
    pub fn has_never_passed(self) -> bool {
        matches!(self.health, HealthState::Unchecked | HealthState::Starting)
    }

    /// Returns whether the instance's health keeps traffic from it even in panic mode.
    pub fn is_withheld(self) -> bool {
        match (self.mode, self.health) {
            (Mode::Serving, HealthState::Starting) => true,
            (Mode::Serving, HealthState::Unchecked | HealthState::Failing) => !self.allows_panic,
            _ => false,
        }
    }

    /// Returns whether the instance is expected to serve, and so counts towards the panic threshold.
    pub fn is_in_rotation(self) -> bool {
        self.mode == Mode::Serving && !self.is_withheld()
    }

    /// Returns where the instance is in its life.
    pub fn phase(self) -> Phase {
        match self.health {
            _ if self.mode != Mode::Serving || self.departure.is_some() => Phase::Leaving,
            HealthState::Unchecked | HealthState::Starting => Phase::Starting,
            HealthState::Passing | HealthState::Warning => Phase::Serving,
            HealthState::Failing => Phase::Failed,
        }
    }

    /// Returns whether the instance counts towards the size of its zone, priority and cluster. Traffic fails over when
    /// too few of those that count are healthy.
    pub fn counts_for_failover(self) -> bool {
        // A failed pod leaves its share to its group, although it gets no traffic in panic mode. Other such instances,
        // like a database's replicas, fail their checks by design.
        self.is_in_rotation() || self.has_source && self.phase() == Phase::Failed
    }

    /// Returns whether the instance may get new requests.
    pub fn may_serve(self, is_panicking: bool) -> bool {
        if is_panicking { self.is_in_rotation() } else { self.status().is_usable() }
    }
}

impl fmt::Display for InstanceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.mode, self.health) {
            (Mode::Draining { .. }, _) => "it is draining",
            (Mode::Maintenance, _) => "it is in maintenance",
            (Mode::Serving, HealthState::Unchecked | HealthState::Starting) => {
                "it has not passed its checks yet"
            }
            (Mode::Serving, HealthState::Passing) => "it is healthy",
            (Mode::Serving, HealthState::Warning) => "it is degraded",
            (Mode::Serving, HealthState::Failing) => "it is unhealthy",
        })
    }
}

impl Instance {
    /// Sets the health of an instance that is being registered. Each health check starts in its configured
    /// initial state, which is critical by default.
    ///
    /// `existing` is the registration that this one replaces. If it has the same `generation` number, address
    /// and ports, each check instead keeps the state of the check with the same id in `existing`.
    pub fn init_health(&mut self, existing: Option<&Instance>) {
        let mut checks = self.checks();
        if checks.is_empty() {
            return;
        }
        let is_same = |existing: &&Instance| {
            let key = (self.generation, &self.address, &self.ports);
            existing.has_checks() && key == (existing.generation, &existing.address, &existing.ports)
        };
        let existing = existing.filter(is_same);
        let earlier = existing.map(Instance::checks).unwrap_or_default();
        for check in &mut checks {
            let inherited = earlier.iter().find(|earlier| earlier.id.eq_ignore_ascii_case(&check.id));
            let state = |earlier: &HealthCheck| earlier.state.clone();
            check.state = inherited.map_or_else(|| CheckState::initial(check.initial_health), state);
        }
        match existing {
            Some(existing) => {
                self.health = existing.health;
                self.reason.clone_from(&existing.reason);
            }
            None => set_health(self, HealthState::Unchecked),
        }
        self.set_checks(&checks);
    }

    /// Returns whether the instance has been critical ever since it registered with health checks.
    pub fn has_never_passed(&self) -> bool {
        InstanceState::from(self).has_never_passed()
    }

    /// Returns whether the instance has never passed its health checks, but is not yet marked as withheld. A
    /// withheld instance gets no traffic, even when too few other instances are healthy.
    pub fn awaits_withholding(&self) -> bool {
        InstanceState::from(self).health == HealthState::Unchecked && self.has_checks()
    }

    /// Marks an instance that has never passed its health checks as withheld, so that it gets no traffic even
    /// in panic mode. Returns whether the instance changed. Call this only at cluster version 3 or later.
    pub fn withhold_until_passing(&mut self) -> bool {
        let is_due = self.awaits_withholding();
        if is_due {
            set_health(self, HealthState::Starting);
        }
        is_due
    }

    /// Makes an instance without checks critical, because it has never been ready.
    #[doc(hidden)]
    pub fn set_starting(&mut self) {
        set_health(self, HealthState::Starting);
    }

    /// Makes the instance critical for this reason. With `None`, its checks give the reason again.
    #[doc(hidden)]
    pub fn set_departure(&mut self, departure: Option<Departure>) {
        set_health(self, HealthState::Failing);
        match departure {
            Some(departure) => self.reason = departure_reason(departure).into(),
            None => self.set_checks(&self.checks()),
        }
    }

    /// Returns whether the instance is critical, and receives no traffic even in panic mode.
    pub fn is_withheld(&self) -> bool {
        InstanceState::from(self).is_withheld()
    }
}
