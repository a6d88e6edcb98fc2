//! Critical instances that receive no traffic even in panic mode, and the health that a registration starts
//! with.
//!
//! An instance is *withheld* while it is critical, if it has not passed its checks since it registered or has
//! opted out of panic mode. It then does not count towards the panic threshold either.
//!
//! Released SDKs build the hash ring from the stored records, and must find the same owners. They know one
//! state with this effect, [`Mode::Maintenance`]. So a withheld instance is stored in that mode, with a marker,
//! and decoding restores its real mode:
//!
//! ```text
//!   in memory                              stored
//!   serving, critical, withheld       <->  maintenance, critical, marker
//!   maintenance, critical, withheld   <->  maintenance, critical
//! ```
//!
//! A 0.2.0 leader does not probe instances in maintenance, so instances are withheld only from cluster version
//! 3 on. The leader withholds those that were registered earlier, or by a released SDK.

use std::borrow::Cow;

use super::extensions::WITHHELD;
use super::health_check::{CheckState, HealthCheck};
use super::{Health, Instance, Mode, Status};

/// The stored reason of an instance that has never passed, but is not withheld yet.
pub(super) const UNCHECKED: &str = "has not passed a check yet";
/// The stored reason of an instance that is withheld because it has never passed.
const STARTING: &str = "has not passed its checks yet";
/// The stored reason of such an instance in maintenance, if its metadata is too full for the marker.
const STARTING_UNMARKED: &str = "has not passed its checks yet; withheld";

impl Instance {
    /// Sets the initial health for a registration. Each check starts with its initial health, which is critical
    /// by default. If the existing registration has the same generation, address and ports, checks inherit the
    /// state of the existing check with the same id instead.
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

    /// Returns whether the instance has never passed its checks, but is not withheld yet.
    pub fn awaits_withholding(&self) -> bool {
        self.health == Health::Critical && self.reason == UNCHECKED && self.has_checks()
    }

    /// Withholds the instance if it has never passed its checks, and returns whether that changed the record.
    /// Call this only at cluster version 3 or later.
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

    /// Returns the instance as it is stored.
    pub(super) fn to_stored(&self) -> Cow<'_, Instance> {
        if !self.is_withheld() {
            return Cow::Borrowed(self);
        }
        let mut stored = Instance { mode: Mode::Maintenance, ..self.clone() };
        stored.metadata.insert(WITHHELD.into(), String::new());
        // Validation reserves space for the marker only in instances with extensions.
        if stored.validate_metadata().is_err() && self.reason == STARTING {
            stored.metadata.remove(WITHHELD);
            stored.reason = STARTING_UNMARKED.into();
        }
        Cow::Owned(stored)
    }

    /// Reverses [`Instance::to_stored`]. A released SDK may have edited the record without understanding the
    /// marker. The result is withheld only if that SDK sees an instance in maintenance.
    pub(super) fn restore_from_stored(&mut self) {
        let is_unmarked = self.reason == STARTING_UNMARKED;
        if is_unmarked {
            self.reason = STARTING.into();
        }
        let is_marked = self.metadata.remove(WITHHELD).is_some() || is_unmarked;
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
