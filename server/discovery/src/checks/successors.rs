//! Recognizes the registration that a crashed container has left behind in Consul's API.
//!
//! Replicas on different hosts may share an id, so a registration does not replace another host's. But a container that
//! has crashed returns as another host. It is recognized by having registered after the old one's last sign of life.
//!
//! A stopped replica beside a new one looks the same. So the old instance is only marked as replaced, which hides it
//! from Consul's lists of instances. Its checks continue, and the mark ends when it responds, unless its address and
//! port now belong to a later registration.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::id::Zxid;
use quorate_core::registry::{Departure, ParsedEntry, Service};
use tokio::time::Instant;

use super::tracked::{TrackedCheck, TrackedInstance};

/// How long all checks of an instance must be critical before a successor replaces it. It outlasts a long pause.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(15);

/// How long after its first response a new container may take to register.
const REGISTRATION_DELAY: Duration = Duration::from_secs(60);

/// The time in which another container may have got an instance's address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Vacancy {
    /// The registrations up to this zxid may be the dead container's own, since one port can serve several services.
    after: Zxid,
    until: Instant,
}

/// The registrations of one service through Consul's API, by their id there and their zxid.
pub(super) struct Successors<'a>(BTreeMap<(&'a str, Zxid), &'a ParsedEntry>);

impl<'a> Successors<'a> {
    pub(super) fn of(service: &'a Service) -> Successors<'a> {
        let local = service.parsed_entries().filter(|entry| !entry.is_imported());
        Successors(
            local.filter_map(|entry| Some(((entry.alias()?.id.as_str(), entry.registered), entry))).collect(),
        )
    }

    /// Notes whether the address of `instance` may be vacant.
    pub(super) fn note_vacancy(&self, instance: &mut TrackedInstance, now: Instant) {
        let entry = &instance.entry;
        let Some(id) = entry.alias().map(|alias| alias.id.as_str()) else { return };
        let alive_at = if instance.is_replaced() { entry.registered } else { instance.alive_at };
        let mut later = self.0.range((id, Zxid(alive_at.0 + 1))..=(id, Zxid(u64::MAX)));
        if let Some(((_, successor), _)) = later.next_back() {
            let after = instance.vacancy.map_or(entry.changed.min(*successor), |vacancy| vacancy.after);
            instance.vacancy = Some(Vacancy { after, until: now + REGISTRATION_DELAY });
        }
    }

    /// Returns whether `dead` has a successor, and records that in `replaced`. Each replaces only one instance, or a new
    /// replica would hide all that are cut off by a partition.
    pub(super) fn replace(&self, dead: &TrackedInstance, replaced: &mut BTreeMap<Zxid, Zxid>) -> bool {
        let Some(id) = dead.entry.alias().map(|alias| alias.id.as_str()) else { return false };
        let after =
            |zxid: Zxid| self.0.range((id, Zxid(zxid.0 + 1))..=(id, Zxid(u64::MAX))).map(|(_, entry)| entry);
        // The successor may crash too, which says nothing new about this instance.
        if dead.is_replaced() {
            return after(dead.entry.registered).next().is_some();
        }
        let mut healthy = after(dead.alive_at).filter(|entry| entry.state().status().is_usable());
        healthy.any(|successor| {
            *replaced.entry(successor.registered).or_insert(dead.entry.registered) == dead.entry.registered
        })
    }
}

impl TrackedInstance {
    pub(super) fn is_replaced(&self) -> bool {
        self.entry.state().departure == Some(Departure::Replaced)
    }

    /// Returns whether a response from this instance's address and port comes from an instance of one of the `services`.
    pub(super) fn has_lost_address<'a>(&self, services: impl Iterator<Item = &'a Service>) -> bool {
        let Some(Vacancy { after, .. }) = self.vacancy else { return false };
        let own = &self.entry.instance;
        let mut entries =
            services.filter(|service| service.version() > after).flat_map(Service::parsed_entries);
        entries.any(|other| {
            other.registered > after
                && !other.is_imported()
                && other.instance.address == own.address
                && other.instance.ports.values().any(|port| own.ports.values().any(|own| own == port))
        })
    }

    /// Ends the vacancy of an instance that has responded for long enough without a later registration appearing.
    pub(super) fn confirm_address(&mut self, now: Instant) {
        self.vacancy.take_if(|vacancy| now >= vacancy.until);
    }

    /// Returns whether an instance that once worked is now unreachable. One that never worked may be starting.
    pub(super) fn is_dead(&self, now: Instant) -> bool {
        // A new leader trusts the mark until it has a result of its own.
        if self.is_replaced() {
            return self.is_unreachable || self.checks.iter().all(|check| check.last.is_none());
        }
        let has_failed = |check: &TrackedCheck| {
            check.is_failing() && check.critical_since.is_some_and(|since| now >= since + REPLACEMENT_DELAY)
        };
        self.is_established() && self.is_unreachable && self.checks.iter().all(has_failed)
    }
}
