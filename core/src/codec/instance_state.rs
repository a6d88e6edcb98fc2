//! Stores an [`InstanceState`] in the fields of the released [`Instance`].
//!
//! The record has no field for an instance that has never passed its checks or that departs, so fixed sentences in its
//! `reason` stand for those states. They are part of the stored format, and must not be reworded.
//!
//! Older SDKs build the hash ring from the stored records, and must map keys to the same instances as newer ones. They
//! know nothing of withholding, but [`Mode::Maintenance`] has the same effect. So a withheld instance is stored in that
//! mode, with a marker in its metadata, and decoding restores its real mode:
//!
//! ```text
//!   in memory                              stored
//!   serving, critical, withheld       <->  maintenance, critical, marker
//!   maintenance, critical, withheld   <->  maintenance, critical
//! ```

use std::borrow::Cow;

use super::attributes;
use crate::registry::{Departure, Health, HealthState, Instance, InstanceState, Mode, source};

/// Stands for [`HealthState::Unchecked`].
const UNCHECKED: &str = "has not passed a check yet";
/// Stands for [`HealthState::Starting`].
const STARTING: &str = "has not passed its checks yet";
/// Stands for [`HealthState::Starting`] together with the marker, if the metadata has no room for that.
const STARTING_UNMARKED: &str = "has not passed its checks yet; withheld";

impl From<&Instance> for InstanceState {
    fn from(instance: &Instance) -> InstanceState {
        let health = match (instance.health, instance.reason.as_str()) {
            (Health::Passing, _) => HealthState::Passing,
            (Health::Warning, _) => HealthState::Warning,
            (Health::Critical, UNCHECKED) => HealthState::Unchecked,
            (Health::Critical, STARTING) => HealthState::Starting,
            (Health::Critical, _) => HealthState::Failing,
        };
        let is_stored = |departure: &Departure| {
            health == HealthState::Failing && instance.reason == departure_reason(*departure)
        };
        InstanceState {
            health,
            mode: instance.mode,
            allows_panic: instance.allows_panic(),
            departure: [Departure::Terminating, Departure::Replaced].into_iter().find(is_stored),
            has_source: source::of(instance).is_some(),
        }
    }
}

/// Returns the `reason` that stores `departure`.
pub(crate) fn departure_reason(departure: Departure) -> &'static str {
    match departure {
        Departure::Terminating => "is shutting down",
        Departure::Replaced => "is unreachable, and a later instance has its id",
    }
}

/// Returns the `reason` that stores `state`. It is empty for the states that [`Health`] can express.
pub(crate) fn reason(state: HealthState) -> &'static str {
    match state {
        HealthState::Unchecked => UNCHECKED,
        HealthState::Starting => STARTING,
        HealthState::Passing | HealthState::Warning | HealthState::Failing => "",
    }
}

/// Replaces the instance's health and its reason.
pub(crate) fn set_health(instance: &mut Instance, state: HealthState) {
    instance.health = state.into();
    instance.reason = reason(state).into();
}

/// Returns the form in which `instance` is stored.
pub(crate) fn to_stored(instance: &Instance) -> Cow<'_, Instance> {
    let state = InstanceState::from(instance);
    if !state.is_withheld() {
        return Cow::Borrowed(instance);
    }
    let mut stored = Instance { mode: Mode::Maintenance, ..instance.clone() };
    attributes::set_withheld(&mut stored.metadata, true);
    // Validation reserves space for the marker only in instances with extensions.
    if stored.validate_metadata().is_err() && state.health == HealthState::Starting {
        attributes::set_withheld(&mut stored.metadata, false);
        stored.reason = STARTING_UNMARKED.into();
    }
    Cow::Owned(stored)
}

/// Reverses [`to_stored`].
pub(super) fn restore_from_stored(instance: &mut Instance) {
    let mut is_marked = instance.metadata.contains_key(attributes::WITHHELD);
    attributes::set_withheld(&mut instance.metadata, false);
    if instance.reason == STARTING_UNMARKED {
        instance.reason = STARTING.into();
        is_marked = true;
    }
    match instance.mode {
        // An older SDK may change the mode and leave the marker, so the marker counts only in this mode.
        Mode::Maintenance if is_marked => {
            instance.mode = Mode::Serving;
            instance.health = Health::Critical;
            // Without the opt-out from panic mode, only a starting instance is withheld.
            if instance.allows_panic() {
                set_health(instance, HealthState::Starting);
            }
        }
        // Older SDKs do not withhold this instance, so no other client may.
        Mode::Serving if instance.reason == STARTING => instance.reason = UNCHECKED.into(),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::{Check, CheckKind, CheckState, HealthCheck, Probe, Status};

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
        checks.push(HealthCheck::new("second", Probe::Tcp));
        for (index, health, is_withheld) in
            [(0, Health::Passing, true), (1, Health::Warning, false), (1, Health::Critical, false)]
        {
            checks[index].state = CheckState::new(health, "");
            instance.set_checks(&checks);
            assert_eq!(instance.is_withheld(), is_withheld);
        }
    }
}
