//! Tests that all clients can build a service's ring, that a change moves few keys, and that exceptions are reported.

use std::sync::Arc;

use quorate_core::id::Zxid;
use quorate_core::registry::ownership::Cause;
use quorate_core::registry::{
    Balancing, Catalog, Instance, KeyOptions, PointsPerWeight, Policy, RingKey, Service, ServiceName,
};
use quorate_core::ring::size::RING_POINTS_MAX;
use quorate_core::ring::{hash_key, movement};
use quorate_core::tree::znode::Stat;

fn instances(weights: &[u32]) -> Vec<Instance> {
    let instance = |(port, weight): (u16, &u32)| Instance {
        weight: *weight,
        ..Instance::new(format!("i-{port}"), "10.0.0.1", port)
    };
    (1..).zip(weights).map(instance).collect()
}

fn service(instances: &[Instance], ring_points_max: u64, points: PointsPerWeight) -> Arc<Service> {
    service_with(instances, ring_points_max, KeyOptions::default().with_points_per_weight(points))
}

/// Registers the instances in the given order.
fn service_with(instances: &[Instance], ring_points_max: u64, keys: KeyOptions) -> Arc<Service> {
    let (mut catalog, stat) = (Catalog::default(), Stat::default());
    let name: ServiceName = "shop".parse().expect("a valid name");
    let policy = Policy { balancing: Balancing::RingHash, ring_points_max, ..Policy::default() };
    catalog.put(&name.policy_path(), Some(&policy.encode()), &stat);
    catalog.put(&name.keys_path(), keys.encode().as_deref(), &stat);
    for (zxid, one) in (1..).zip(instances) {
        catalog.put(&name.instance_path(&one.id), Some(&one.encode()), &Stat { czxid: Zxid(zxid), ..stat });
    }
    catalog.settle().remove(0)
}

fn causes(service: &Service) -> Vec<Cause> {
    service.ownership_warnings().iter().map(|(cause, _)| *cause).collect()
}

#[test]
fn with_fixed_points_a_light_instance_moves_only_its_own_keys() {
    let with = |weights: &[u32], points| service(&instances(weights), RING_POINTS_MAX, points);
    let (before, after) =
        (with(&[10; 3], PointsPerWeight::Fixed(32)), with(&[10, 10, 10, 1], PointsPerWeight::Fixed(32)));
    assert!(
        before.ring().ring == with(&[10; 3], PointsPerWeight::Automatic).ring().ring,
        "fixing moves no key"
    );
    let hashes: Vec<u64> = (0..2000u32).map(|key| hash_key(key.to_le_bytes())).collect();
    assert_eq!(
        movement::movement(&*before.ring().ring, &*after.ring().ring, &hashes).moved_between_stayers,
        0
    );
    assert_eq!((causes(&before), causes(&after)), (vec![], vec![]));
}

#[test]
fn xds_clients_get_the_rings_points_despite_shared_addresses_and_host_names() {
    for count in (3..100).chain([5000]) {
        let mut all = instances(&(0..count).map(|number| 1 + number * count % 17).collect::<Vec<_>>());
        (all[0].address, all[1].ports) = ("host".into(), all[2].ports.clone());
        for (max, cap) in [(RING_POINTS_MAX, RING_POINTS_MAX), (4095, 4096)] {
            let service = service(&all, max, PointsPerWeight::Automatic);
            let parameters = service.ring_parameters(&service.entries().iter().collect::<Vec<_>>());
            assert_eq!(parameters.endpoints.len(), all.len() - 2);
            assert!(
                parameters.clone().for_envoy().is_exact(cap) && parameters.for_grpc().is_exact(cap),
                "{count}"
            );
            assert!(causes(&service).contains(&Cause::UnusableInstance));
        }
    }
}

#[test]
fn the_remedy_for_grpcs_cap_ends_its_warning() {
    let with = |count, max, points| causes(&service(&instances(&vec![1; count]), max, points));
    assert_eq!(with(16, RING_POINTS_MAX, PointsPerWeight::Automatic), []);
    assert_eq!(with(17, RING_POINTS_MAX, PointsPerWeight::Automatic), [Cause::GrpcRingCap]);
    assert_eq!(with(17, 4095, PointsPerWeight::Fixed(256)), [Cause::FullRing]);
    assert_eq!(with(127, 4095, PointsPerWeight::Fixed(32)), []);
}

#[test]
fn an_address_that_no_client_can_dial_is_rejected_but_still_loads() {
    for address in
        ["0.0.0.0", "::", "::ffff:0.0.0.0", "224.0.0.1", "255.255.255.255", "fe80::1", "::10.0.0.1"]
    {
        let mut stored = Instance::decode(&Instance::new("a", address, 80).encode()).expect(address);
        assert!(stored.normalize_address().expect_err(address).detail.starts_with("instance.address"));
    }
}

fn owners(instances: &[Instance], ring_key: RingKey) -> Vec<String> {
    let ring = service_with(instances, RING_POINTS_MAX, KeyOptions::default().with_ring_key(ring_key)).ring();
    (0..500u32).map(|key| ring.locate(&key.to_le_bytes(), 1)[0].instance.id.clone()).collect()
}

#[test]
fn only_a_ring_of_ids_keeps_its_owners_at_new_addresses() {
    let before = instances(&[1; 10]);
    let after =
        Vec::from_iter(before.iter().map(|one| Instance { address: "10.0.9.9".into(), ..one.clone() }));
    assert_eq!(owners(&before, RingKey::Id), owners(&after, RingKey::Id));
    assert_ne!(owners(&before, RingKey::Address), owners(&after, RingKey::Address));
}

#[test]
fn of_two_ids_at_one_address_the_later_is_on_the_ring() {
    let all = [("old", 1), ("new", 1), ("other", 2)].map(|(id, port)| Instance::new(id, "10.0.0.1", port));
    assert_eq!(owners(&all, RingKey::Id), owners(&all[1..], RingKey::Id));
    let service = service_with(&all, RING_POINTS_MAX, KeyOptions::default().with_ring_key(RingKey::Id));
    assert_eq!(causes(&service), [Cause::UnusableInstance]);
}
