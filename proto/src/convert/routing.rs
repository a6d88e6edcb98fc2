//! Builds the messages of `Routing.Watch`.

use std::sync::Arc;

use prost::Message;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::routing::{Pool, RoutingTable, Rule, Tier};
use quorate_core::registry::{Balancing, Entry, Policy, Service};
use quorate_core::ring::hash_key;

use crate::v1;

/// A routing table as callers have it. Successive versions share their unchanged targets.
#[derive(Debug)]
pub struct Table {
    version: u64,
    digest: u64,
    plan: v1::RoutingPlan,
    settings: TargetSettings,
    /// Sorted by id.
    targets: Vec<Arc<Target>>,
}

/// What a service's policy contributes to each of its targets.
#[derive(Debug, PartialEq)]
struct TargetSettings {
    port: String,
    has_identity: bool,
    /// Other algorithms than `least-load` ignore the load, so its reports need not reach their callers.
    has_load: bool,
}

#[derive(Debug)]
struct Target {
    entry: Arc<Entry>,
    message: v1::RoutingTarget,
    hash: u64,
}

impl Table {
    /// Returns the table for callers at `locale`. `stored` is the service's policy, if they may read it.
    ///
    /// `base` is any other table of the service. It only saves work: the targets that it has are not built again.
    pub fn new(service: &Service, stored: Option<&Policy>, locale: &Locale, base: Option<&Table>) -> Table {
        // The ring names the policy's port to every caller, so the endpoints do too.
        let policy =
            stored.cloned().unwrap_or_else(|| Policy { port: service.policy().port, ..Policy::default() });
        let routes = if stored.is_some() { service.routes() } else { &[] };
        let table = RoutingTable::new(service, &policy, routes, locale);
        let settings = TargetSettings {
            port: policy.port,
            has_identity: service.identity().is_some(),
            has_load: policy.balancing == Balancing::LeastLoad,
        };
        let known = base.filter(|base| base.settings == settings).map_or(&[][..], |base| &base.targets);
        let targets = targets(service, &table, &settings, known);
        let name = service.name();
        let keys = Some(service.key_options().into());
        let plan = v1::RoutingPlan {
            rules: table.rules.into_iter().map(rule).collect(),
            policy: stored.map(|stored| v1::Policy { keys, ..stored.clone().into() }),
            enforces_ownership: stored.is_some() && service.enforces_ownership(),
            identity: service.identity().map(Into::into),
            server_name: service
                .identity()
                .map_or_else(|| name.host(), |identity| identity.server_name(name)),
        };
        let hashes = targets.iter().map(|target| target.hash);
        let digest = hashes.fold(hash_key(plan.encode_to_vec()), u64::wrapping_add);
        Table { version: service.version().0, digest, plan, settings, targets }
    }

    /// Returns a hash of the plan and the targets. The version does not count.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the whole table.
    pub fn snapshot(&self) -> v1::WatchRoutingResponse {
        v1::WatchRoutingResponse {
            snapshot: true,
            put: self.targets.iter().map(|target| target.message.clone()).collect(),
            plan: Some(self.plan.clone()),
            ..self.changes_since(self)
        }
    }

    /// Returns the update that turns `old` into this table.
    pub fn changes_since(&self, old: &Table) -> v1::WatchRoutingResponse {
        let mut update =
            v1::WatchRoutingResponse { version: self.version, digest: self.digest, ..Default::default() };
        let mut earlier = old.targets.iter().peekable();
        for target in &self.targets {
            if earlier.next_if(|earlier| Arc::ptr_eq(earlier, target)).is_some() {
                continue;
            }
            let id = &target.message.id;
            while let Some(gone) = earlier.next_if(|earlier| earlier.message.id < *id) {
                update.removed.push(gone.message.id.clone());
            }
            let replaced = earlier.next_if(|earlier| earlier.message.id == *id);
            if replaced.is_none_or(|replaced| replaced.message != target.message) {
                update.put.push(target.message.clone());
            }
        }
        update.removed.extend(earlier.map(|gone| gone.message.id.clone()));
        update.plan = (old.plan != self.plan).then(|| self.plan.clone());
        update
    }
}

/// Returns the table's targets, and takes those that are unchanged from `known`.
fn targets(
    service: &Service,
    table: &RoutingTable<'_>,
    settings: &TargetSettings,
    known: &[Arc<Target>],
) -> Vec<Arc<Target>> {
    let mut known = known.iter().peekable();
    let target = |(index, entry): (usize, &Arc<Entry>)| {
        let instance = &entry.instance;
        let group = table.groups[index];
        let ring_key = service.hash_key(entry).unwrap_or_default();
        let rings = table.rings.iter();
        let rings =
            rings.filter_map(|(ring, points)| Some(v1::RingPoints { ring: *ring, points: points[index]? }));

        let has_record = |target: &&Arc<Target>| Arc::ptr_eq(&target.entry, entry);
        while known.next_if(|target| !has_record(target) && target.message.id <= instance.id).is_some() {}
        // A change to another instance can move this one to another tier, or change its place on a ring.
        if let Some(target) = known.next_if(has_record)
            && target.message.group == group
            && target.message.hash_key == ring_key
            && target.message.rings.iter().copied().eq(rings.clone())
        {
            return target.clone();
        }
        let message = v1::RoutingTarget {
            id: instance.id.clone(),
            endpoint: instance.endpoint(&settings.port),
            tls: settings.has_identity || instance.uses_tls(),
            weight: instance.weight,
            release: instance.version.clone(),
            group,
            load: instance.load.filter(|_| settings.has_load),
            rings: rings.collect(),
            hash_key: ring_key.into(),
            protocol: instance.protocol.clone(),
        };
        Arc::new(Target { entry: entry.clone(), hash: hash_key(message.encode_to_vec()), message })
    };
    service.entries().iter().enumerate().map(target).collect()
}

fn rule(Rule { route, tiers }: Rule<'_>) -> v1::RoutingRule {
    v1::RoutingRule {
        prefix: route.map(|route| route.prefix.clone()).unwrap_or_default(),
        headers: route.iter().flat_map(|route| &route.headers).map(Into::into).collect(),
        tiers: tiers.into_iter().map(tier).collect(),
    }
}

fn tier(tier: Tier) -> v1::RoutingTier {
    let pool = |Pool { release, weight, ring }| v1::RoutingPool { release, weight, ring };
    let range = |(pool, length): (usize, u32)| v1::KeyRange { pool: pool as u32, length };
    v1::RoutingTier {
        groups: tier.groups.into_iter().collect(),
        pools: tier.pools.into_iter().map(pool).collect(),
        key_ranges: tier.key_ranges.into_iter().map(range).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_core::id::Zxid;
    use quorate_core::registry::{Catalog, Health, Instance, ServiceName};
    use quorate_core::tree::znode::Stat;

    use super::*;

    /// Makes a change that depends only on `step`: of the policy, or of one among a few instances.
    fn change(catalog: &mut Catalog, name: &ServiceName, step: u64) {
        let draw = |what: &str, count: u64| hash_key(format!("{what}{step}")) % count;
        let stat = Stat { mzxid: Zxid(step), ..Stat::default() };
        let id = format!("i-{}", draw("id", 9));
        match draw("kind", 10) {
            0 => {
                let policy = Policy {
                    balancing: [Balancing::RingHash, Balancing::LeastLoad][draw("balancing", 2) as usize],
                    port: ["", "admin"][draw("port", 2) as usize].into(),
                    is_zone_aware: draw("zones", 2) == 0,
                    ..Policy::default()
                };
                catalog.put(&name.policy_path(), Some(&policy.encode()), &stat);
            }
            1 | 2 => catalog.remove(&name.instance_path(&id), Zxid(step)),
            _ => {
                let mut instance = Instance::new(&id, format!("10.0.0.{}", draw("address", 20)), 80);
                instance.ports.insert("admin".into(), 81);
                instance.weight = 1 + 30 * draw("weight", 3) as u32;
                instance.load = Some(draw("load", 1000) as u32);
                instance.locality.zone = format!("zone-{}", draw("zone", 2));
                instance.health = [Health::Passing, Health::Critical][draw("health", 2) as usize];
                catalog.put(&name.instance_path(&id), Some(&instance.encode()), &stat);
            }
        }
    }

    #[test]
    fn a_caller_that_applies_every_update_has_the_table_of_a_new_caller() {
        let name: ServiceName = "web".parse().expect("a valid name");
        let locale = Locale { zone: "zone-0".into(), ..Locale::default() };
        let mut catalog = Catalog::default();
        let mut table = Table::new(&Service::empty(name.clone(), Zxid(0)), None, &locale, None);
        let mut targets = BTreeMap::new();
        let mut plan = table.snapshot().plan;
        let mut shared = 0;
        for step in 1..2000 {
            change(&mut catalog, &name, step);
            let service = catalog.settle().remove(0);
            let policy = service.policy_entry().map(|entry| &entry.policy);
            let next = Table::new(&service, policy, &locale, Some(&table));
            let update = next.changes_since(&table);
            let is_empty = update.put.is_empty() && update.removed.is_empty() && update.plan.is_none();
            assert_eq!(next.digest() == table.digest(), is_empty, "step {step}");
            targets.retain(|id, _| !update.removed.contains(id));
            targets.extend(update.put.into_iter().map(|target| (target.id.clone(), target)));
            plan = update.plan.or(plan);

            let expected = Table::new(&service, policy, &locale, None).snapshot();
            assert!(targets.values().eq(&expected.put), "step {step}");
            assert_eq!((&plan, update.digest), (&expected.plan, expected.digest), "step {step}");
            shared += next.targets.iter().filter(|target| Arc::strong_count(target) > 1).count();
            table = next;
        }
        assert!(shared > 2000, "only {shared} targets were reused");
    }
}
