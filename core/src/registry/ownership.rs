//! Compares the rings of the SDK, Envoy and gRPC with a service's own, and explains each difference.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::locality::Locale;
use super::{Balancing, Entry, Policy, Service};
use crate::ring::reproduce::{Endpoint, GRPC_RING_POINTS_MAX, Parameters};
use crate::ring::size::{automatic_points_per_weight, total_weight};

/// The one way in which gRPC moves a key whatever the policy says (gRFC A42).
pub const GRPC_FAILOVER: &str = "gRPC's xDS clients send a key to the next instance while they cannot connect to its owner, which no \
     policy turns off; give the instances a health check, and let them reject keys that they do not own";

/// What gRPC does with a split under a keyed policy.
pub const GRPC_SPLIT: &str = "gRPC's xDS clients draw the release for each call, so a key alternates between releases; \
     to keep it on one, select the release with a header and --route";

/// A reason why a request may not reach the owner of its key, or why keys move needlessly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The policy prefers availability to ownership.
    Failover,
    /// Maglev's table is not the ring.
    Maglev,
    /// A split, routes, zones or priorities send requests to other instances than those on the ring.
    Subset,
    /// Some clients cannot call an instance on the ring.
    UnusableInstance,
    /// The ring is larger than gRPC allows by default.
    GrpcRingCap,
    /// The ring has its maximum size, so each change takes points from all instances.
    FullRing,
    /// The service is sharded, but its policy does not balance by key.
    NotKeyed,
}

impl Cause {
    /// Returns the name that the API and JSON output use.
    pub fn name(self) -> &'static str {
        match self {
            Cause::Failover => "failover",
            Cause::Maglev => "maglev",
            Cause::Subset => "subset",
            Cause::UnusableInstance => "unusable_instance",
            Cause::GrpcRingCap => "grpc_ring_cap",
            Cause::FullRing => "full_ring",
            Cause::NotKeyed => "not_keyed",
        }
    }
}

/// A cause, and a description with its remedy.
pub type Warning = (Cause, String);

impl Service {
    /// Returns the points that the addresses of `entries` have on [`Service::ring_among`], with the registered
    /// weights. Omits instances without a [socket address](super::Instance::socket_address).
    pub fn ring_parameters(&self, entries: &[&Arc<Entry>]) -> Parameters {
        let (policy, serving) = (self.policy(), self.serving().0);
        let position = |all: &[&Arc<Entry>], entry: &Entry| {
            all.binary_search_by(|one| one.instance.id.cmp(&entry.instance.id)).ok()
        };
        let mut members: Vec<&Arc<Entry>> = serving.iter().collect();
        if entries.iter().any(|entry| position(&members, entry).is_none()) {
            members = entries.to_vec();
            members.sort_by(|one, other| one.instance.id.cmp(&other.instance.id));
        }
        let weights: Vec<u32> = members.iter().map(|entry| entry.instance.weight).collect();
        let (size, points) = policy.sizing().allocate(&weights, self.points_per_weight());
        let (mut endpoints, mut indexes) = (Vec::new(), BTreeMap::new());
        for entry in entries {
            let Some((address, member)) =
                entry.instance.socket_address(&policy.port).zip(position(&members, entry))
            else {
                continue;
            };
            let index = *indexes.entry(address).or_insert_with(|| {
                let key = self.hash_key(entry).map_or_else(|| address.to_string(), Into::into);
                endpoints.push(Endpoint { key, weight: weights[member], points: 0 });
                endpoints.len() - 1
            });
            // Instances at one address have the same sequence of points, so the longest contains the others.
            endpoints[index].points = endpoints[index].points.max(points[member]);
        }
        Parameters { size, endpoints }
    }

    /// Returns the reasons why clients may disagree with [`Service::ring`], apart from [`GRPC_FAILOVER`].
    pub fn ownership_warnings(&self) -> &[Warning] {
        self.warnings.get_or_init(|| {
            let (policy, mut warnings) = (self.policy(), Vec::new());
            if policy.balancing.is_keyed() {
                self.check_clients(&policy, &mut warnings);
            }
            if policy.ring_points_min == 0
                && (policy.balancing.is_keyed() || self.points_per_weight().is_some())
            {
                self.check_points(&policy, &mut warnings);
            }
            warnings
        })
    }

    /// Returns the warnings that apply in addition to [`Service::ownership_warnings`] if the service is sharded.
    pub fn shard_warnings(&self) -> Vec<Warning> {
        let (policy, mut warnings) = (self.policy(), Vec::new());
        if !policy.balancing.is_keyed() {
            let text = format!(
                "xDS clients ignore a shard's key; run: quorate service policy {} --balancing ring-hash",
                self.name()
            );
            warnings.push((Cause::NotKeyed, text));
            self.check_clients(&policy, &mut warnings);
        }
        warnings
    }

    fn check_clients(&self, policy: &Policy, warnings: &mut Vec<Warning>) {
        let (command, serving) = (format!("quorate service policy {}", self.name()), self.serving().0);
        let members: Vec<&Arc<Entry>> = serving.iter().collect();
        if self.key_options().failover {
            let text = "clients send a key to another instance if its owner fails or is busy";
            warnings.push((
                Cause::Failover,
                format!("{text}; to prevent that, run: {command} --key-failover false"),
            ));
        }
        if policy.balancing == Balancing::Maglev {
            let text = "with maglev, Envoy and the SDK choose other owners than gRPC and `ring locate`";
            warnings.push((Cause::Maglev, format!("{text}; run: {command} --balancing ring-hash")));
        }
        let selection = self.select(policy, &Locale::default(), self.entries(), |_| true);
        let callable = members
            .iter()
            .filter(|entry| policy.port.is_empty() || entry.instance.port(&policy.port).is_some());
        let has_zones =
            members.windows(2).any(|pair| pair[0].instance.locality.zone != pair[1].instance.locality.zone);
        let subsets = [
            (!policy.split.is_empty(), "the split", format!("run: {command} --split=")),
            (!self.routes().is_empty(), "the routes", format!("run: {command} --route=")),
            (
                policy.is_zone_aware && has_zones,
                "the caller's zone",
                format!("run: {command} --zone-aware false"),
            ),
            (
                !selection.tiers.first().into_iter().flatten().eq(callable),
                "the failover order",
                "give all instances the same priority and cluster, and keep the default panic threshold"
                    .into(),
            ),
        ];
        for (_, setting, remedy) in subsets.into_iter().filter(|(applies, ..)| *applies) {
            warnings.push((
                Cause::Subset,
                format!("requests follow {setting}, even if the owner of their key is elsewhere; {remedy}"),
            ));
        }
        let mut limitations = members.iter().filter_map(|entry| entry.instance.limitation(&policy.port));
        if let Some(first) = limitations.next() {
            let (count, total) = (1 + limitations.count(), members.len());
            warnings.push((
                Cause::UnusableInstance,
                format!("some clients send the keys of {count} of {total} instances elsewhere: {first}"),
            ));
        }
        if let Some(entry) = self.entries().iter().find(|entry| self.is_shadowed(entry)) {
            let id = &entry.instance.id;
            let text = format!(
                "{id} owns no keys, because another instance has its address; deregister one of them"
            );
            warnings.push((Cause::UnusableInstance, text));
        }
        let grpc = self.ring_parameters(&members).for_grpc();
        let points: u64 = grpc.endpoints.iter().map(|endpoint| u64::from(endpoint.points)).sum();
        if points > GRPC_RING_POINTS_MAX && !grpc.is_exact(GRPC_RING_POINTS_MAX) {
            // Rounding can exceed the maximum by one point.
            let max = GRPC_RING_POINTS_MAX - 1;
            let text = format!(
                "gRPC clients choose other owners, because they cap a ring at {GRPC_RING_POINTS_MAX} points and this one \
                 has {points}; raise their cap, or move keys once with: {command} --ring-points 0:{max}"
            );
            warnings.push((Cause::GrpcRingCap, text));
        }
    }

    fn check_points(&self, policy: &Policy, warnings: &mut Vec<Warning>) {
        let (command, weights) = (format!("quorate service policy {}", self.name()), self.ring_weights());
        let (size, _) = policy.sizing().allocate(&weights, self.points_per_weight());
        let unit = self.points_per_weight().unwrap_or_else(|| automatic_points_per_weight(&weights));
        let (max, total) = (size.max, total_weight(&weights));
        if total * u64::from(unit) > max {
            // Leave room for the service to double.
            let remedy = match max / (2 * total) {
                0 => "lower the weights, or raise --ring-points".to_owned(),
                unit => format!("to stop that, move keys once with: {command} --points-per-weight {unit}"),
            };
            let text = format!(
                "the ring is full at {max} points, so each change also moves keys between unchanged instances"
            );
            warnings.push((Cause::FullRing, format!("{text}; {remedy}")));
        }
    }
}
