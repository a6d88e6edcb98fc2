//! Tests the service registry on the real state machine: a registration is a write, an instance is removed
//! when its session ends, and a catalog that is updated incrementally equals one loaded from the tree.

use std::sync::Arc;

use quorate_core::access::acl::AclEntry;
use quorate_core::error::ErrorKind;
use quorate_core::id::{MemberId, SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::{CloseReason, Command, Create, EntryHeader, Operation, Origin};
use quorate_core::operations::reply::{ReadResult, WriteResult};
use quorate_core::operations::request::{ChildFields, ReadRequest};
use quorate_core::registry::plan::{self, Expected, PolicyParts};
use quorate_core::registry::routes::Route;
use quorate_core::registry::routing::RoutingTable;
use quorate_core::registry::{
    Balancing, Catalog, Departure, Filter, Health, Import, Imported, Instance, KeyOptions, Mode, Policy,
    Service, ServiceName, layout, registration, source,
};
use quorate_core::ring::Placement;
use quorate_core::state::{Caller, CommandOutcome, State};
use quorate_core::tree::znode::CreateMode;
use quorate_core::watches::change::{ChangeKind, Value};

/// A state, and a catalog that is updated incrementally from its changes.
struct World {
    state: State,
    live_catalog: Catalog,
    written: std::collections::BTreeMap<SessionId, u64>,
}

impl World {
    fn new() -> World {
        World { state: State::new(), live_catalog: Catalog::default(), written: Default::default() }
    }

    fn apply(&mut self, origin: Origin, operation: Operation) -> Result<WriteResult, ErrorKind> {
        let applied =
            self.state.apply(&EntryHeader::default(), &Command { origin, identities: [].into(), operation });
        for change in &applied.changes {
            let zxid = change.position.zxid;
            match (&change.kind, &change.value) {
                (ChangeKind::Deleted, _) => self.live_catalog.remove(&change.path, zxid),
                (_, Value::Kept(data)) => self.live_catalog.put(&change.path, data.as_deref(), &change.stat),
                (_, Value::NotKept) => {
                    let read = ReadRequest::Get { path: change.path.to_string(), watch: None };
                    let caller = Caller { identities: &[], session: None };
                    let Ok(ReadResult::Data { data, stat }) = self.state.read(&read, &caller) else {
                        panic!("failed to read a node that was just written");
                    };
                    self.live_catalog.put(&change.path, data.as_deref(), &stat);
                }
            }
        }
        self.live_catalog.settle();
        match applied.outcome {
            CommandOutcome::Reply(reply) => reply.result.map_err(|error| error.kind),
            other => panic!("{other:?}"),
        }
    }

    fn write(&mut self, operation: Operation) -> Result<WriteResult, ErrorKind> {
        self.apply(Origin::Internal, operation)
    }

    fn open_session(&mut self) -> SessionId {
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
        match self.apply(origin, Operation::OpenSession { timeout_ms: 4000, member: MemberId(1) }) {
            Ok(WriteResult::SessionOpened(attachment)) => attachment.session,
            other => panic!("{other:?}"),
        }
    }

    fn write_in(&mut self, session: SessionId, operation: Operation) -> Result<WriteResult, ErrorKind> {
        let number = self.written.entry(session).or_default();
        *number += 1;
        let epoch = self.state.session(session).expect("the session is open").epoch;
        let number = WriteNumber(*number);
        self.apply(Origin::Session { session, epoch, number, acknowledged: WriteNumber(0) }, operation)
    }

    fn make_parents(&mut self, service: &ServiceName) {
        for (path, is_container) in service.parents() {
            let mode = if is_container { CreateMode::Container } else { CreateMode::Persistent };
            let create = Create { path, data: None, acl: AclEntry::open(), mode };
            let created = self.write(Operation::Create(create));
            assert!(matches!(created, Ok(_) | Err(ErrorKind::NodeExists)));
        }
    }

    fn register(
        &mut self,
        service: &ServiceName,
        instance: &Instance,
        session: Option<SessionId>,
    ) -> Result<WriteResult, ErrorKind> {
        self.make_parents(service);
        let existing = self.service(service).and_then(|service| service.entry(&instance.id).cloned());
        let operation = registration::register(service, instance, session, existing.as_deref());
        let operation = operation.map_err(|error| error.kind)?;
        match session {
            Some(session) => self.write_in(session, operation),
            None => self.write(operation),
        }
    }

    fn service(&self, name: &ServiceName) -> Option<Arc<Service>> {
        self.live_catalog.service(name).cloned()
    }

    fn exists(&self, path: &str) -> bool {
        let read = ReadRequest::Exists { path: path.into(), watch: None };
        self.state.read(&read, &Caller { identities: &[], session: None }).is_ok()
    }

    /// Loads a catalog from the tree, as a member does at startup.
    fn load(&self) -> Catalog {
        let mut catalog = Catalog::default();
        let mut open = vec![layout::ROOT.to_string()];
        while let Some(path) = open.pop() {
            let list = ReadRequest::list(&path, ChildFields::ALL);
            let caller = Caller { identities: &[], session: None };
            let Ok(ReadResult::Children { children, .. }) = self.state.read(&list, &caller) else { continue };
            for child in children {
                let path = format!("{path}/{}", child.name);
                catalog.put(&path, child.data.as_deref(), &child.stat.expect("with_stat was set"));
                open.push(path);
            }
        }
        catalog.settle();
        catalog
    }

    fn assert_matches_loaded_catalog(&self) {
        let loaded = self.load();
        let show = |catalog: &Catalog| -> Vec<String> {
            let show = |service: &Arc<Service>| {
                let (name, version) = (service.name().to_string(), service.version());
                format!("{name} {version} {:?} {:?}", service.entries(), service.policy_entry())
            };
            let imports = catalog.imports().map(|import| format!("{import:?}"));
            let exports = catalog.services().map(|service| {
                let names: Vec<&str> = catalog.exports(service.name()).collect();
                format!("{} to {names:?}", service.name())
            });
            catalog.services().map(show).chain(imports).chain(exports).collect()
        };
        assert_eq!(show(&loaded), show(&self.live_catalog));
    }
}

fn name(text: &str) -> ServiceName {
    text.parse().expect("a valid name")
}

fn instance(id: &str) -> Instance {
    Instance::new(id, "10.0.0.1", 8000)
}

#[test]
fn an_instance_is_removed_when_its_session_ends() {
    let (mut world, orders) = (World::new(), name("orders"));
    let session = world.open_session();
    world.register(&orders, &instance("a"), Some(session)).expect("register");
    world.register(&orders, &instance("b"), None).expect("register");
    assert_eq!(world.service(&orders).expect("service exists").entries().len(), 2);
    world.assert_matches_loaded_catalog();
    let close = Operation::CloseSession { session, reason: CloseReason::ByOperator };
    world.write(close).expect("close the session");
    let service = world.service(&orders).expect("service exists");
    assert_eq!(service.entries().len(), 1);
    assert_eq!(service.version(), world.state.zxid());
    world.assert_matches_loaded_catalog();
}

#[test]
fn duplicates_are_rejected_and_higher_generations_replace() {
    let (mut world, orders) = (World::new(), name("shop/orders"));
    let (first, second) = (world.open_session(), world.open_session());
    let mut record = instance("a");
    record.generation = 7;
    world.register(&orders, &record, Some(first)).expect("register");
    // The owning session may update the instance. Another session cannot register the same id without a
    // higher generation.
    record.weight = 5;
    world.register(&orders, &record, Some(first)).expect("update the instance");
    assert_eq!(world.register(&orders, &record, Some(second)), Err(ErrorKind::NodeExists));
    record.generation = 6;
    assert_eq!(world.register(&orders, &record, Some(second)), Err(ErrorKind::NodeExists));
    record.generation = 8;
    let before = world.service(&orders).expect("service exists");
    world.register(&orders, &record, Some(second)).expect("replace the instance");
    let after = world.service(&orders).expect("service exists");
    assert_eq!(after.entry("a").expect("instance exists").owner, second);
    // The replacement is atomic: the instance never appears as removed.
    assert_eq!(after.since(&before).removed, Vec::<String>::new());
    assert_eq!(after.since(&before).put.len(), 1);
    // Closing the previous owner's session does not remove the new registration.
    let close = Operation::CloseSession { session: first, reason: CloseReason::ByOperator };
    world.write(close).expect("close the session");
    assert_eq!(world.service(&orders).expect("service exists").entries().len(), 1);
    world.assert_matches_loaded_catalog();
}

#[test]
fn writes_for_a_replaced_registration_are_rejected() {
    let (mut world, orders) = (World::new(), name("orders"));
    let (first, second) = (world.open_session(), world.open_session());
    let old = Instance { health: Health::Critical, ..instance("a") };
    world.register(&orders, &old, Some(first)).expect("register");
    let outdated =
        world.service(&orders).expect("service exists").entry("a").expect("instance exists").clone();
    let new = Instance { generation: 1, address: "10.0.0.2".into(), ..old.clone() };
    world.register(&orders, &new, Some(second)).expect("replace the instance");
    let current =
        world.service(&orders).expect("service exists").entry("a").expect("instance exists").clone();
    assert_eq!(
        current.version, outdated.version,
        "the old and new nodes must have equal versions, so that only the czxid guard can detect the replacement"
    );
    // Late writes based on the old registration: a health check result, an update, a re-registration with a
    // higher generation, and a deregistration.
    let found = Instance { health: Health::Passing, ..old.clone() };
    let update = Instance { weight: 5, ..old.clone() };
    let between = Instance { generation: 1, ..old.clone() };
    let late = [
        (first, registration::change(&orders, &outdated, &found).expect("valid change")),
        (
            first,
            registration::register(&orders, &update, Some(first), Some(&outdated))
                .expect("the owner may update"),
        ),
        (
            first,
            registration::register(&orders, &between, Some(first), Some(&outdated))
                .expect("the generation is higher"),
        ),
        (first, registration::deregister(&orders, &outdated)),
    ];
    for (session, write) in late {
        assert_eq!(world.write_in(session, write.clone()), Err(ErrorKind::GuardFailed), "{write:?}");
        assert_eq!(world.service(&orders).expect("service exists").entry("a"), Some(&current));
    }
    // If the instance was updated rather than replaced, an outdated write fails with BadVersion, not
    // GuardFailed.
    let change = registration::change(&orders, &current, &Instance { weight: 2, ..new.clone() });
    world.write(change.expect("valid change")).expect("change the instance");
    assert_eq!(world.write(registration::deregister(&orders, &current)), Err(ErrorKind::BadVersion));
    let changed =
        world.service(&orders).expect("service exists").entry("a").expect("instance exists").clone();
    world.write(registration::deregister(&orders, &changed)).expect("deregister");
    assert!(world.service(&orders).expect("service exists").entries().is_empty());
}

#[test]
fn an_old_version_is_returned_exactly_or_reported_as_a_gap() {
    let (mut world, orders) = (World::new(), name("orders"));
    let mut owners = Vec::new();
    for id in 0..40 {
        let mut record = instance(&format!("i{id}"));
        record.address = format!("10.0.0.{id}");
        world.register(&orders, &record, None).expect("register");
        let service = world.service(&orders).expect("service exists");
        owners.push((service.version(), service.ring().locate(b"key", 1)[0].instance.id.clone()));
    }
    let mut gone = 0;
    for (version, owner) in &owners {
        match world.live_catalog.service_at(&orders, *version) {
            Ok(found) => {
                let found = found.expect("service exists");
                assert_eq!(
                    (found.version(), &found.ring().locate(b"key", 1)[0].instance.id),
                    (*version, owner)
                );
            }
            Err(error) => {
                assert_eq!(error.kind, ErrorKind::WatchGap);
                gone += 1;
            }
        }
    }
    assert_eq!(gone, 40 - 17);
    // A version stays current for all later zxids, until the service changes again.
    let later = Zxid(world.state.zxid().0 + 100);
    let found = world
        .live_catalog
        .service_at(&orders, later)
        .expect("the current version is retained")
        .expect("service exists");
    assert_eq!(found.version(), owners.last().expect("owners is not empty").0);
}

#[test]
fn critical_instances_are_excluded_until_panic_mode() {
    let (mut world, orders) = (World::new(), name("orders"));
    let set = |world: &mut World, id: &str, health, mode| {
        let mut record = instance(id);
        record.address = format!("{id}.example");
        (record.health, record.mode) = (health, mode);
        world.register(&orders, &record, None).expect("register");
    };
    let serving = |world: &World| {
        let (entries, is_panicking) = world.service(&orders).expect("service exists").serving();
        (entries.iter().map(|entry| entry.instance.id.clone()).collect::<String>(), is_panicking)
    };
    for id in ["a", "b", "c", "d"] {
        set(&mut world, id, Health::Passing, Mode::Serving);
    }
    set(&mut world, "a", Health::Critical, Mode::Serving);
    assert_eq!(serving(&world), ("bcd".into(), false));
    set(&mut world, "b", Health::Warning, Mode::Maintenance);
    assert_eq!(serving(&world), ("cd".into(), false));
    set(&mut world, "c", Health::Critical, Mode::Serving);
    assert_eq!(serving(&world), ("acd".into(), true), "one usable instance of three triggers panic mode");
    let usable = Filter { usable_only: true, ..Filter::default() };
    assert_eq!(world.service(&orders).expect("service exists").filtered(&usable).count(), 1);
}

#[test]
fn a_draining_owner_is_reported_until_it_deregisters() {
    let (mut world, orders) = (World::new(), name("orders"));
    for id in ["a", "b", "c"] {
        let mut record = instance(id);
        record.address = format!("{id}.example");
        world.register(&orders, &record, None).expect("register");
    }
    let hashes: Vec<u64> = (0..500u64).map(|key| quorate_core::ring::hash_key(key.to_string())).collect();
    let service = world.service(&orders).expect("service exists");
    let ring = service.ring();
    assert!(hashes.iter().all(|hash| service.handing_over(*hash).is_none()));
    let mut record = service.entry("b").expect("instance exists").instance.clone();
    record.mode = Mode::Draining { window_ms: 1000 };
    let change = registration::change(&orders, service.entry("b").expect("instance exists"), &record)
        .expect("valid change");
    world.write(change).expect("drain the instance");
    let draining = world.service(&orders).expect("service exists");
    for hash in &hashes {
        let owned = ring.entries[ring.ring.owner(*hash).expect("the ring is not empty")].instance.id == "b";
        assert_eq!(draining.handing_over(*hash).is_some(), owned);
        let owner = draining.ring().ring.owner(*hash).expect("the ring is not empty");
        assert_ne!(draining.ring().entries[owner].instance.id, "b");
    }
    let remove = registration::deregister(&orders, draining.entry("b").expect("instance exists"));
    world.write(remove).expect("deregister");
    let after = world.service(&orders).expect("service exists");
    assert!(hashes.iter().all(|hash| after.handing_over(*hash).is_none()));
}

#[test]
fn the_catalog_tracks_policies_invalid_nodes_and_deleted_services() {
    let (mut world, orders) = (World::new(), name("orders"));
    world.register(&orders, &instance("a"), None).expect("register");
    let policy = Policy { balancing: Balancing::Maglev, ..Policy::default() };
    let create = |path: String, data: &[u8]| {
        let data = Some(data.to_vec().into());
        Operation::Create(Create { path, data, acl: AclEntry::open(), mode: CreateMode::Persistent })
    };
    world.write(create(orders.policy_path(), &policy.encode())).expect("create the node");
    assert_eq!(world.service(&orders).expect("service exists").policy(), policy);
    // Invalid nodes written directly to the tree do not affect the valid instances.
    world.write(create(orders.instance_path("junk"), b"not a record")).expect("create the node");
    world.write(create(orders.instance_path("liar"), &instance("other").encode())).expect("create the node");
    world.write(create(format!("{}/notes", orders.path()), b"")).expect("create the node");
    let service = world.service(&orders).expect("service exists");
    assert_eq!((service.entries().len(), service.unreadable()), (1, 2));
    assert_eq!(service.version(), world.state.zxid());
    world.assert_matches_loaded_catalog();
    // The change log omits large data, so the catalog has to get this instance's data by reading its node.
    let mut large = instance("large");
    large.metadata.insert("notes".into(), "x".repeat(10_000));
    world.register(&orders, &large, None).expect("register");
    world.assert_matches_loaded_catalog();
    let last = world.service(&orders).expect("service exists").version();
    let all = Operation::DeleteRecursive { path: orders.path(), version: -1, limit: 100 };
    world.write(all).expect("delete the service");
    assert!(world.service(&orders).is_none());
    world.assert_matches_loaded_catalog();
    // A client that requests a version of the deleted service must get `WatchGap`, rather than a reply that
    // nothing has changed.
    for catalog in [&world.live_catalog, &world.load()] {
        for version in [last, world.state.zxid()] {
            let gap = catalog.service_at(&orders, version).expect_err("the version is not retained");
            assert_eq!(gap.kind, ErrorKind::WatchGap);
        }
        assert!(
            catalog.service_at(&name("never"), Zxid(0)).expect("requesting version 0 never fails").is_none()
        );
    }
}

#[test]
fn traffic_fails_over_to_linked_clusters() {
    let (mut world, orders) = (World::new(), name("orders"));
    let write = |world: &mut World, path: String, data: &[u8]| {
        let data = Some(data.to_vec().into());
        let create = Create { path, data, acl: AclEntry::open(), mode: CreateMode::Persistent };
        world.write(Operation::Create(create)).expect("create the node");
        world.assert_matches_loaded_catalog();
    };
    let serving = |world: &World| {
        let service = world.service(&orders).expect("service exists");
        let ids = service.serving().0.iter().map(|entry| entry.instance.id.clone()).collect::<Vec<_>>();
        ids.join(" ")
    };
    for id in ["a", "b"] {
        world.register(&orders, &instance(id), None).expect("register");
    }
    let import = |ids: &[&str], version| {
        let imported = |id: &&str| Imported { instance: instance(id), registered: 7, changed: version };
        Import { cluster: 5, version, instances: ids.iter().map(imported).collect() }
    };
    write(&mut world, format!("{}/imports", orders.path()), b"");
    write(&mut world, orders.import_path("west"), &import(&["a", "c"], 9).encode());
    write(&mut world, orders.import_path("north"), &import(&["a"], 9).encode());
    assert_eq!(serving(&world), "a b", "imported instances are not used while the local ones are healthy");
    let service = world.service(&orders).expect("service exists");
    assert_eq!(service.entries().len(), 5);
    assert_eq!(service.entry("a.west").expect("instance exists").path(&orders), orders.import_path("west"));

    let policy = Policy { failover_clusters: vec!["west".into()], ..Policy::default() };
    write(&mut world, orders.policy_path(), &policy.encode());
    for id in ["a", "b"] {
        let entry =
            world.service(&orders).expect("service exists").entry(id).expect("instance exists").clone();
        let critical = Instance { health: Health::Critical, ..entry.instance.clone() };
        world
            .write(registration::change(&orders, &entry, &critical).expect("valid change"))
            .expect("change the instance");
    }
    assert_eq!(serving(&world), "a.west c.west", "failover follows the policy's order");
    write(&mut world, format!("{}/stale", orders.import_path("west")), b"");
    assert_eq!(serving(&world), "a.north", "instances of an unreachable cluster are used last");
    let set = |path, import: Import| Operation::SetData { path, data: Some(import.encode()), version: -1 };
    world.write(set(orders.import_path("west"), import(&["c"], 12))).expect("set the data");
    world.assert_matches_loaded_catalog();
    assert!(
        world.service(&orders).expect("service exists").entry("c.west").expect("instance exists").is_stale
    );
    let delete = |path| Operation::Delete { path, version: -1 };
    world.write(delete(format!("{}/stale", orders.import_path("west")))).expect("delete the node");
    assert_eq!(serving(&world), "c.west");
    world.assert_matches_loaded_catalog();
    for link in ["west", "north"] {
        world.write(delete(orders.import_path(link))).expect("delete the node");
    }
    assert_eq!(serving(&world), "a b", "without imports, panic mode uses the critical instances");
    world.assert_matches_loaded_catalog();

    write(&mut world, format!("{}/exports", orders.path()), b"");
    write(&mut world, orders.export_path("east"), b"");
    assert_eq!(world.live_catalog.exported("east").count(), 1);
    world.write(delete(orders.export_path("east"))).expect("delete the node");
    assert_eq!(world.live_catalog.exported("east").count(), 0);
    world.assert_matches_loaded_catalog();
}

#[test]
fn writes_to_the_service_node_do_not_evict_old_versions() {
    let mut world = World::new();
    let name = ServiceName::new("", "orders").expect("the service name is valid");
    let create = |world: &mut World, path: String, data: Option<bytes::Bytes>| {
        let mode = CreateMode::Persistent;
        world
            .write(Operation::Create(Create { path, data, acl: AclEntry::open(), mode }))
            .expect("create the node");
    };
    let path = name.path();
    for (end, _) in path.char_indices().skip(1).filter(|(_, letter)| *letter == '/') {
        create(&mut world, path[..end].into(), None);
    }
    create(&mut world, path.clone(), None);
    create(
        &mut world,
        name.instance_path("a").rsplit_once('/').expect("the path has a parent").0.into(),
        None,
    );
    create(&mut world, name.instance_path("a"), Some(Instance::new("a", "10.0.0.1", 80).encode()));
    let first = world.service(&name).expect("service exists").version();
    create(&mut world, name.instance_path("b"), Some(Instance::new("b", "10.0.0.2", 80).encode()));
    for _ in 0..20 {
        let set = Operation::SetData { path: path.clone(), data: Some("a note".into()), version: -1 };
        world.write(set).expect("set the data");
    }
    let then = world
        .live_catalog
        .service_at(&name, first)
        .expect("the version is retained")
        .expect("service exists")
        .clone();
    assert_eq!(then.entries().len(), 1);
    world.assert_matches_loaded_catalog();
}

#[test]
fn one_transaction_leads_from_any_parts_of_a_policy_to_any_others() {
    let web: ServiceName = "web".parse().expect("a valid name");
    let route = Route::default().with_prefix("/").with_release("v2", 1);
    let parts = |bits: usize| PolicyParts {
        routes: Some(vec![route.clone(); bits & 1]),
        keys: Some(KeyOptions::default().with_failover(bits & 2 != 0)),
        identity: None,
    };
    for pair in 0..16 {
        let mut world = World::new();
        world.make_parents(&web);
        for parts in [parts(pair / 4), parts(pair % 4)] {
            let plan =
                plan::set_policy(&web, &Policy::default(), &parts, Expected::Any, |path| world.exists(path));
            world.write(plan.operation().clone()).expect("the first attempt succeeds");
            let service = world.service(&web).expect("the service has a policy");
            assert_eq!(
                (Some(service.routes()), Some(service.key_options())),
                (parts.routes.as_deref(), parts.keys)
            );
        }
    }
}

#[test]
fn an_outdated_read_is_a_conflict_but_a_wrong_expectation_is_not() {
    let web: ServiceName = "web".parse().expect("a valid name");
    let parts = PolicyParts::default();
    let set = |expected, exists| plan::set_policy(&web, &Policy::default(), &parts, expected, |_| exists);
    let mut world = World::new();
    world.make_parents(&web);
    let mut is_conflict =
        |plan: plan::Plan| world.write(plan.operation().clone()).err().map(|kind| plan.is_conflict(kind));
    assert_eq!(is_conflict(set(Expected::Any, true)), Some(true));
    assert_eq!(is_conflict(set(Expected::Version(0), false)), Some(false));
    assert_eq!(is_conflict(set(Expected::Absent, false)), None);
    assert_eq!(is_conflict(set(Expected::Any, false)), Some(true));
    assert_eq!(is_conflict(set(Expected::Absent, false)), Some(false));
    assert_eq!(is_conflict(set(Expected::Version(7), true)), Some(false));
    assert_eq!(is_conflict(plan::set_policy_parts(&web, &parts, None, |_| false)), Some(true));
}

#[test]
fn the_ring_and_the_routing_table_fail_over_together_and_only_for_failed_pods() {
    type Change = fn(&mut Instance);
    let unready: [(Change, bool); 3] = [
        (Instance::set_starting, false),
        (|pod| pod.set_departure(Some(Departure::Terminating)), false),
        (|pod| pod.health = Health::Critical, true),
    ];
    for (make_unready, fails_over) in unready {
        let mut world = World::new();
        let orders: ServiceName = "orders".parse().expect("a valid name");
        for id in ["a", "b", "c", "d", "e"] {
            let mut pod = instance(id);
            pod.metadata.insert(source::SOURCE_KEY.into(), "east".into());
            pod.set_allows_panic(false);
            if id > "b" {
                make_unready(&mut pod);
            }
            world.register(&orders, &pod, None).expect("register");
        }
        let instances = vec![Imported { instance: instance("z"), registered: 1, changed: 1 }];
        let import = Import { cluster: 5, version: 1, instances }.encode();
        for (path, data) in
            [(format!("{}/imports", orders.path()), None), (orders.import_path("west"), Some(import))]
        {
            let create = Create { path, data, acl: AclEntry::open(), mode: CreateMode::Persistent };
            world.write(Operation::Create(create)).expect("create the node");
        }
        let service = world.service(&orders).expect("service exists");
        let policy = Policy { balancing: Balancing::RingHash, ..Policy::default() };
        let table = RoutingTable::new(&service, &policy, &[], &Default::default());
        let tier = &table.rules[0].tiers[0];
        let points = &table.rings[&tier.pools[0].ring];
        let called = service.entries().iter().enumerate();
        let called = called.filter(|(index, _)| tier.groups.contains(&table.groups[*index]));
        let called = Vec::from_iter(
            called.map(|(index, entry)| (&*entry.instance.id, points[index].expect("a member of the ring"))),
        );
        let ring = &service.ring().ring;
        let owners =
            ring.members().iter().enumerate().map(|(index, member)| (&*member.id, ring.points_of(index)));
        assert_eq!(called, Vec::from_iter(owners));
        assert_eq!(called.len(), 2 + usize::from(fails_over));
    }
}

#[test]
fn earlier_versions_of_a_service_hold_no_rings_but_can_build_them() {
    let mut world = World::new();
    let orders: ServiceName = "orders".parse().expect("a valid name");
    let versions = ["a", "b", "c"].map(|id| {
        world.register(&orders, &instance(id), None).expect("register");
        let service = world.service(&orders).expect("service exists");
        (service.version(), Arc::downgrade(&service.ring().ring))
    });
    let (first, ring) = &versions[0];
    assert_eq!(ring.strong_count(), 0);
    let earlier = world.live_catalog.service_at(&orders, *first).expect("retained").expect("service exists");
    assert_eq!(earlier.ring().entries.len(), 1);
}

#[test]
fn an_instances_history_is_what_a_scan_of_the_change_log_finds() {
    let mut world = World::new();
    let orders: ServiceName = "orders".parse().expect("a valid name");
    // Enough for several blocks of the log.
    for weight in 1..600 {
        let id = if weight % 100 == 1 { "rare" } else { "busy" };
        world.register(&orders, &Instance { weight, ..instance(id) }, None).expect("register");
    }
    for path in ["rare", "busy", "new"].map(|id| orders.instance_path(id)) {
        let scanned = world.state.changes_since(Default::default()).expect("nothing is evicted");
        let mut expected =
            Vec::from_iter(scanned.filter(|change| *change.path == path).map(|change| change.position));
        expected.reverse();
        assert_eq!(
            Vec::from_iter(world.state.registry_history(&path).map(|change| change.position)),
            expected
        );
    }
}
