//! Tests that the directory, a member's in-memory copy of the service registry, follows the writes that the
//! member applies.

use quorate_core::access::acl::AclEntry;
use quorate_core::error::ErrorKind;
use quorate_core::id::MemberId;
use quorate_core::operations::command::{Command, Create, EntryHeader, Operation, Origin};
use quorate_core::registry::routes::{self, Route};
use quorate_core::registry::{Instance, KeyOptions, Policy, ServiceIdentity, identity, registration};
use quorate_core::tree::znode::CreateMode;

use super::*;

/// A test fixture that holds a member's replicated state, and the in-memory copy of the service registry
/// (`directory`) that is derived from it. The copy is updated only when a test calls `refresh`.
struct Fixture {
    local: LocalState,
    applied: u64,
    directory: Inner,
    orders: ServiceName,
}

impl Fixture {
    fn new() -> Fixture {
        let local = LocalState::new(MemberId(1), State::new(), 0);
        let orders: ServiceName = "orders".parse().expect("a valid name");
        let mut fixture = Fixture { local, applied: 0, directory: Inner::default(), orders };
        for (path, _) in fixture.orders.parents() {
            let (acl, mode) = (AclEntry::open(), CreateMode::Persistent);
            fixture.apply(Operation::Create(Create { path, data: None, acl, mode }));
        }
        fixture
    }

    /// Applies a write and returns its zxid.
    fn apply(&mut self, operation: Operation) -> Zxid {
        let before = self.local.progress_now().zxid;
        self.applied += 1;
        let command = Command { origin: Origin::Internal, identities: [].into(), operation };
        self.local.apply(self.applied, &EntryHeader::default(), &[command]);
        let zxid = self.local.progress_now().zxid;
        assert!(zxid > before, "the write was rejected");
        zxid
    }

    fn register(&mut self, instance: &Instance) -> Zxid {
        let create = registration::register(&self.orders, instance, None, None);
        self.apply(create.expect("a valid registration"))
    }

    fn rewrite(&mut self, instance: &Instance) -> Zxid {
        let (path, data) = (self.orders.instance_path(&instance.id), Some(instance.encode()));
        self.apply(Operation::SetData { path, data, version: -1 })
    }

    fn remove(&mut self, id: &str) -> Zxid {
        self.apply(Operation::Delete { path: self.orders.instance_path(id), version: -1 })
    }

    /// Updates the in-memory copy of the service registry, and returns the version of the test service
    /// `orders`.
    fn refresh(&mut self) -> Zxid {
        self.directory.refresh(&self.local);
        self.directory.service(&self.orders).version()
    }

    /// Returns the ids and weights of the instances at `version`.
    fn at(&self, version: Zxid) -> Result<Vec<(String, u32)>, ErrorKind> {
        let found = self.directory.catalog.service_at(&self.orders, version);
        let service = found.map_err(|error| error.kind)?.expect("the service exists");
        let entries = service.entries().iter();
        Ok(entries.map(|entry| (entry.instance.id.clone(), entry.instance.weight)).collect())
    }
}

/// Builds an instance whose record is too large to be included in a watch event.
fn large(id: &str) -> Instance {
    let mut instance = Instance::new(id, "10.0.0.1", 8000);
    instance.metadata.insert("notes".into(), "x".repeat(2000));
    instance
}

fn shown(instances: &[(&str, u32)]) -> Result<Vec<(String, u32)>, ErrorKind> {
    Ok(instances.iter().map(|(id, weight)| ((*id).to_string(), *weight)).collect())
}

#[test]
fn a_skipped_version_of_a_large_record_is_reported_as_a_gap() {
    let mut fixture = Fixture::new();
    fixture.refresh();
    fixture.register(&large("a"));
    let first = fixture.refresh();

    // An instance is added and removed between two refreshes.
    let with_b = fixture.register(&large("b"));
    let without_b = fixture.remove("b");
    assert_eq!(fixture.refresh(), without_b);
    assert_eq!(fixture.at(with_b), Err(ErrorKind::WatchGap));
    assert_eq!(fixture.at(first), shown(&[("a", 1)]));

    // An instance changes twice between two refreshes.
    let heavier = fixture.rewrite(&Instance { weight: 5, ..large("a") });
    let loaded = fixture.rewrite(&Instance { weight: 5, load: Some(9), ..large("a") });
    assert_eq!(fixture.refresh(), loaded);
    assert_eq!(fixture.at(heavier), Err(ErrorKind::WatchGap));
    assert_eq!(fixture.at(without_b), shown(&[("a", 1)]));
    assert_eq!(fixture.at(loaded), shown(&[("a", 5)]));

    // Writing data to the service's own node does not create a version.
    let (path, data) = (fixture.orders.path(), Some(vec![0; 2000].into()));
    let noted = fixture.apply(Operation::SetData { path, data, version: -1 });
    assert_eq!(fixture.refresh(), loaded);
    assert_eq!(fixture.at(noted), shown(&[("a", 5)]));
}

#[test]
fn a_subscriber_that_ignores_loads_misses_nothing_else() {
    let mut fixture = Fixture::new();
    let instance = |load| Instance { load: Some(load), ..Instance::new("a", "10.0.0.1", 80) };
    let create = |path, data| {
        let (data, acl, mode) = (Some(data), AclEntry::open(), CreateMode::Persistent);
        Operation::Create(Create { path, data, acl, mode })
    };
    fixture.register(&instance(0));
    fixture.refresh();
    let subscribers = [false, true].map(|ignores_loads| {
        let mut subscriber =
            subscribers::Subscriber::new(fixture.directory.subscribers.clone(), ignores_loads);
        subscriber.follow(&fixture.orders);
        subscriber
    });
    let notified = |fixture: &mut Fixture| {
        fixture.refresh();
        subscribers.each_ref().map(|subscriber| !subscriber.take().services.is_empty())
    };

    fixture.rewrite(&instance(1));
    assert_eq!(notified(&mut fixture), [true, false]);
    fixture.rewrite(&Instance { weight: 5, ..instance(2) });
    assert_eq!(notified(&mut fixture), [true, true]);

    // Each of these comes in one version with a report.
    let orders = fixture.orders.clone();
    let other = Instance::new("b", "10.0.0.2", 80);
    let (identity_path, identity) = identity::child(&orders, Some(&ServiceIdentity::of_host(&orders)));
    let changes = [
        create(orders.instance_path("b"), other.encode()),
        Operation::Delete { path: orders.instance_path("b"), version: -1 },
        create(orders.policy_path(), Policy::default().encode()),
        create(
            orders.routes_path(),
            routes::encode(&[Route::default().with_prefix("/a").with_release("v1", 1)]),
        ),
        create(orders.keys_path(), KeyOptions::default().with_failover(true).encode().expect("no default")),
        create(identity_path, identity.expect("an identity is stored")),
    ];
    for (load, change) in (3..).zip(changes) {
        fixture.rewrite(&Instance { weight: 5, ..instance(load) });
        fixture.apply(change.clone());
        assert_eq!(notified(&mut fixture), [true, true], "{change:?}");
    }
}

#[test]
fn a_service_that_exceeds_one_response_is_loaded() {
    let mut fixture = Fixture::new();
    fixture.register(&Instance::new("small", "10.0.0.1", 80));
    let data = Some(Bytes::from(vec![0; 1_000_000]));
    for number in 0..34 {
        let path = fixture.orders.instance_path(&format!("large-{number}"));
        let create = Create { path, data: data.clone(), acl: AclEntry::open(), mode: CreateMode::Persistent };
        fixture.apply(Operation::Create(create));
    }
    fixture.refresh();
    assert!(fixture.directory.service(&fixture.orders).entry("small").is_some());
}
