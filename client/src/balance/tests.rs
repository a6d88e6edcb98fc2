//! Tests which service instances are eligible for requests, and how the load-balancing algorithms pick among
//! them. The instances are stubs without real connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_core::id::{SessionId, Zxid};
use quorate_core::registry::policy::{CircuitBreaker, Split};
use quorate_core::registry::{Balancing, Catalog, KeyOptions, Policy, ServiceName};
use quorate_core::ring::hash_key;
use quorate_core::tree::znode::Stat;

use super::selection::{Locale, Selection};
use super::target::Target;
use crate::registry::{Instance, Service};

/// A test service whose instances count as connected without having real connections.
pub(super) struct Fixture {
    pub(super) service: Arc<Service>,
    targets: BTreeMap<String, Arc<Target>>,
}

impl Fixture {
    pub(super) fn new(policy: Policy, instances: Vec<Instance>) -> Fixture {
        Fixture::with_keys(policy, KeyOptions::default(), instances)
    }

    fn with_keys(policy: Policy, keys: KeyOptions, instances: Vec<Instance>) -> Fixture {
        let name: ServiceName = "orders".parse().expect("the service name is valid");
        let mut catalog = Catalog::new(Zxid(0));
        let stat = |zxid| Stat {
            czxid: Zxid(zxid),
            mzxid: Zxid(zxid),
            pzxid: Zxid(zxid),
            ephemeral_owner: SessionId(0),
            ..Stat::default()
        };
        let mut targets = BTreeMap::new();
        for (zxid, instance) in (2..).zip(&instances) {
            catalog.put(&name.instance_path(&instance.id), Some(&instance.encode()), &stat(zxid));
            targets.insert(instance.id.clone(), Target::stub(policy.outlier, Arc::default()));
        }
        catalog.put(&name.policy_path(), Some(&policy.encode()), &stat(1));
        catalog.put(&name.keys_path(), keys.encode().as_deref(), &stat(1));
        catalog.settle();
        Fixture { service: catalog.service(&name).expect("the catalog has the service").clone(), targets }
    }

    fn select(&self, locale: &Locale) -> Selection {
        let (serving, _) = self.service.serving();
        let known = serving.into_iter().map(|entry| {
            let target = self.targets[&entry.instance.id].clone();
            (entry, target, 1.0)
        });
        Selection::new(&self.service, self.service.policy(), known.collect(), locale, None)
    }
}

fn instance(number: usize, weight: u32) -> Instance {
    Instance { weight, ..Instance::new(format!("i{number:02}"), format!("10.0.0.{number}"), 80) }
}

fn instances(weights: &[u32]) -> Vec<Instance> {
    weights.iter().enumerate().map(|(number, weight)| instance(number, *weight)).collect()
}

fn with(balancing: Balancing) -> Policy {
    Policy { balancing, ..Policy::default() }
}

pub(super) fn shares(selection: &Selection, picks: usize) -> BTreeMap<String, usize> {
    let mut shares = BTreeMap::new();
    for _ in 0..picks {
        let picked = selection.pick(None).expect("an instance is available");
        *shares.entry(picked.entry.instance.id.clone()).or_default() += 1;
    }
    shares
}

#[test]
fn round_robin_spreads_picks_evenly_by_weight() {
    let fixture = Fixture::new(with(Balancing::WeightedRoundRobin), instances(&[1, 2, 7]));
    let selection = fixture.select(&Locale::default());
    // Each instance must get its weighted share in every run of 100 picks, not only on average.
    for _ in 0..50 {
        let shares = shares(&selection, 100);
        for (id, due) in [("i00", 10), ("i01", 20), ("i02", 70)] {
            assert!(shares[id].abs_diff(due) <= 2, "{id}: {shares:?}");
        }
    }
    let fixture = Fixture::new(with(Balancing::RoundRobin), instances(&[1, 2, 7]));
    assert!(shares(&fixture.select(&Locale::default()), 99).values().all(|share| *share == 33));
}

#[test]
fn idle_instances_are_picked_by_weight_except_by_the_random_picker() {
    for (balancing, due) in
        [(Balancing::WeightedRandom, 0.7), (Balancing::LeastRequest, 0.7), (Balancing::Random, 1.0 / 3.0)]
    {
        let fixture = Fixture::new(with(balancing), instances(&[1, 2, 7]));
        let share = shares(&fixture.select(&Locale::default()), 20_000)["i02"] as f64 / 20_000.0;
        assert!((share - due).abs() < 0.03, "{balancing:?}: {share}");
    }
}

#[test]
fn the_better_of_two_is_picked() {
    let loaded = |balancing, load: fn(&Fixture)| {
        let mut some = instances(&[1, 1]);
        (some[0].load, some[1].load) = (Some(900), Some(100));
        let fixture = Fixture::new(with(balancing), some);
        load(&fixture);
        shares(&fixture.select(&Locale::default()), 200)
    };
    let busy = |fixture: &Fixture| {
        fixture.targets["i00"].in_flight.fetch_add(5, Ordering::Relaxed);
    };
    assert_eq!(loaded(Balancing::LeastRequest, busy)["i01"], 200);
    let slow = |fixture: &Fixture| {
        fixture.targets["i00"].record_success(std::time::Duration::from_millis(100));
        fixture.targets["i01"].record_success(std::time::Duration::from_millis(1));
    };
    assert_eq!(loaded(Balancing::PeakEwma, slow)["i01"], 200);
    let hanging = |fixture: &Fixture| {
        fixture.targets["i00"].begin();
        fixture.targets["i01"].record_success(std::time::Duration::from_millis(500));
    };
    assert_eq!(loaded(Balancing::PeakEwma, hanging)["i01"], 200, "i00 has never responded");
    assert!((110..200).contains(&loaded(Balancing::LeastLoad, |_| {})["i01"]), "three quarters, on average");
}

#[test]
fn a_key_goes_to_no_other_instance_than_its_owner() {
    let fixture = Fixture::new(with(Balancing::RingHash), instances(&[1; 5]));
    let owner = fixture.service.ring().locate(b"customer-42", 1)[0].instance.id.clone();
    let pick = |hash| fixture.select(&Locale::default()).pick(hash).map(|one| one.entry.instance.id.clone());
    fixture.targets[&owner].in_flight.store(100, Ordering::Relaxed);
    assert_eq!(pick(Some(hash_key("customer-42"))).as_ref(), Some(&owner));
    fixture.targets[&owner].disconnect();
    assert_eq!(pick(Some(hash_key("customer-42"))), None);
    assert!(
        (0..50).all(|_| pick(None).is_some_and(|id| id != owner)),
        "a request without a key goes elsewhere"
    );
}

#[test]
fn with_failover_a_key_stays_with_its_owner_until_that_is_full() {
    for balancing in [Balancing::RingHash, Balancing::Maglev] {
        let fixture = Fixture::with_keys(
            with(balancing),
            KeyOptions::default().with_failover(true),
            instances(&[1; 5]),
        );
        let selection = fixture.select(&Locale::default());
        let pick = |key: &str| {
            selection.pick(Some(hash_key(key))).expect("an instance is available").entry.instance.id.clone()
        };
        let owner = pick("customer-42");
        assert!((0..20).all(|_| pick("customer-42") == owner), "{balancing:?}");
        if balancing == Balancing::RingHash {
            let ring = fixture.service.ring();
            assert_eq!(
                ring.locate(b"customer-42", 1)[0].instance.id,
                owner,
                "the picker agrees with the ring"
            );
        }
        // Even if all requests have the same key, no instance gets more than 25 % above the mean load.
        for placed in 1..=100u64 {
            let id = pick("customer-42");
            let held = fixture.targets[&id].in_flight.fetch_add(1, Ordering::Relaxed) + 1;
            assert!(held <= (1250 * placed).div_ceil(5000), "{balancing:?}: {held} of {placed}");
        }
    }
}

#[test]
fn the_local_zone_is_used_until_too_few_instances_remain() {
    let mut all = instances(&[1; 4]);
    for (instance, zone) in all.iter_mut().zip(["z1", "z1", "z1", "z2"]) {
        instance.locality.zone = zone.into();
    }
    let policy = Policy { is_zone_aware: true, ..Policy::default() };
    let fixture = Fixture::new(policy, all);
    let ids = |zone: &str| -> String {
        let selection = fixture.select(&Locale { zone: zone.into(), cluster: String::new() });
        let ids: Vec<String> =
            selection.candidates().map(|candidate| candidate.entry.instance.id[2..].to_string()).collect();
        ids.concat()
    };
    assert_eq!((ids("z1"), ids("z2"), ids("")), ("012".into(), "3".into(), "0123".into()));
    fixture.targets["i00"].disconnect();
    assert_eq!(ids("z1"), "12");
    fixture.targets["i01"].disconnect();
    assert_eq!(ids("z1"), "23", "less than half of the zone is left");
}

#[test]
fn priorities_and_clusters_come_in_order() {
    let mut all = instances(&[1; 3]);
    (all[1].priority, all[2].cluster) = (1, "far".into());
    let fixture = Fixture::new(Policy::default(), all);
    let first = |fixture: &Fixture| {
        let selection = fixture.select(&Locale::default());
        selection.candidates().map(|candidate| candidate.entry.instance.id.clone()).collect::<Vec<_>>()
    };
    assert_eq!(first(&fixture), ["i00"]);
    fixture.targets["i00"].disconnect();
    assert_eq!(first(&fixture), ["i01"]);
    fixture.targets["i01"].disconnect();
    assert_eq!(first(&fixture), ["i02"]);
}

#[test]
fn a_traffic_split_ignores_versions_without_instances() {
    let mut all = instances(&[1; 4]);
    for (instance, version) in all.iter_mut().zip(["v1", "v1", "v1", "v2"]) {
        instance.version = version.into();
    }
    let part = |version: &str, weight| Split { version: version.into(), weight };
    let split = vec![part("v1", 90), part("v2", 10), part("v3", 500), part("v4", 0)];
    let fixture = Fixture::new(Policy { split, ..Policy::default() }, all);
    let share = shares(&fixture.select(&Locale::default()), 20_000)["i03"] as f64 / 20_000.0;
    assert!((share - 0.1).abs() < 0.02, "{share}");
}

#[test]
fn a_full_or_disconnected_instance_is_not_picked() {
    let breaker = Some(CircuitBreaker { requests: 2, pending: 0 });
    let fixture = Fixture::new(Policy { circuit_breaker: breaker, ..Policy::default() }, instances(&[1; 3]));
    let selection = fixture.select(&Locale::default());
    // The connection fails after the selection was built.
    fixture.targets["i00"].disconnect();
    for _ in 0..4 {
        let picked = selection.pick(None).expect("an instance is below its limit").entry.instance.id.clone();
        fixture.targets[&picked].in_flight.fetch_add(1, Ordering::Relaxed);
    }
    let held = |id: &str| fixture.targets[id].in_flight.load(Ordering::Relaxed);
    assert_eq!((held("i00"), held("i01"), held("i02")), (0, 2, 2));
    assert!(selection.pick(None).is_none());
}
