//! Tests the gRPC services of real member processes: retries on other members, locks, instance reports and
//! health checks.

use std::cell::Cell;
use std::future::Future;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::acl::digest_id;
use quorate_core::error::ErrorKind;
use quorate_core::registry::ServiceName;
use quorate_proto::convert::error_from_status;
use quorate_proto::v1::elections_client::ElectionsClient;
use quorate_proto::v1::locks_client::LocksClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_proto::v1::{self, Health, Mode};

use crate::support::{Member, WAIT_TIMEOUT, create};
use futures_util::FutureExt;
use prost::Message;
use tokio::time::{sleep, timeout};
use tonic::codec::CompressionEncoding;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

const LOCK: &str = "/locks/ledger";
/// A TTL long enough that no lease expires during a test.
const TTL_MS: u32 = 40_000;
/// The minimum TTL that a member grants.
const TTL_MIN_MS: u32 = 4_000;

pub async fn connect(member: &Member) -> Channel {
    let address = format!("http://127.0.0.1:{}", member.client_port());
    let endpoint = Channel::from_shared(address).expect("an address");
    endpoint.connect().await.expect("the port is open")
}

pub fn request_id() -> Option<v1::RequestId> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let nonce = now.as_nanos().to_be_bytes().to_vec();
    Some(v1::RequestId { issued_at_ms: now.as_millis() as i64, nonce: nonce.into() })
}

/// Polls until `holds` returns true. Panics after [`WAIT_TIMEOUT`].
pub async fn until<F: Future<Output = bool>>(what: &str, holds: impl Fn() -> F) {
    let polling = async {
        while !holds().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(
        timeout(WAIT_TIMEOUT, polling).await.is_ok(),
        "timed out after {WAIT_TIMEOUT:?} waiting until {what}"
    );
}

/// Waits until exactly `count` sessions are attached to `member`. A waiting acquire call counts as one
/// attached session.
async fn until_attached(member: &Member, count: u32) {
    let sample = format!("\nquorate_sessions_attached {count}\n");
    until(&format!("{count} sessions are attached"), || async { member.page("/metrics").contains(&sample) })
        .await;
}

/// Commits a write through `member`. Afterwards, all commands that the member proposed earlier, such as
/// closing a session, have been applied.
async fn flush_proposals(member: &Member) {
    let set = v1::SetRequest { path: "/".into(), ..Default::default() };
    ZnodesClient::new(connect(member).await).set(set).await.expect("the write is committed");
}

/// Returns the number of bytes that the kernel has received on `member`'s client port and the member has not read.
fn unread_bytes(member: &Member) -> u64 {
    let sockets = std::fs::read_to_string("/proc/net/tcp").expect("Linux lists its TCP sockets");
    let port = format!(":{:04X}", member.client_port());
    let unread = |line: &str| {
        // The columns are: slot, local address, remote address, state, `tx_queue:rx_queue`.
        let columns: Vec<&str> = line.split_whitespace().collect();
        let (_, received) = columns.get(4).filter(|_| columns[1].ends_with(&port))?.split_once(':')?;
        u64::from_str_radix(received, 16).ok()
    };
    sockets.lines().filter_map(unread).sum()
}

/// Waits until a paused member's unread bytes exceed `before` and have stopped growing, and returns their number.
async fn until_unread_bytes_settle(member: &Member, before: u64) -> u64 {
    let previous = Cell::new(before);
    until("the client's frames have arrived", || async {
        let current = unread_bytes(member);
        previous.replace(current) == current && current > before
    })
    .await;
    previous.get()
}

fn acquire_request(ttl_ms: u32, request_id: Option<v1::RequestId>) -> v1::AcquireRequest {
    v1::AcquireRequest { path: LOCK.into(), ttl_ms, request_id, ..Default::default() }
}

async fn acquire(
    mut locks: LocksClient<Channel>,
    request: v1::AcquireRequest,
) -> Result<Option<v1::Lease>, Status> {
    let acquired = timeout(WAIT_TIMEOUT, locks.acquire(request)).await.expect("a response in time");
    acquired.map(|response| response.into_inner().lease)
}

async fn holder(locks: &LocksClient<Channel>) -> Option<v1::Holder> {
    let request = v1::ObserveRequest { path: LOCK.into(), ..Default::default() };
    let mut observed = locks.clone().observe(request).await.expect("observed").into_inner();
    observed.message().await.expect("observed").expect("the present holder comes first").holder
}

async fn waiting(locks: &LocksClient<Channel>, count: u32) {
    let is_so = || async { holder(locks).await.is_some_and(|holder| holder.waiting == count) };
    until(&format!("the lock has {count} waiters"), is_so).await;
}

async fn release(locks: &LocksClient<Channel>, lease: Option<v1::Lease>) {
    let released = locks.clone().release(v1::ReleaseRequest { lease }).await.expect("released");
    assert_ne!(released.into_inner().zxid, 0);
}

async fn extend(locks: &LocksClient<Channel>, lease: Option<v1::Lease>) {
    locks.clone().extend(v1::ExtendRequest { lease }).await.expect("the lock is held");
}

#[tokio::test]
async fn a_retry_on_another_member_takes_over_a_waiting_acquire() {
    let [a, b] = Member::start_pair(&[]);
    let (at_a, at_b) = (LocksClient::new(connect(&a).await), LocksClient::new(connect(&b).await));
    let held = acquire(at_b.clone(), acquire_request(TTL_MS, None)).await.expect("the lock is free");
    let call = acquire_request(TTL_MS, request_id());
    let first = tokio::spawn(acquire(at_a.clone(), call.clone()));
    waiting(&at_b, 1).await;

    let retry = tokio::spawn(acquire(at_b.clone(), call));
    let error = first.await.expect("no panic").expect_err("the retry takes over the session");
    assert_eq!(error_from_status(&error).kind, ErrorKind::SessionMoved);
    flush_proposals(&a).await;
    waiting(&at_b, 1).await;
    release(&at_b, held).await;
    let lease = retry.await.expect("no panic").expect("granted");
    flush_proposals(&a).await;
    flush_proposals(&b).await;
    extend(&at_a, lease.clone()).await;
    assert_eq!(holder(&at_a).await.map(|holder| holder.token), lease.map(|lease| lease.token));
}

#[tokio::test]
async fn a_cancelled_acquire_stays_queued_for_a_retry_until_its_ttl() {
    let member = Member::start(&[]);
    let locks = LocksClient::new(connect(&member).await);
    let held = acquire(locks.clone(), acquire_request(TTL_MS, None)).await.expect("the lock is free");
    let give_up = async |call: v1::AcquireRequest| {
        let first = tokio::spawn(acquire(locks.clone(), call));
        waiting(&locks, 1).await;
        until_attached(&member, 1).await;
        first.abort();
        until_attached(&member, 0).await;
        flush_proposals(&member).await;
    };

    let call = acquire_request(TTL_MS, request_id());
    give_up(call.clone()).await;
    waiting(&locks, 1).await;
    let retry = tokio::spawn(acquire(locks.clone(), call));
    until_attached(&member, 1).await;
    release(&locks, held).await;
    let held = retry.await.expect("no panic").expect("granted");
    flush_proposals(&member).await;
    extend(&locks, held.clone()).await;

    // A cancelled call that is never retried blocks the queue only until its TTL expires.
    give_up(acquire_request(TTL_MIN_MS, request_id())).await;
    release(&locks, held).await;
    let held = acquire(locks.clone(), acquire_request(TTL_MS, None)).await.expect("granted");

    // A call without a request id cannot be retried, so it leaves the queue immediately.
    give_up(acquire_request(TTL_MS, None)).await;
    let gone = tokio::time::Instant::now();
    waiting(&locks, 0).await;
    assert!(gone.elapsed() < Duration::from_millis(TTL_MS.into()) / 2);
    release(&locks, held).await;
}

#[tokio::test]
async fn a_timed_out_acquire_leaves_the_queue() {
    let member = Member::start(&[]);
    let locks = LocksClient::new(connect(&member).await);
    let only_try =
        |request_id| v1::AcquireRequest { wait_ms: Some(0), ..acquire_request(TTL_MS, request_id) };
    let held = acquire(locks.clone(), only_try(None)).await.expect("the lock is free");
    for request_id in [None, request_id()] {
        let call = only_try(request_id.clone());
        let rejected = acquire(locks.clone(), call.clone()).await.expect_err("the lock is held");
        let kind = error_from_status(&rejected).kind;
        assert_eq!((rejected.code(), kind), (Code::Aborted, ErrorKind::NodeExists));
        // The Python and Java gRPC helpers reject status details whose code differs from the status code.
        assert_eq!(code_in_details(&rejected), Code::Aborted as i32);
        assert_eq!(holder(&locks).await.map(|holder| holder.waiting), Some(0));
        if request_id.is_some() {
            let over = acquire(locks.clone(), call).await.expect_err("the first attempt ended the session");
            assert_eq!(error_from_status(&over).kind, ErrorKind::SessionExpired);
        }
    }
    release(&locks, held).await;
}

/// Returns the `code` field of the `google.rpc.Status` in the status details.
fn code_in_details(status: &Status) -> i32 {
    #[derive(prost::Message)]
    struct Details {
        #[prost(int32, tag = "1")]
        code: i32,
    }
    Details::decode(status.details()).expect("a google.rpc.Status").code
}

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

async fn health(channel: &Channel, service: &str) -> ServingStatus {
    let request = HealthCheckRequest { service: service.into() };
    let mut client = HealthClient::new(channel.clone());
    let mut response = client.check(request.clone()).await;
    // A stale member sends GOAWAY, and the client's transport fails a call that it has queued but not sent.
    if response.as_ref().is_err_and(|status| std::error::Error::source(status).is_some()) {
        response = client.check(request).await;
    }
    response.expect("every member responds").into_inner().status()
}

#[tokio::test]
async fn a_member_without_a_quorum_reports_not_serving() {
    let [member, other] = Member::start_pair(&[]);
    let channel = connect(&member).await;
    let services = ["", "quorate.v1.Session", "quorate.v1.Locks", "quorate.v1.Registry"];
    let all_are = |status| {
        let channel = channel.clone();
        async move {
            for service in services {
                if health(&channel, service).await != status {
                    return false;
                }
            }
            true
        }
    };
    until("the member serves clients", || all_are(ServingStatus::Serving)).await;
    other.signal("STOP");
    until("all services report NOT_SERVING", || all_are(ServingStatus::NotServing)).await;
    other.signal("CONT");
    until("the member serves clients again", || all_are(ServingStatus::Serving)).await;
}

#[tokio::test]
async fn a_member_reports_not_serving_before_it_stops() {
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    until("the member serves clients", || async { health(&channel, "").await == ServingStatus::Serving })
        .await;
    let request = HealthCheckRequest { service: String::new() };
    let watched = HealthClient::new(channel).watch(request).await.expect("watched");
    let mut watched = watched.into_inner();
    let mut received = async || timeout(WAIT_TIMEOUT, watched.message()).await.expect("an update in time");
    assert_eq!(received().await.expect("an update").expect("now").status(), ServingStatus::Serving);
    member.signal("TERM");
    assert_eq!(
        received().await.expect("an update").expect("an update before the stream ends").status(),
        ServingStatus::NotServing
    );
}

/// Creates a node unless `path` is the root, and grants `permissions` on it to `world:anyone`.
async fn node(nodes: &ZnodesClient<Channel>, path: &str, permissions: u32) {
    let create = v1::CreateRequest { path: path.into(), ..Default::default() };
    if path != "/" {
        nodes.clone().create(create).await.expect("created");
    }
    let entries = vec![v1::AclEntry { permissions, scheme: "world".into(), id: "anyone".into() }];
    let set = v1::SetAclRequest { path: path.into(), acl: Some(v1::Acl { entries }), ..Default::default() };
    nodes.clone().set_acl(set).await.expect("set");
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
async fn unrelated_children_of_a_lock_are_not_contenders() {
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    let (nodes, locks) = (ZnodesClient::new(channel.clone()), LocksClient::new(channel));
    for path in ["/locks", LOCK, "/locks/ledger/eu", "/locks/ledger/us"] {
        node(&nodes, path, 31).await;
    }
    assert_eq!(holder(&locks).await, None);
    let held = acquire(locks.clone(), acquire_request(TTL_MS, None)).await.expect("the lock is free");
    let token = held.as_ref().map(|lease| lease.token);
    let found = holder(&locks).await.expect("held");
    assert_eq!((Some(found.token), found.waiting), (token, 0));
    let second = tokio::spawn(acquire(locks.clone(), acquire_request(TTL_MS, None)));
    waiting(&locks, 1).await;
    release(&locks, held).await;
    release(&locks, second.await.expect("no panic").expect("granted")).await;
}

#[tokio::test]
async fn an_election_without_candidates_has_no_leader() {
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    let mut elections = ElectionsClient::new(channel.clone());
    let refused_at = async |elections: &mut ElectionsClient<Channel>| {
        let request = v1::LeaderRequest { path: "/election".into(), ..Default::default() };
        let rejected = elections.leader(request).await.expect_err("the election has no leader");
        assert_eq!((rejected.code(), error_from_status(&rejected).kind), (Code::NotFound, ErrorKind::NoNode));
    };
    refused_at(&mut elections).await;
    node(&ZnodesClient::new(channel), "/election", 31).await;
    refused_at(&mut elections).await;
}

#[tokio::test]
async fn a_one_shot_watch_ends_after_its_event() {
    let member = Member::start(&[]);
    let nodes = ZnodesClient::new(connect(&member).await);
    node(&nodes, "/a", 31).await;
    let since = None;
    let kind = v1::WatchKind::Data.into();
    let request = v1::WatchRequest { path: "/a".into(), kind, since, ..Default::default() };
    let mut watch = nodes.clone().watch(request).await.expect("watched").into_inner();
    let mut events = 0;
    let started = watch.message().await.expect("an update").expect("a first message").news;
    assert!(matches!(started, Some(v1::watch_response::News::Started(_))), "{started:?}");
    let set = v1::SetRequest { path: "/a".into(), ..Default::default() };
    nodes.clone().set(set).await.expect("set");
    let ends = async {
        while let Some(received) = watch.message().await.expect("an update") {
            events += usize::from(matches!(received.news, Some(v1::watch_response::News::Event(_))));
        }
    };
    timeout(WAIT_TIMEOUT, ends).await.expect("the stream ends");
    assert_eq!(events, 1);
}

#[tokio::test]
async fn a_list_without_a_limit_is_complete_regardless_of_size() {
    let member = Member::start(&[]);
    let nodes = ZnodesClient::new(connect(&member).await);
    node(&nodes, "/large", 31).await;
    for number in 0..60 {
        let (path, data) = (format!("/large/{number}"), Some(vec![b'x'; 100_000].into()));
        let create = v1::CreateRequest { path, data, ..Default::default() };
        nodes.clone().create(create).await.expect("created");
    }
    let list = async |limit| {
        let request = v1::ListRequest { path: "/large".into(), with_data: true, limit, ..Default::default() };
        let mut pages = nodes.clone().list(request).await.expect("listed").into_inner();
        let (mut children, mut more) = (0, false);
        while let Some(page) = pages.message().await.expect("a page") {
            children += page.children.len();
            more = page.more;
        }
        (children, more)
    };
    // The data exceeds a client's maximum message size, so it must arrive in several pages.
    assert_eq!(list(0).await, (60, false));
    let (children, more) = list(50).await;
    assert!(children < 50 && more, "{children} {more}");
}

#[tokio::test]
async fn a_bootstrapping_member_reports_that_it_is_waiting() {
    let member = Member::start_first_of_two();
    let channel = connect(&member).await;
    until("the error names the missing member", || async {
        let get = v1::GetRequest { path: "/".into(), ..Default::default() };
        let rejection =
            ZnodesClient::new(channel.clone()).get(get).await.expect_err("the cluster is not bootstrapped");
        assert_eq!(rejection.code(), Code::Unavailable);
        assert_eq!(error_from_status(&rejection).kind, ErrorKind::Unavailable);
        rejection.message().contains("waiting for member 2")
    })
    .await;
    let health = HealthClient::new(channel).check(HealthCheckRequest::default()).await.expect("a response");
    assert_eq!(health.into_inner().status(), ServingStatus::NotServing);
    assert!(member.four_letter_word("srvr").contains("not currently serving"));
}

#[test]
fn a_bootstrapping_member_exits_cleanly_on_sigterm() {
    let member = Member::start_first_of_two();
    member.signal("TERM");
    assert_eq!(member.wait_for_exit(), Some(0));
}

#[tokio::test]
async fn a_channel_opened_during_bootstrap_is_served_afterwards() {
    let member = Member::start_first_of_two();
    let channel = connect(&member).await;
    let mut health = HealthClient::new(channel.clone());
    let watching = health.watch(HealthCheckRequest::default()).await.expect("health is served");
    let mut statuses = watching.into_inner();
    let status = statuses.message().await.expect("a status").expect("a status").status();
    assert_eq!(status, ServingStatus::NotServing);

    let _other = member.start_second_of_two();
    until("the member serves clients", || async {
        let root = v1::ExistsRequest { path: "/".into(), ..Default::default() };
        ZnodesClient::new(channel.clone()).exists(root).await.is_ok()
    })
    .await;
    let last = timeout(WAIT_TIMEOUT, statuses.message()).await.expect("the health watch ends in time");
    assert!(!matches!(last, Ok(Some(_))), "the watch opened during bootstrap is still open: {last:?}");
}

#[tokio::test]
async fn cancelling_many_calls_does_not_close_the_connection() {
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    let mut health = HealthClient::new(channel.clone());
    let mut statuses = health.watch(HealthCheckRequest::default()).await.expect("watched").into_inner();
    let first = statuses.message().await.expect("a status");
    assert!(first.is_some());
    let nodes = ZnodesClient::new(channel);
    // Pause the member so that the calls and their cancellations arrive together, as over a slow link.
    member.signal("STOP");
    let before = unread_bytes(&member);
    let calls = (0..300).map(|_| {
        let mut nodes = nodes.clone();
        let root = v1::ExistsRequest { path: "/".into(), ..Default::default() };
        tokio::spawn(async move { nodes.exists(root).await })
    });
    let calls: Vec<_> = calls.collect();
    let with_calls = until_unread_bytes_settle(&member, before).await;
    calls.iter().for_each(tokio::task::JoinHandle::abort);
    until_unread_bytes_settle(&member, with_calls).await;
    member.signal("CONT");
    let root = v1::ExistsRequest { path: "/".into(), ..Default::default() };
    nodes.clone().exists(root).await.expect("served");
    // Check that the connection is still open. If it had closed, the health watch would have ended before the
    // `exists` response arrived.
    let more = statuses.message().now_or_never();
    assert!(!matches!(more, Some(Ok(None) | Err(_))), "the health watch ended: {more:?}");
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
async fn locks_held_by_kazoo_or_curator_are_respected() {
    let member = Member::start(&[]);
    let locks = LocksClient::new(connect(&member).await);
    let nodes = ZnodesClient::new(connect(&member).await);
    node(&nodes, "/locks", 31).await;
    node(&nodes, LOCK, 31).await;
    // The names that kazoo and Curator give their lock nodes.
    for name in ["3ce1__lock__", "_c_5f2b-lock-"] {
        let (mut wire, _) = member.session();
        wire.send_request(1, 1, &create(&format!("{LOCK}/{name}"), b"", 3));
        assert_eq!(wire.receive().expect("a response").error, 0);
        let held = holder(&locks).await.expect("the lock has a holder");
        assert!(held.path.contains(name), "{}", held.path);
        let waiting = v1::AcquireRequest { wait_ms: Some(100), ..acquire_request(TTL_MS, None) };
        let rejected = acquire(locks.clone(), waiting).await.expect_err("the lock is held");
        assert_eq!(error_from_status(&rejected).kind, ErrorKind::NodeExists);
        wire.send_request(2, -11, &[]);
        until("the lock is free", || async { holder(&locks).await.is_none() }).await;
    }
}

#[tokio::test]
async fn a_leader_can_proclaim_under_a_private_acl() {
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    let credential = v1::Credential { scheme: "digest".into(), credential: "ann:secret".into() };
    let id = digest_id(b"ann:secret").expect("user:password");
    let ann = v1::AclEntry { permissions: 31, scheme: "digest".into(), id };
    let create = v1::CreateRequest {
        path: "/led".into(),
        acl: Some(v1::Acl { entries: vec![ann] }),
        ..Default::default()
    };
    ZnodesClient::new(channel.clone()).create(create).await.expect("created");
    let mut elections = ElectionsClient::new(channel);
    let campaign = v1::CampaignRequest {
        path: "/led".into(),
        ttl_ms: TTL_MS,
        credentials: vec![credential.clone()],
        ..Default::default()
    };
    let lease = elections.campaign(campaign).await.expect("elected").into_inner().lease;
    let proclaim = v1::ProclaimRequest { lease, value: Some("here".into()), credentials: vec![credential] };
    elections.proclaim(proclaim).await.expect("the leader may proclaim");
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_are_compressed_if_requests_are() {
    let member = Member::start(&[]);
    let plain = ZnodesClient::new(connect(&member).await).accept_compressed(CompressionEncoding::Gzip);
    let plain = plain.accept_compressed(CompressionEncoding::Zstd);
    let with_zstd = plain.clone().send_compressed(CompressionEncoding::Zstd);
    let compressing = plain.clone().send_compressed(CompressionEncoding::Gzip);
    let text = "a configuration repeats itself\n".repeat(1000);
    let create =
        v1::CreateRequest { path: "/text".into(), data: Some(text.clone().into()), ..Default::default() };
    compressing.clone().create(create).await.expect("created");
    for (mut client, encoding) in
        [(plain, None), (compressing.clone(), Some("gzip")), (with_zstd, Some("zstd"))]
    {
        let get = v1::GetRequest { path: "/text".into(), ..Default::default() };
        let response = client.get(get).await.expect("read");
        let received =
            response.metadata().get("grpc-encoding").map(|name| name.to_str().expect("text").to_owned());
        assert_eq!(received.as_deref(), encoding);
        assert_eq!(response.into_inner().data.as_deref(), Some(text.as_bytes()));
    }
    // This request is small on the wire, but exceeds the member's limit once decompressed.
    let data = Some(vec![0; 100 << 20].into());
    let create = v1::CreateRequest { path: "/large".into(), data, ..Default::default() };
    compressing.clone().create(create).await.expect_err("the request is too large");
    compressing
        .clone()
        .get(v1::GetRequest { path: "/text".into(), ..Default::default() })
        .await
        .expect("the member still serves");
}
