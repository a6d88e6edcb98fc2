//! Tests the gRPC `Registry` service of real member processes: leases, retries, and the health reports that
//! clients send for service instances.

use quorate_core::access::acl::digest_id;
use quorate_core::error::ErrorKind;
use quorate_core::registry::ServiceName;
use quorate_proto::convert::error_from_status;
use quorate_proto::v1::locks_client::LocksClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_proto::v1::{self, Health, Mode};
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_health::pb::health_check_response::ServingStatus;

use crate::grpc_locks::{TTL_MIN_MS, TTL_MS, acquire, acquire_request, holder};
use crate::grpc_services::{connect, flush_proposals, health, node, request_id, until};
use crate::support::Member;

fn instance(id: &str) -> Option<v1::Instance> {
    let ports = [("main".to_string(), 8000)].into();
    Some(v1::Instance { id: id.into(), address: "10.0.0.1".into(), ports, ..Default::default() })
}

async fn register(
    registry: &RegistryClient<Channel>,
    ttl_ms: u32,
    request_id: Option<v1::RequestId>,
) -> v1::RegisterResponse {
    let (service, instance) = ("orders".into(), instance("a"));
    let request = v1::RegisterRequest { service, instance, ttl_ms, request_id, ..Default::default() };
    registry.clone().register(request).await.expect("registered").into_inner()
}

async fn report(
    registry: &RegistryClient<Channel>,
    health: Health,
    credentials: &[v1::Credential],
) -> Result<u32, Status> {
    let report = v1::InstanceReport {
        instance_id: "a".into(),
        health: Some(health.into()),
        reason: "said so".into(),
        load: None,
    };
    let (service, credentials) = ("orders".into(), credentials.to_vec());
    let request = v1::ReportRequest { service, reports: vec![report], credentials, ..Default::default() };
    Ok(registry.clone().report(request).await?.into_inner().unknown)
}

/// Returns the instances that are visible to a caller with these credentials.
async fn instances(registry: &RegistryClient<Channel>, credentials: &[v1::Credential]) -> Vec<v1::Instance> {
    let (service, credentials) = ("orders".into(), credentials.to_vec());
    let request = v1::DiscoverRequest { service, credentials, ..Default::default() };
    registry.clone().discover(request).await.expect("discovered").into_inner().instances
}

async fn is(registry: &RegistryClient<Channel>, health: Health, credentials: &[v1::Credential]) -> bool {
    instances(registry, credentials).await.iter().any(|instance| instance.health() == health)
}

#[tokio::test]
async fn a_registration_retried_on_another_member_gets_the_same_lease() {
    let [a, b] = Member::start_pair(&[]);
    let (at_a, at_b) = (RegistryClient::new(connect(&a).await), RegistryClient::new(connect(&b).await));
    let id = request_id();
    let first = register(&at_a, TTL_MS, id.clone()).await.lease.expect("leased");
    let again = register(&at_b, TTL_MS, id).await.lease.expect("leased");
    assert_eq!((first.session_id, &first.password), (again.session_id, &again.password));
    flush_proposals(&a).await;
    flush_proposals(&b).await;
    at_a.clone()
        .heartbeat(v1::HeartbeatRequest { lease: Some(first) })
        .await
        .expect("the lease is still valid");
    assert_eq!(instances(&at_b, &[]).await.len(), 1);
}

#[tokio::test]
async fn concurrent_registrations_can_share_a_lease() {
    let member = Member::start(&[]);
    let registry = RegistryClient::new(connect(&member).await);
    let lease = register(&registry, TTL_MS, None).await.lease;
    let calls = (0..20).map(|number| {
        let (service, instance) = ("orders".into(), instance(&format!("i{number}")));
        let request = v1::RegisterRequest { service, instance, lease: lease.clone(), ..Default::default() };
        let mut registry = registry.clone();
        async move { registry.register(request).await }
    });
    futures_util::future::try_join_all(calls).await.expect("each call succeeds");
    assert_eq!(instances(&registry, &[]).await.len(), 21);
}

#[tokio::test]
async fn a_report_made_without_a_quorum_is_written_after_recovery() {
    let [member, other] = Member::start_pair(&[]);
    let registry = RegistryClient::new(connect(&member).await);
    register(&registry, 0, None).await;
    other.signal("STOP");
    assert_eq!(report(&registry, Health::Critical, &[]).await.expect("the report is accepted"), 0);
    // Wait until the member is stale. At that point its first attempt to write the report has failed.
    let channel = connect(&member).await;
    until("the member is stale", || async { health(&channel, "").await == ServingStatus::NotServing }).await;
    other.signal("CONT");
    until("the report is visible", || async {
        let (service, consistency) = ("orders".into(), Some(v1::Consistency { level: 1, zxid: 0 }));
        let request = v1::DiscoverRequest { service, consistency, ..Default::default() };
        let found =
            registry.clone().discover(request).await.expect("any member serves this read").into_inner();
        let is_visible =
            |found: &v1::Instance| found.health() == Health::Critical && found.reason == "said so";
        found.instances.iter().any(is_visible)
    })
    .await;
}

#[tokio::test]
async fn a_lagging_member_accepts_a_report_for_a_new_instance() {
    let members = Member::start_pair(&[]);
    let registries = [connect(&members[0]).await, connect(&members[1]).await].map(RegistryClient::new);
    for round in 0..10 {
        let (here, there) = (&registries[round % 2], &registries[(round + 1) % 2]);
        register(here, 0, None).await;
        assert_eq!(
            report(there, Health::Warning, &[]).await.expect("the report is accepted"),
            0,
            "unknown in round {round}"
        );
        let (service, instance_id) = ("orders".into(), "a".into());
        let remove = v1::DeregisterRequest { service, instance_id, ..Default::default() };
        here.clone().deregister(remove).await.expect("removed");
    }
}

#[tokio::test]
async fn an_unauthorized_report_does_not_replace_a_pending_one() {
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    let registry = RegistryClient::new(channel.clone());
    register(&registry, 0, None).await;
    let credential = b"owner:secret";
    let entries = |id: String| {
        let owner = v1::AclEntry { permissions: 31, scheme: "digest".into(), id };
        let peers = v1::AclEntry { permissions: 1, scheme: "world".into(), id: "anyone".into() };
        vec![owner, peers]
    };
    let acl = v1::Acl { entries: entries(digest_id(credential).expect("user:password")) };
    let path = "orders".parse::<ServiceName>().expect("valid").instance_path("a");
    let request = v1::SetAclRequest { path, acl: Some(acl), ..Default::default() };
    ZnodesClient::new(channel).set_acl(request).await.expect("set");

    let owner = [v1::Credential { scheme: "digest".into(), credential: credential.to_vec().into() }];
    report(&registry, Health::Critical, &owner).await.expect("the owner has permission");
    let rejected = report(&registry, Health::Warning, &[]).await.expect_err("other clients lack permission");
    let kind = error_from_status(&rejected).kind;
    assert_eq!((rejected.code(), kind), (Code::PermissionDenied, ErrorKind::NoAuth));
    until("the owner's report is visible", || is(&registry, Health::Critical, &owner)).await;

    // Calls that write immediately, unlike health reports, are also rejected with `NoAuth`. The error must
    // not expose the index of the failed internal operation.
    let (service, instance_id) = ("orders".to_string(), "a".to_string());
    let set = v1::SetModeRequest {
        service: service.clone(),
        instance_id: instance_id.clone(),
        mode: Mode::Maintenance.into(),
        ..Default::default()
    };
    let rejected = registry.clone().set_mode(set.clone()).await.expect_err("other clients lack permission");
    let rejected = error_from_status(&rejected);
    assert_eq!((rejected.kind, rejected.operation), (ErrorKind::NoAuth, None));
    let set = v1::SetModeRequest { credentials: owner.to_vec(), ..set };
    registry.clone().set_mode(set).await.expect("the owner has permission");
    let remove = v1::DeregisterRequest { service, instance_id, ..Default::default() };
    let removed = registry.clone().deregister(remove.clone()).await.expect("removed").into_inner();
    assert_ne!(removed.zxid, 0);
    let again = registry.clone().deregister(remove).await.expect("deregistering is idempotent").into_inner();
    assert_eq!(again.zxid, 0);
}

#[tokio::test]
async fn keep_without_a_ttl_registers_nothing() {
    let member = Member::start(&[]);
    let registry = RegistryClient::new(connect(&member).await);
    let request =
        v1::RegisterRequest { service: "orders".into(), instance: instance("a"), ..Default::default() };
    let rejected = registry.clone().keep(request).await.expect_err("without ttl_ms");
    assert_eq!(error_from_status(&rejected).kind, ErrorKind::BadArguments);
    assert_eq!(instances(&registry, &[]).await, []);
}

#[tokio::test]
async fn locks_and_the_registry_work_under_a_read_only_root() {
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    let (nodes, locks) = (ZnodesClient::new(channel.clone()), LocksClient::new(channel.clone()));
    node(&nodes, "/app", 31).await;
    node(&nodes, "/quorate", 31).await;
    node(&nodes, "/", 1).await;
    register(&RegistryClient::new(channel), 0, None).await;
    let at = |path: &str| v1::AcquireRequest { path: path.into(), ..acquire_request(TTL_MS, None) };
    acquire(locks.clone(), at("/app/locks/ledger")).await.expect("granted");
    for path in ["/other", "/other/ledger"] {
        let rejected = acquire(locks.clone(), at(path)).await.expect_err("the root is read-only");
        assert_eq!(error_from_status(&rejected).kind, ErrorKind::NoAuth, "{path}");
    }
}

#[tokio::test]
async fn an_unread_keep_stream_keeps_its_lease() {
    let member = Member::start(&[]);
    let address = format!("http://127.0.0.1:{}", member.client_port());
    let endpoint = Channel::from_shared(address).expect("an address").initial_stream_window_size(1);
    let unread = endpoint.connect().await.expect("the port is open");
    let keep = v1::RegisterRequest {
        service: "orders".into(),
        instance: instance("a"),
        ttl_ms: TTL_MIN_MS,
        ..Default::default()
    };
    let stream = RegistryClient::new(unread).keep(keep).await.expect("registered");
    let registry = RegistryClient::new(connect(&member).await);
    // Let two TTLs pass, by waiting for two lock leases with the same TTL to expire one after the other.
    let locks = LocksClient::new(connect(&member).await);
    for _ in 0..2 {
        acquire(locks.clone(), acquire_request(TTL_MIN_MS, None)).await.expect("the lock is free");
        until("the lock's lease expires", || async { holder(&locks).await.is_none() }).await;
    }
    assert_eq!(instances(&registry, &[]).await.len(), 1);
    drop(stream);
}

#[tokio::test]
async fn a_versioned_update_of_a_missing_policy_fails() {
    let member = Member::start(&[]);
    let mut registry = RegistryClient::new(connect(&member).await);
    for policy in [None, Some(v1::Policy::default())] {
        let request =
            v1::SetPolicyRequest { service: "orders".into(), policy, version: Some(3), ..Default::default() };
        let rejected = registry.set_policy(request).await.expect_err("no policy exists");
        assert_eq!(error_from_status(&rejected).kind, ErrorKind::BadVersion);
    }
}

#[tokio::test]
async fn a_first_policy_does_not_overwrite_another() {
    let member = Member::start(&[]);
    let mut registry = RegistryClient::new(connect(&member).await);
    let mut create = async |policy, version| {
        let request = v1::SetPolicyRequest {
            service: "orders".into(),
            policy,
            version,
            is_first: true,
            ..Default::default()
        };
        registry.set_policy(request).await.map(drop).map_err(|status| error_from_status(&status).kind)
    };
    let policy = || Some(v1::Policy::default());
    assert_eq!(create(None, None).await, Err(ErrorKind::BadArguments));
    assert_eq!(create(policy(), Some(0)).await, Err(ErrorKind::BadArguments));
    assert_eq!(create(policy(), None).await, Ok(()));
    assert_eq!(create(policy(), None).await, Err(ErrorKind::BadVersion));
}
