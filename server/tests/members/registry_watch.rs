//! Tests watching a service over gRPC: what a watcher receives when it resumes, and which instances are
//! hidden from it.

use quorate_core::access::acl::digest_id;
use quorate_core::error::ErrorKind;
use quorate_core::registry::{Instance, ServiceName};
use quorate_proto::convert::error_from_status;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::ring_client::RingClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_proto::v1::{self, WatchServiceResponse as Update};

use crate::grpc_services::connect;
use crate::support::{Member, WAIT_TIMEOUT};
use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

const SERVICE: &str = "orders";
const OWNER: &[u8] = b"owner:secret";

/// A member and a channel to it, with helpers that operate on the test service.
struct Fixture {
    _member: Member,
    channel: Channel,
}

impl Fixture {
    async fn start() -> Fixture {
        let member = Member::start(&[]);
        Fixture { channel: connect(&member).await, _member: member }
    }

    fn registry(&self) -> RegistryClient<Channel> {
        RegistryClient::new(self.channel.clone())
    }

    fn nodes(&self) -> ZnodesClient<Channel> {
        ZnodesClient::new(self.channel.clone())
    }

    async fn register(&self, id: &str, weight: u32) {
        self.register_release(id, weight, "").await;
    }

    async fn register_release(&self, id: &str, weight: u32, release: &str) {
        let ports = [("main".to_string(), 8000)].into();
        let (address, version) = ("10.0.0.1".into(), release.into());
        let instance = v1::Instance { id: id.into(), address, ports, version, ..Default::default() };
        let instance = Some(v1::Instance { weight: Some(weight), ..instance });
        let (service, credentials) = (SERVICE.into(), owner());
        let request = v1::RegisterRequest { service, instance, credentials, ..Default::default() };
        self.registry().register(request).await.expect("registered");
    }

    async fn deregister(&self, id: &str) {
        let (service, instance_id) = (SERVICE.into(), id.into());
        let credentials = owner();
        let request = v1::DeregisterRequest { service, instance_id, credentials, ..Default::default() };
        self.registry().deregister(request).await.expect("deregistered");
    }

    /// Sets an ACL that makes the instance visible only to its owner.
    async fn hide(&self, id: &str) {
        let user = digest_id(OWNER).expect("user:password");
        let entries = vec![v1::AclEntry { permissions: 31, scheme: "digest".into(), id: user }];
        let path = name().instance_path(id);
        let request = v1::SetAclRequest { path, acl: Some(v1::Acl { entries }), ..Default::default() };
        self.nodes().set_acl(request).await.expect("set");
    }

    /// Removes the service with everything in it.
    async fn delete_service(&self) {
        let delete = v1::DeleteRequest { path: name().path(), recursive: true, ..Default::default() };
        self.nodes().delete(delete).await.expect("deleted");
    }

    /// Watches the service without credentials.
    async fn follow(&self, since_version: Option<u64>) -> Streaming<Update> {
        self.follow_as(v1::WatchServiceRequest { since_version, ..Default::default() }).await
    }

    async fn follow_as(&self, request: v1::WatchServiceRequest) -> Streaming<Update> {
        let request = v1::WatchServiceRequest { service: SERVICE.into(), ..request };
        self.registry().watch_service(request).await.expect("the watch starts").into_inner()
    }

    /// Follows the routing table, as a caller whose last update was `known`.
    async fn follow_routing(
        &self,
        known: Option<&v1::WatchRoutingResponse>,
    ) -> Streaming<v1::WatchRoutingResponse> {
        let request = v1::WatchRoutingRequest {
            service: SERVICE.into(),
            known_version: known.map(|known| known.version),
            known_digest: known.map(|known| known.digest),
            ..Default::default()
        };
        let mut routing = v1::routing_client::RoutingClient::new(self.channel.clone());
        routing.watch(request).await.expect("the watch starts").into_inner()
    }

    async fn follow_ring(&self) -> Streaming<v1::GetRingResponse> {
        let request = v1::WatchRingRequest { service: SERVICE.into(), ..Default::default() };
        RingClient::new(self.channel.clone())
            .watch_ring(request)
            .await
            .expect("the watch starts")
            .into_inner()
    }
}

fn name() -> ServiceName {
    SERVICE.parse().expect("a valid name")
}

fn owner() -> Vec<v1::Credential> {
    vec![v1::Credential { scheme: "digest".into(), credential: OWNER.to_vec().into() }]
}

async fn next<M>(stream: &mut Streaming<M>) -> M {
    let update = timeout(WAIT_TIMEOUT, stream.message()).await.expect("an update in time");
    update.expect("no stream error").expect("the stream stays open")
}

/// Returns whether the update is a snapshot, the ids of added or changed instances, and the ids of removed
/// ones.
fn shown(update: &Update) -> (bool, Vec<&str>, Vec<&str>) {
    let put = update.put.iter().map(|instance| instance.id.as_str());
    (update.snapshot, put.collect(), update.removed.iter().map(String::as_str).collect())
}

#[tokio::test]
async fn resuming_a_watch_on_a_deleted_service_yields_an_empty_snapshot() {
    let fixture = Fixture::start().await;
    // Watch a service that does not exist yet.
    let mut early = fixture.follow(None).await;
    let first = next(&mut early).await;
    assert_eq!((shown(&first), first.version), ((true, vec![], vec![]), 0));
    fixture.register("a", 1).await;
    fixture.register("b", 1).await;
    let mut known = first;
    while known.put.iter().all(|instance| instance.id != "b") {
        known = next(&mut early).await;
    }
    drop(early);

    // Resuming at the current version yields an empty delta.
    let again = next(&mut fixture.follow(Some(known.version)).await).await;
    assert_eq!((shown(&again), again.version), ((false, vec![], vec![]), known.version));

    fixture.delete_service().await;
    let mut resumed = fixture.follow(Some(known.version)).await;
    assert_eq!(shown(&next(&mut resumed).await), (true, vec![], vec![]));
    let mut rings = RingClient::new(fixture.channel.clone());
    let (service, version) = (SERVICE.to_string(), known.version);
    let ring = v1::GetRingRequest { service: service.clone(), version, ..Default::default() };
    let locate = v1::LocateRequest { service, version, ..Default::default() };
    let rejected = [rings.get_ring(ring).await.map(drop), rings.locate(locate).await.map(drop)];
    for rejected in rejected.map(|response| response.expect_err("the version is no longer available")) {
        assert_eq!(
            (rejected.code(), error_from_status(&rejected).kind),
            (Code::OutOfRange, ErrorKind::WatchGap)
        );
    }
    // The resumed watch receives later registrations.
    fixture.register("c", 1).await;
    assert_eq!(shown(&next(&mut resumed).await), (false, vec!["c"], vec![]));
}

#[tokio::test]
async fn removals_are_sent_only_to_watchers_that_saw_the_instance() {
    let fixture = Fixture::start().await;
    fixture.register("open", 1).await;
    fixture.register("secret", 1).await;
    fixture.hide("secret").await;
    let mut stream = fixture.follow(None).await;
    let first = next(&mut stream).await;
    assert_eq!(shown(&first), (true, vec!["open"], vec![]));
    // The watcher gets no update when the hidden instance changes or is removed.
    fixture.register("secret", 2).await;
    fixture.deregister("secret").await;
    fixture.register("later", 1).await;
    assert_eq!(shown(&next(&mut stream).await), (false, vec!["later"], vec![]));
    // A watcher that resumes from a version containing the hidden instance does not learn of it either.
    let resumed = next(&mut fixture.follow(Some(first.version)).await).await;
    assert_eq!(shown(&resumed), (true, vec!["later", "open"], vec![]));

    // An instance that becomes hidden is reported as removed, and never mentioned again.
    fixture.hide("later").await;
    fixture.register("later", 2).await;
    assert_eq!(shown(&next(&mut stream).await), (false, vec![], vec!["later"]));
    fixture.deregister("later").await;
    fixture.deregister("open").await;
    assert_eq!(shown(&next(&mut stream).await), (false, vec![], vec!["open"]));
}

#[tokio::test]
async fn watchers_share_a_large_snapshot_only_if_they_see_the_same() {
    let fixture = Fixture::start().await;
    let ids = Vec::from_iter((0..400).map(|number| format!("{number:060}")));
    join_all(ids.iter().map(|id| fixture.register_release(id, 1, "old"))).await;
    fixture.register_release("canary", 1, "new").await;
    fixture.hide(&ids[0]).await;
    let mut open = Vec::new();
    let mut count = async |credentials, version: &str| {
        let filter = Some(v1::InstanceFilter { version: version.into(), ..Default::default() });
        let mut stream =
            fixture.follow_as(v1::WatchServiceRequest { credentials, filter, ..Default::default() }).await;
        let snapshot = next(&mut stream).await;
        open.push(stream);
        snapshot.put.len()
    };
    assert_eq!(count(owner(), "").await, 401);
    assert_eq!(count(Vec::new(), "").await, 400);
    assert_eq!(count(owner(), "new").await, 1);
    assert_eq!(count(owner(), "").await, 401);
    fixture.deregister("canary").await;
    assert_eq!(count(owner(), "").await, 400);
    assert_eq!(shown(&next(&mut open[3]).await), (false, vec![], vec!["canary"]));
}

#[tokio::test]
async fn filtered_out_instances_produce_no_updates() {
    let fixture = Fixture::start().await;
    fixture.register_release("old", 1, "v1").await;
    fixture.register_release("new", 1, "v2").await;
    let filter = Some(v1::InstanceFilter { version: "v2".into(), ..Default::default() });
    let request = v1::WatchServiceRequest { filter, ..Default::default() };
    let mut stream = fixture.follow_as(request).await;
    assert_eq!(shown(&next(&mut stream).await), (true, vec!["new"], vec![]));
    // Changing and removing a filtered-out instance produces no update.
    fixture.register_release("old", 2, "v1").await;
    fixture.deregister("old").await;
    fixture.register_release("new", 2, "v2").await;
    assert_eq!(shown(&next(&mut stream).await), (false, vec!["new"], vec![]));
    // An instance that stops matching the filter is reported as removed, exactly once.
    fixture.register_release("new", 2, "v1").await;
    assert_eq!(shown(&next(&mut stream).await), (false, vec![], vec!["new"]));
    fixture.register_release("new", 3, "v1").await;
    fixture.deregister("new").await;
    fixture.register_release("later", 1, "v2").await;
    assert_eq!(shown(&next(&mut stream).await), (false, vec!["later"], vec![]));
}

/// Checks that a response's zxid is at least as high as the version of every service in the response. A
/// service's version is the zxid of its last change. A client requires its next read to be at least as new as
/// the response's zxid. If that zxid were too low, the next read could return an older version of the
/// service.
#[tokio::test]
#[ignore = "slow; CI runs it"]
async fn the_zxid_of_a_response_covers_its_versions_during_concurrent_writes() {
    let fixture = &Fixture::start().await;
    // A member limits how often one instance may register, so each write has a new id and is undone.
    let write = |writer: u32| async move {
        for number in 0..200 {
            let id = format!("i-{writer}-{number}");
            fixture.register(&id, 1).await;
            fixture.deregister(&id).await;
        }
    };
    let read = |_| async move {
        let consistency = || Some(v1::Consistency { level: v1::consistency::Level::Session.into(), zxid: 0 });
        loop {
            let request = v1::DiscoverRequest {
                service: SERVICE.into(),
                consistency: consistency(),
                ..Default::default()
            };
            let found = fixture.registry().discover(request).await.expect("discovered").into_inner();
            assert!(found.zxid >= found.version, "{found:?}");
            let request = v1::ListServicesRequest { consistency: consistency(), ..Default::default() };
            let listed = fixture.registry().list_services(request).await.expect("listed").into_inner();
            assert!(listed.services.iter().all(|service| listed.zxid >= service.version), "{listed:?}");
        }
    };
    fixture.register("stays", 1).await;
    tokio::select! {
        _ = join_all((0..4).map(write)) => {}
        _ = join_all((0..8).map(read)) => {}
    }
}

#[tokio::test]
async fn a_ring_watch_fires_only_when_the_ring_changes() {
    let fixture = Fixture::start().await;
    fixture.register("a", 1).await;
    let mut stream = fixture.follow_ring().await;
    let members = |ring: &v1::GetRingResponse| -> Vec<(String, u32)> {
        ring.members.iter().map(|member| (member.instance_id.clone(), member.weight)).collect()
    };
    assert_eq!(members(&next(&mut stream).await), [("a".to_string(), 1)]);
    // A new service version with an unchanged ring produces no update.
    fixture.register_release("a", 1, "v2").await;
    fixture.register("a", 2).await;
    assert_eq!(members(&next(&mut stream).await), [("a".to_string(), 2)]);
    let drain = v1::SetModeRequest {
        service: SERVICE.into(),
        instance_id: "a".into(),
        mode: v1::Mode::Draining.into(),
        credentials: owner(),
        ..Default::default()
    };
    fixture.registry().set_mode(drain).await.expect("drains");
    let drained = next(&mut stream).await;
    assert_eq!((members(&drained), drained.draining), (vec![], vec!["a".to_string()]));
    // Delete and recreate the service.
    fixture.delete_service().await;
    let gone = next(&mut stream).await;
    assert_eq!((members(&gone), gone.draining), (vec![], vec![]));
    fixture.register("b", 1).await;
    assert_eq!(members(&next(&mut stream).await), [("b".to_string(), 1)]);
}

fn describe_routing(update: v1::WatchRoutingResponse) -> String {
    let put = String::from_iter(update.put.into_iter().map(|target| target.id));
    format!("+{put} -{} {}", update.removed.concat(), if update.plan.is_some() { "plan" } else { "" })
}

#[tokio::test]
async fn a_routing_table_resumes_only_from_the_table_that_the_caller_has() {
    let fixture = Fixture::start().await;
    fixture.register("a", 1).await;
    fixture.register("b", 1).await;
    let known = next(&mut fixture.follow_routing(None).await).await;
    let resume = async |known: &v1::WatchRoutingResponse| {
        let update = next(&mut fixture.follow_routing(Some(known)).await).await;
        assert_eq!(update.digest, next(&mut fixture.follow_routing(None).await).await.digest);
        (update.snapshot, describe_routing(update))
    };
    assert_eq!(resume(&known).await, (false, "+ - ".into()));
    fixture.register("c", 1).await;
    fixture.deregister("a").await;
    assert_eq!(resume(&known).await, (false, "+c -a ".into()));

    // A rebuilt cluster has another table under the same version.
    let other = v1::WatchRoutingResponse { digest: known.digest ^ 1, ..known.clone() };
    assert_eq!(resume(&other).await, (true, "+bc - plan".into()));

    // The member forgets old versions, but still recognises a table that is current.
    let later = next(&mut fixture.follow_routing(None).await).await;
    for _ in 0..10 {
        fixture.register("d", 1).await;
        fixture.deregister("d").await;
    }
    assert_eq!(resume(&known).await, (true, "+bc - plan".into()));
    assert_eq!(resume(&later).await, (false, "+ - ".into()));
}

#[tokio::test]
async fn a_routing_stream_ends_when_any_new_instance_is_hidden() {
    // The member checks each caller against samples, which it carries over from version to version.
    for replaced in ["a", "b", "c", "d"] {
        let fixture = Fixture::start().await;
        fixture.register("a", 1).await;
        fixture.register("b", 1).await;
        let mut updates = fixture.follow_routing(None).await;
        next(&mut updates).await;
        fixture.register("c", 1).await;
        next(&mut updates).await;
        if replaced != "d" {
            fixture.deregister(replaced).await;
            next(&mut updates).await;
        }
        let user = digest_id(OWNER).expect("user:password");
        let entries = vec![v1::AclEntry { permissions: 31, scheme: "digest".into(), id: user }];
        let create = v1::CreateRequest {
            path: name().instance_path(replaced),
            data: Some(Instance::new(replaced, "10.0.0.2", 80).encode()),
            acl: Some(v1::Acl { entries }),
            ..Default::default()
        };
        fixture.nodes().create(create).await.expect("created");
        let ended = timeout(WAIT_TIMEOUT, updates.message()).await.expect("an end in time");
        assert_eq!(ended.expect_err(replaced).code(), Code::PermissionDenied);
    }
}

#[tokio::test]
async fn a_routing_table_sends_only_changes_and_ends_with_a_denial() {
    let fixture = Fixture::start().await;
    fixture.register("a", 1).await;
    let mut routing = v1::routing_client::RoutingClient::new(fixture.channel.clone());
    let request = v1::WatchRoutingRequest { service: SERVICE.into(), ..Default::default() };
    let mut updates = routing.watch(request.clone()).await.expect("the watch starts").into_inner();
    let shown = describe_routing;
    assert_eq!(shown(next(&mut updates).await), "+a - plan");
    fixture.register("b", 1).await;
    assert_eq!(shown(next(&mut updates).await), "+b - ");
    fixture.deregister("a").await;
    assert_eq!(shown(next(&mut updates).await), "+ -a ");

    fixture.hide("b").await;
    fixture.register("c", 1).await;
    let ended = timeout(WAIT_TIMEOUT, updates.message()).await.expect("an end in time");
    assert!(ended.is_err(), "{ended:?}");
    assert_eq!(routing.watch(request).await.expect_err("b is hidden").code(), Code::PermissionDenied);
}
