//! Computes the load from which an autoscaler sizes one workload.
//!
//! The autoscaler runs `load / target` instances, and its result changes the next load. So the load must not fall because
//! instances fail, and must not count instances that the autoscaler does not run as if it did.

use std::collections::{BTreeSet, HashMap};

use quorate_core::error::Error;
use quorate_core::id::SessionId;
use quorate_core::registry::{ParsedEntry, Phase, Status, source};

/// Selects the instances that a trigger scales. The default selects all.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Selector<'a> {
    source: Option<&'a str>,
    release: Option<&'a str>,
    zone: Option<&'a str>,
    tag: Option<&'a str>,
}

impl<'a> Selector<'a> {
    pub(super) fn parse(metadata: &'a HashMap<String, String>) -> Selector<'a> {
        let value = |key: &str| metadata.get(key).map(|value| value.trim());
        Selector {
            source: value("source"),
            release: value("release"),
            zone: value("zone"),
            tag: value("tag"),
        }
    }

    pub(super) fn matches(&self, entry: &ParsedEntry) -> bool {
        let instance = &entry.instance;
        // If the autoscaler counted the instances of a linked cluster, two clusters would scale each other up.
        !entry.is_imported()
            && self.source.is_none_or(|name| name == source::of(instance).unwrap_or_default())
            && self.release.is_none_or(|release| release == instance.version)
            && self.zone.is_none_or(|zone| zone == instance.locality.zone)
            && self.tag.is_none_or(|tag| entry.has_tag(tag))
    }

    /// Returns a text that differs between selectors, or `None` for the default.
    pub(super) fn key(&self) -> Option<String> {
        (*self != Selector::default())
            .then(|| format!("{:?}", [self.source, self.release, self.zone, self.tag]))
    }
}

/// The instances that a trigger selects.
pub(super) struct Workload<'a> {
    pub(super) instances: Vec<&'a ParsedEntry>,
    /// The ids of the service's instances that get traffic.
    pub(super) receiving: BTreeSet<&'a str>,
    /// The load per instance at which the autoscaler changes nothing.
    pub(super) target: f64,
}

/// Instances that differ in this are probably run by different things.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    source: Option<&'a str>,
    release: &'a str,
    is_persistent: bool,
}

impl<'a> Group<'a> {
    fn of(entry: &'a ParsedEntry) -> Group<'a> {
        Group {
            source: source::of(&entry.instance),
            release: &entry.instance.version,
            is_persistent: entry.owner == SessionId(0),
        }
    }
}

impl<'a> Workload<'a> {
    /// Returns the load by which to scale. `last` is the previous result.
    ///
    /// # Errors
    /// `BadArguments` if any value would be a guess. The autoscaler then keeps its instances.
    pub(super) fn load(&self, last: f64) -> Result<f64, Error> {
        let counted = self.counted();
        let starting = self.instances.iter().copied();
        let starting = starting.filter(|entry| entry.state().phase() == Phase::Starting && is_running(entry));
        let groups = scaled_groups(&counted, starting)?;
        let scaled = counted.iter().filter(|entry| groups.contains(&Group::of(entry)));
        let load = scaled.fold(0.0, |sum, entry| match entry.state().phase() {
            // A failed instance gets no requests, so a low report says nothing about the demand.
            Phase::Failed => sum + self.reported(entry).max(self.target),
            _ => sum + self.reported(entry),
        });
        // Without reports, the load is only a count. If it rose with a rollout's extra pods, they would stay for good.
        let is_count = counted.iter().all(|entry| entry.instance.load.is_none());
        if is_count && last > 0.0 && load / self.target > (last / self.target).round() + 0.5 {
            return Err(Error::bad_arguments(
                "no instance reports a load, and there are more of them than the scaler has asked for; let them report \
                 their load, or set the trigger's metric to waiting",
            ));
        }
        Ok(load.max(last.min(self.unmeasured_load())))
    }

    /// Returns how much of the previous load may remain although the reports do not show it. Replacements that cannot
    /// start must not be scaled away. But adding them to the load would make each step up cause the next.
    fn unmeasured_load(&self) -> f64 {
        let in_phase = |phase| self.instances.iter().filter(move |entry| entry.state().phase() == phase);
        let serving = in_phase(Phase::Serving).count();
        if serving == 0 {
            return f64::INFINITY;
        }
        let spare: f64 = in_phase(Phase::Serving).map(|entry| self.target - self.reported(entry)).sum();
        if spare > 0.0 || !in_phase(Phase::Starting).any(|entry| is_running(entry)) {
            return 0.0;
        }
        (self.instances.len() - in_phase(Phase::Leaving).count()) as f64 * self.target
    }

    /// Returns the load that decides whether any instance is needed, or `None` while all start or shut down.
    /// `last` is the previous result.
    pub(super) fn activity(&self, last: f64) -> Option<f64> {
        let is_measured = |entry: &&ParsedEntry| {
            let state = entry.state();
            !state.has_never_passed() && state.status() != Status::Draining && state.departure.is_none()
        };
        // A failure of all checks must not scale a busy service to zero, even without panic mode.
        let counted = self
            .instances
            .iter()
            .filter(|entry| self.receives(entry) || entry.state().phase() == Phase::Failed);
        let load = counted.fold(0.0, |sum, entry| sum + self.reported(entry));
        // Instances that get no requests report no load, however many callers need them.
        let has_traffic = self.instances.iter().any(|entry| self.receives(entry));
        let load = if has_traffic { load } else { load.max(last) };
        self.instances.iter().any(is_measured).then_some(load)
    }

    /// Returns the instances that get traffic, or would if they had not failed.
    fn counted(&self) -> Vec<&'a ParsedEntry> {
        let receiving = self.instances.iter().filter(|entry| self.receives(entry));
        let priority_max = receiving.map(|entry| entry.instance.priority).max();
        let is_missed = |entry: &ParsedEntry| {
            entry.state().phase() == Phase::Failed
                && priority_max
                    .is_none_or(|priority_max| is_running(entry) && entry.instance.priority <= priority_max)
        };
        self.instances.iter().copied().filter(|entry| self.receives(entry) || is_missed(entry)).collect()
    }

    fn receives(&self, entry: &ParsedEntry) -> bool {
        self.receiving.contains(entry.instance.id.as_str())
    }

    /// An instance that reports no load is assumed to be at the target, which keeps it.
    fn reported(&self, entry: &ParsedEntry) -> f64 {
        entry.instance.load.map_or(self.target, |load| f64::from(load) / 1000.0)
    }
}

/// Returns whether an unhealthy instance is known to exist. Any other registration can outlive its process, and the
/// autoscaler would add an instance for it in every round.
fn is_running(entry: &ParsedEntry) -> bool {
    entry.owner != SessionId(0) || entry.state().has_source && !entry.is_stale
}

/// Returns the groups whose load counts. A group without reports asks only for its own size, so it must not be added to
/// another.
fn scaled_groups<'a>(
    instances: &[&'a ParsedEntry],
    starting: impl Iterator<Item = &'a ParsedEntry>,
) -> Result<BTreeSet<Group<'a>>, Error> {
    let reporting = instances.iter().filter(|entry| entry.instance.load.is_some());
    let reporting = BTreeSet::from_iter(reporting.map(|entry| Group::of(entry)));
    if !reporting.is_empty() {
        return Ok(reporting);
    }
    let mut groups = BTreeSet::from_iter(instances.iter().map(|entry| Group::of(entry)));
    // While all pods are being replaced, the other instances must not be mistaken for the workload.
    groups.extend(starting.map(Group::of));
    // KEDA can scale only pods.
    if groups.iter().any(|group| group.source.is_some()) {
        groups.retain(|group| group.source.is_some());
    }
    if groups.len() > 1 {
        return Err(Error::bad_arguments(
            "no instance reports a load, and they differ in source, release or persistence; say which ones this \
             trigger scales with its keys source, release, zone or tag",
        ));
    }
    Ok(groups)
}
