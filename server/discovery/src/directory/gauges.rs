//! The metrics that count each service's instances.
//!
//! Scrapers are not authenticated, so a series names only a service that anonymous clients may read. Of the other
//! services, and of those beyond the limit on series, one gauge counts how many have no passing instance.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::registry::{ServiceName, Status};
use tokio::time::Instant;

use crate::Directory;

/// The maximum number of services with series of their own. Each has at most five.
const NAMED_MAX: usize = 1_000;
/// How long a service is reported after its last instance has gone. The registry forgets it at once, but a crash
/// looks the same as a deliberate removal, and must raise the alert.
const EMPTY_RETENTION: Duration = Duration::from_secs(3600);
/// The maximum number of such services. Beyond it, those whose names sort last are forgotten.
const EMPTY_MAX: usize = 10_000;

/// The services that had instances at a recent scrape.
pub(super) type Sightings = BTreeMap<ServiceName, Sighting>;

#[derive(Debug)]
pub(super) struct Sighting {
    time: Instant,
    is_public: bool,
    /// The number of local instances of each status. Empty once they have all gone.
    counts: BTreeMap<&'static str, i64>,
}

impl Directory {
    /// Brings the gauges of services up to date.
    pub fn refresh_gauges(&self) {
        let services = if self.refresh_if_watching() { self.services() } else { Vec::new() };
        let now = Instant::now();
        let mut sightings = self.shared.sightings.lock();
        sightings.values_mut().for_each(|sighting| sighting.counts.clear());
        for service in services {
            let mut counts = BTreeMap::new();
            // The cluster that exports an instance counts it.
            for entry in service.entries().iter().filter(|entry| !entry.is_imported()) {
                *counts.entry(entry.instance.status().name()).or_default() += 1;
            }
            if !counts.is_empty() {
                let is_public = self.permits_access(&service, &[]);
                sightings.insert(service.name().clone(), Sighting { time: now, is_public, counts });
            }
        }
        let mut empty = 0;
        sightings.retain(|_, sighting| {
            if !sighting.counts.is_empty() {
                return true;
            }
            empty += 1;
            empty <= EMPTY_MAX && now.duration_since(sighting.time) < EMPTY_RETENTION
        });

        // Services without a passing instance come first, so that the limit drops the others.
        let passing = Status::Passing.name();
        let mut ranked = Vec::from_iter(sightings.iter());
        ranked.sort_by_key(|(_, sighting)| sighting.counts.contains_key(passing));
        let gauges = &self.coordinator.metrics().gauges;
        gauges.service_instances.reset();
        let mut named = 0;
        let mut unnamed_down = 0;
        for (name, Sighting { is_public, counts, .. }) in ranked {
            // A role may have closed a service since its last instance was seen.
            if named < NAMED_MAX && *is_public && self.check_roles(name, &[]).is_ok() {
                named += 1;
                let name = name.to_string();
                let none_passing = (!counts.contains_key(passing)).then_some((&passing, &0));
                for (health, count) in counts.iter().chain(none_passing) {
                    gauges.service_instances.with_label_values(&[name.as_str(), *health]).set(*count);
                }
            } else if !counts.contains_key(passing) {
                unnamed_down += 1;
            }
        }
        gauges.unnamed_services_down.set(unnamed_down);
    }
}
