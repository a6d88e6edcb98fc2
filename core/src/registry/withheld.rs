//! Sets the initial health of a newly registered service instance, and decides which instances are
//! *withheld*. A withheld instance gets no traffic, even in panic mode. (In panic mode, unhealthy instances
//! get traffic because too few are healthy.)
//!
//! A critical instance is withheld if it has never passed its health checks since it registered, or if it has
//! opted out of panic mode. A withheld instance does not count towards the panic threshold.
//!
//! Older SDK releases build the hash ring from the stored records themselves, and must map keys to the same
//! instances as newer ones. They know nothing of withholding, but [`Mode::Maintenance`] has the same effect.
//! So a withheld instance is stored in that mode, with a marker in its metadata, and decoding restores its
//! real mode:
//!
//! ```text
//!   in memory                              stored
//!   serving, critical, withheld       <->  maintenance, critical, marker
//!   maintenance, critical, withheld   <->  maintenance, critical
//! ```
//!
//! Instances are withheld only from cluster version 3 on. Before that, the leader may run release 0.2.0,
//! which does not probe instances in maintenance, so a withheld instance could never become healthy. After
//! the upgrade, the leader also withholds eligible instances that were registered earlier or by an older SDK.

use std::borrow::Cow;

use super::health_check::{CheckState, HealthCheck};
use super::{Health, Instance, Mode, Status};
use crate::codec::attributes::{self, Attribute};

/// The `reason` text of an instance that has never passed its health checks, but is still eligible for
/// traffic in panic mode (not yet withheld).
pub(super) const UNCHECKED: &str = "has not passed a check yet";
/// The `reason` text of an instance that has never passed its health checks, and therefore gets no traffic
/// even in panic mode (it is withheld).
const STARTING: &str = "has not passed its checks yet";
/// The stored `reason` text that marks an instance as withheld (excluded from all traffic) until it passes
/// its health checks. The marker is normally a metadata entry. This text is the fallback for an instance
/// whose metadata is full.
const STARTING_UNMARKED: &str = "has not passed its checks yet; withheld";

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
        (self.health, self.reason) = match existing {
            Some(existing) => (existing.health, existing.reason.clone()),
            None => (Health::Critical, UNCHECKED.into()),
        };
        self.set_checks(&checks);
    }

    /// Returns whether the instance has been critical ever since it registered with health checks.
    pub fn has_never_passed(&self) -> bool {
        self.health == Health::Critical && [UNCHECKED, STARTING].contains(&self.reason.as_str())
    }

    /// Returns whether the instance has never passed its health checks, but is not yet marked as withheld. A
    /// withheld instance gets no traffic, even when too few other instances are healthy.
    pub fn awaits_withholding(&self) -> bool {
        self.health == Health::Critical && self.reason == UNCHECKED && self.has_checks()
    }

    /// Marks an instance that has never passed its health checks as withheld, so that it gets no traffic even
    /// in panic mode. Returns whether the instance changed. Call this only at cluster version 3 or later.
    pub fn withhold_until_passing(&mut self) -> bool {
        let is_due = self.awaits_withholding();
        if is_due {
            self.reason = STARTING.into();
        }
        is_due
    }

    /// Returns whether the instance is critical, and receives no traffic even in panic mode.
    pub fn is_withheld(&self) -> bool {
        self.status() == Status::Critical && (self.reason == STARTING || !self.allows_panic())
    }

    /// Returns the form in which the instance is stored. A withheld instance (critical, and excluded even
    /// from panic mode) is stored in maintenance mode with a marker, so that older SDKs also send it no
    /// traffic.
    pub(super) fn to_stored(&self) -> Cow<'_, Instance> {
        if !self.is_withheld() {
            return Cow::Borrowed(self);
        }
        let mut stored = Instance { mode: Mode::Maintenance, ..self.clone() };
        attributes::set_withheld(&mut stored.metadata, true);
        // Validation reserves space for the marker only in instances with extensions.
        if stored.validate_metadata().is_err() && self.reason == STARTING {
            attributes::set_withheld(&mut stored.metadata, false);
            stored.reason = STARTING_UNMARKED.into();
        }
        Cow::Owned(stored)
    }

    /// Restores the in-memory form of a decoded instance, reversing [`Instance::to_stored`]. An older SDK may
    /// have changed the mode without removing the marker for withheld instances, so the marker counts only if
    /// the stored mode is still maintenance.
    pub(super) fn restore_from_stored(&mut self) {
        let is_unmarked = self.reason == STARTING_UNMARKED;
        if is_unmarked {
            self.reason = STARTING.into();
        }
        let is_marked = Attribute::Withheld.is_in(&self.metadata) || is_unmarked;
        attributes::set_withheld(&mut self.metadata, false);
        if is_marked && self.mode == Mode::Maintenance {
            (self.mode, self.health) = (Mode::Serving, Health::Critical);
            if self.allows_panic() {
                self.reason = STARTING.into();
            }
        } else if self.mode == Mode::Serving && self.reason == STARTING {
            self.reason = UNCHECKED.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Check, CheckKind};
    use super::*;

    fn starting() -> Instance {
        let mut instance =
            Instance { check: Some(Check::new(CheckKind::Tcp)), ..Instance::new("a", "::1", 80) };
        instance.init_health(None);
        assert!(!instance.is_withheld() && instance.withhold_until_passing() && instance.is_withheld());
        instance
    }

    /// Decodes a record as release 0.2.0 does.
    fn as_released(record: &[u8]) -> Instance {
        let instance: Instance = postcard::from_bytes(&record[1..]).expect("the layout is unchanged");
        instance.validate().expect("the record is within the limits");
        instance
    }

    #[test]
    fn released_sdks_see_a_withheld_instance_in_maintenance() {
        let full = Instance {
            metadata: (0..64).map(|key| (key.to_string(), String::new())).collect(),
            ..starting()
        };
        let mut replica = Instance { health: Health::Critical, ..Instance::new("a", "::1", 80) };
        replica.set_allows_panic(false);
        let in_maintenance = Instance { mode: Mode::Maintenance, ..starting() };
        for instance in [starting(), full, replica, in_maintenance] {
            assert_eq!(as_released(&instance.encode()).status(), Status::Maintenance);
            assert_eq!(Instance::decode(&instance.encode()), Ok(instance));
        }
    }

    #[test]
    fn edits_by_released_sdks_keep_both_views_equal() {
        let edited = |edit: fn(&mut Instance)| {
            let mut instance = as_released(&starting().encode());
            edit(&mut instance);
            Instance::decode(&postcard::to_extend(&instance, vec![1]).expect("serializable")).expect("valid")
        };
        assert_eq!(edited(|instance| instance.reason = UNCHECKED.into()), starting());
        let mut resumed = edited(|instance| instance.mode = Mode::Serving);
        assert!(!resumed.is_withheld() && resumed.withhold_until_passing());
    }

    #[test]
    fn an_instance_is_withheld_until_all_its_checks_pass() {
        let mut instance = starting();
        let mut checks = instance.checks();
        checks.push(HealthCheck::new("second", super::super::Probe::Tcp));
        for (index, health, is_withheld) in
            [(0, Health::Passing, true), (1, Health::Warning, false), (1, Health::Critical, false)]
        {
            checks[index].state = CheckState::new(health, "");
            instance.set_checks(&checks);
            assert_eq!(instance.is_withheld(), is_withheld);
        }
    }
}
