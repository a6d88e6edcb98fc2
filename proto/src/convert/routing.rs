//! Builds the messages of `Routing.Watch`.

use quorate_core::registry::locality::Locale;
use quorate_core::registry::routing::{Pool, RoutingTable, Rule, Target, Tier};
use quorate_core::registry::{Balancing, Policy, Service};

use crate::v1;

/// Returns the whole table for callers at `locale`. `stored` is the service's policy, if they may read it.
pub fn snapshot(service: &Service, stored: Option<&Policy>, locale: &Locale) -> v1::WatchRoutingResponse {
    // The ring names the policy's port to every caller, so the endpoints do too.
    let policy =
        stored.cloned().unwrap_or_else(|| Policy { port: service.policy().port, ..Policy::default() });
    let routes = if stored.is_some() { service.routes() } else { &[] };
    let table = RoutingTable::new(service, &policy, routes, locale);
    let name = service.name();
    let keys = Some(service.key_options().into());
    let plan = v1::RoutingPlan {
        rules: table.rules.into_iter().map(rule).collect(),
        policy: stored.map(|stored| v1::Policy { keys, ..stored.clone().into() }),
        enforces_ownership: stored.is_some() && service.enforces_ownership(),
        identity: service.identity().map(Into::into),
        server_name: service.identity().map_or_else(|| name.host(), |identity| identity.server_name(name)),
    };
    v1::WatchRoutingResponse {
        version: service.version().0,
        snapshot: true,
        put: table.targets.into_values().map(|own| target(service, &policy, own)).collect(),
        removed: Vec::new(),
        plan: Some(plan),
    }
}

/// Returns the update that turns the snapshot `old` into `new`, or `None` if they route alike.
pub fn changes(
    old: &v1::WatchRoutingResponse,
    new: &v1::WatchRoutingResponse,
) -> Option<v1::WatchRoutingResponse> {
    let mut update = v1::WatchRoutingResponse { version: new.version, ..Default::default() };
    let mut earlier = old.put.iter().peekable();
    for target in &new.put {
        while let Some(gone) = earlier.next_if(|earlier| earlier.id < target.id) {
            update.removed.push(gone.id.clone());
        }
        if earlier.next_if(|earlier| earlier.id == target.id) != Some(target) {
            update.put.push(target.clone());
        }
    }
    update.removed.extend(earlier.map(|gone| gone.id.clone()));
    if old.plan != new.plan {
        update.plan.clone_from(&new.plan);
    }
    let is_empty = update.put.is_empty() && update.removed.is_empty() && update.plan.is_none();
    (!is_empty).then_some(update)
}

fn target(service: &Service, policy: &Policy, target: Target<'_>) -> v1::RoutingTarget {
    let instance = &target.entry.instance;
    v1::RoutingTarget {
        id: instance.id.clone(),
        endpoint: instance.endpoint(&policy.port),
        tls: service.identity().is_some() || instance.uses_tls(),
        weight: instance.weight,
        release: instance.version.clone(),
        group: target.group,
        // Other algorithms ignore the load, so its reports need not reach their callers.
        load: instance.load.filter(|_| policy.balancing == Balancing::LeastLoad),
        rings: target.rings.into_iter().map(|(ring, points)| v1::RingPoints { ring, points }).collect(),
        hash_key: service.hash_key(target.entry).unwrap_or_default().into(),
        protocol: instance.protocol.clone(),
    }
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
