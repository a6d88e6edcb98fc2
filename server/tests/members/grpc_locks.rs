//! Tests the gRPC `Locks` and `Elections` services of real member processes.

use prost::Message;
use quorate_core::access::acl::digest_id;
use quorate_core::error::{ErrorCause, ErrorKind};
use quorate_proto::convert::error_from_status;
use quorate_proto::v1;
use quorate_proto::v1::elections_client::ElectionsClient;
use quorate_proto::v1::locks_client::LocksClient;
use quorate_proto::v1::shards_client::ShardsClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::grpc_services::{connect, flush_proposals, node, request_id, until};
use crate::support::{Member, WAIT_TIMEOUT, create};

const LOCK: &str = "/locks/ledger";
/// A TTL long enough that no lease expires during a test.
pub const TTL_MS: u32 = 40_000;
/// The minimum TTL that a member grants.
pub const TTL_MIN_MS: u32 = 4_000;

/// Waits until `member`'s metrics show exactly `count` sessions attached to (served by) it. Each `Acquire`
/// call that is waiting for a lock counts as one session.
async fn until_attached(member: &Member, count: u32) {
    let sample = format!("\nquorate_sessions_attached {count}\n");
    until(&format!("{count} sessions are attached"), || async { member.page("/metrics").contains(&sample) })
        .await;
}

pub fn acquire_request(ttl_ms: u32, request_id: Option<v1::RequestId>) -> v1::AcquireRequest {
    v1::AcquireRequest { path: LOCK.into(), ttl_ms, request_id, ..Default::default() }
}

pub async fn acquire(
    mut locks: LocksClient<Channel>,
    request: v1::AcquireRequest,
) -> Result<Option<v1::Lease>, Status> {
    let acquired = timeout(WAIT_TIMEOUT, locks.acquire(request)).await.expect("a response in time");
    acquired.map(|response| response.into_inner().lease)
}

pub async fn holder(locks: &LocksClient<Channel>) -> Option<v1::Holder> {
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
    locks.clone().extend(v1::ExtendRequest { lease, wait_ms: None }).await.expect("the lock is held");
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
    // Far longer than any wait in this test.
    const LONG_TTL_MS: u32 = 600_000;
    let member = Member::start(&[("--session-timeout-max-ms", &LONG_TTL_MS.to_string())]);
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
    let held = acquire(locks.clone(), acquire_request(LONG_TTL_MS, None)).await.expect("granted");

    // A call without a request id cannot be retried, so it leaves the queue immediately.
    give_up(acquire_request(LONG_TTL_MS, None)).await;
    waiting(&locks, 0).await;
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
    let assert_no_leader = async |elections: &mut ElectionsClient<Channel>| {
        let request = v1::LeaderRequest { path: "/election".into(), ..Default::default() };
        let rejected = elections.leader(request).await.expect_err("the election has no leader");
        assert_eq!((rejected.code(), error_from_status(&rejected).kind), (Code::NotFound, ErrorKind::NoNode));
    };
    assert_no_leader(&mut elections).await;
    node(&ZnodesClient::new(channel), "/election", 31).await;
    assert_no_leader(&mut elections).await;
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

#[tokio::test]
async fn a_waiter_does_not_take_a_node_of_a_recreated_queue_for_its_own() {
    use v1::multi_operation::Operation::{Create, Delete};
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    let locks = LocksClient::new(channel.clone());
    let held = acquire(locks.clone(), acquire_request(TTL_MS, None)).await.expect("the lock is free");
    let waiter = tokio::spawn(acquire(locks.clone(), acquire_request(TTL_MS, None)));
    waiting(&locks, 1).await;
    let (held, queued) = (held.expect("a lease").path, format!("{LOCK}/lock-0000000001"));
    let deletes =
        [&held, &queued, LOCK].map(|path| Delete(v1::Delete { path: path.into(), ..Default::default() }));
    let creates = [LOCK, &queued].map(|path| Create(v1::Create { path: path.into(), ..Default::default() }));
    let operations =
        deletes.into_iter().chain(creates).map(|step| v1::MultiOperation { operation: Some(step) }).collect();
    let recreate = v1::MultiRequest { operations, ..Default::default() };
    ZnodesClient::new(channel).multi(recreate).await.expect("recreated");
    let error = waiter.await.expect("no panic").expect_err("the first node belongs to another client");
    assert_eq!(error_from_status(&error).kind, ErrorKind::SessionExpired);
}

#[tokio::test]
async fn a_waiting_candidate_joins_a_deleted_election_again() {
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    let campaign = async |channel: Channel| {
        let request = v1::CampaignRequest { path: LOCK.into(), ttl_ms: TTL_MS, ..Default::default() };
        let elected = timeout(WAIT_TIMEOUT, ElectionsClient::new(channel).campaign(request)).await;
        elected.expect("a response in time").expect("elected").into_inner().lease.expect("a lease")
    };
    campaign(channel.clone()).await;
    let candidate = tokio::spawn(campaign(channel.clone()));
    waiting(&LocksClient::new(channel.clone()), 1).await;
    let delete = v1::DeleteRequest { path: LOCK.into(), recursive: true, ..Default::default() };
    let deleted = ZnodesClient::new(channel).delete(delete).await.expect("deleted").into_inner().zxid;
    assert!(candidate.await.expect("no panic").token > deleted);
}

#[tokio::test]
async fn a_queued_lease_learns_of_its_grant_and_of_its_loss() {
    // A renewal that nothing wakes outlasts the test's timeout.
    const LONG_TTL_MS: u32 = 3_000_000;
    let member = Member::start(&[("--session-timeout-max-ms", &LONG_TTL_MS.to_string())]);
    let channel = connect(&member).await;
    let mut locks = LocksClient::new(channel.clone());
    let held = acquire(locks.clone(), acquire_request(TTL_MS, None)).await.expect("the lock is free");
    let request = v1::AcquireRequest { queue_only: true, ..acquire_request(LONG_TTL_MS, None) };
    let lease = acquire(locks.clone(), request).await.expect("a place in the queue");
    let renew = async |known_digest| {
        let request = v1::RenewRequest {
            lease: lease.clone(),
            known_digest,
            wait_ms: LONG_TTL_MS,
            ..Default::default()
        };
        let renewed = timeout(WAIT_TIMEOUT, ShardsClient::new(channel.clone()).renew(request)).await;
        renewed.expect("a change ends the wait").expect("renewed").into_inner()
    };
    let queued = renew(0).await;
    assert!(queued.locks.is_empty());
    let (granted, ()) = tokio::join!(renew(queued.digest), release(&locks, held));
    assert!(granted.locks.contains_key(LOCK));

    let (lost, _) = tokio::join!(renew(granted.digest), async {
        renew(0).await;
        let delete = v1::DeleteRequest { path: LOCK.into(), recursive: true, ..Default::default() };
        ZnodesClient::new(channel.clone()).delete(delete).await.expect("deleted")
    });
    assert!(lost.locks.is_empty() && !lost.registered);
    let bare = lease.clone().map(|lease| v1::Lease { path: String::new(), ..lease });
    locks
        .extend(v1::ExtendRequest { lease: bare, wait_ms: None })
        .await
        .expect_err("the lease holds nothing");
    let error = locks.extend(v1::ExtendRequest { lease, wait_ms: None }).await.expect_err("the lock is lost");
    assert_eq!(error_from_status(&error).kind, ErrorKind::SessionExpired);
}

#[tokio::test]
async fn an_ephemeral_node_is_created_once_and_ends_with_its_lease() {
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    let mut nodes = ZnodesClient::new(channel.clone());
    let mode = v1::CreateMode::EphemeralSequential.into();
    let request = v1::CreateRequest {
        path: "/n-".into(),
        mode,
        ttl_ms: TTL_MS.into(),
        request_id: request_id(),
        ..Default::default()
    };
    let created = nodes.create(request.clone()).await.expect("created").into_inner();
    assert_eq!(nodes.create(request).await.expect("a retry").into_inner(), created);
    release(&LocksClient::new(channel), created.lease).await;
    let gone = nodes.get(v1::GetRequest { path: created.path, ..Default::default() }).await;
    assert_eq!(gone.expect_err("the node is deleted").code(), Code::NotFound);
}

#[tokio::test]
async fn an_outdated_request_id_asks_for_a_new_one() {
    let member = Member::start(&[]);
    let old = request_id().map(|id| v1::RequestId { issued_at_ms: id.issued_at_ms - 3_600_000, ..id });
    let outcome = acquire(LocksClient::new(connect(&member).await), acquire_request(TTL_MS, old)).await;
    assert_eq!(error_from_status(&outcome.expect_err("too old")).kind, ErrorKind::SessionExpired);
}

async fn delete(member: &Member, path: &str) {
    let request = v1::DeleteRequest { path: path.into(), ..Default::default() };
    ZnodesClient::new(connect(member).await).delete(request).await.expect("deleted");
}

#[tokio::test]
async fn a_holder_that_an_operator_removed_gets_the_promised_errors_and_stays_out() {
    let member = Member::start(&[]);
    let mut locks = LocksClient::new(connect(&member).await);
    let call = acquire_request(TTL_MS, request_id());
    let lease = acquire(locks.clone(), call.clone()).await.expect("the lock is free").expect("a lease");
    assert_eq!(acquire(locks.clone(), call.clone()).await.expect("a retry").as_ref(), Some(&lease));
    delete(&member, &lease.path).await;

    let proclaim = v1::ProclaimRequest { lease: Some(lease.clone()), ..Default::default() };
    let proclaimed = ElectionsClient::new(connect(&member).await).proclaim(proclaim).await.map(drop);
    let lease = Some(v1::Lease { path: String::new(), ..lease });
    let extended = locks.extend(v1::ExtendRequest { lease, wait_ms: None }).await.map(drop);
    let retried = acquire(locks.clone(), call).await.map(drop);
    assert_eq!(
        [proclaimed, extended, retried]
            .map(|outcome| outcome.map_err(|status| error_from_status(&status).kind)),
        [ErrorKind::GuardFailed, ErrorKind::SessionExpired, ErrorKind::SessionExpired].map(Err)
    );
    assert_eq!(holder(&locks).await, None);
}

#[tokio::test]
async fn only_a_call_that_waits_for_a_lock_needs_a_watch() {
    let member = Member::start(&[]);
    let channel = connect(&member).await;
    for (path, data) in [
        ("/locks", ""),
        ("/zookeeper/quota/locks", ""),
        ("/zookeeper/quota/locks/quorate_limits", "watches=0"),
    ] {
        let request = v1::CreateRequest { path: path.into(), data: Some(data.into()), ..Default::default() };
        ZnodesClient::new(channel.clone()).create(request).await.expect(path);
    }
    let locks = LocksClient::new(channel.clone());
    let call = || acquire_request(TTL_MS, None);
    let held = acquire(locks.clone(), call()).await.expect("a free lock needs no watch");
    let tried = acquire(locks.clone(), v1::AcquireRequest { wait_ms: Some(0), ..call() }).await;
    assert_eq!(tried.expect_err("the lock is held").code(), Code::Aborted);
    let lease =
        acquire(locks.clone(), v1::AcquireRequest { queue_only: true, ..call() }).await.expect("queued");
    let waited = acquire(locks.clone(), call()).await.expect_err("nothing would wake this call");
    assert_eq!(ErrorCause::of(&error_from_status(&waited)), ErrorCause::WatchLimit);

    let mut shards = ShardsClient::new(channel);
    let renewal = v1::RenewRequest { lease, ..Default::default() };
    let renewed = shards.renew(renewal.clone()).await.expect("renewed").into_inner();
    assert!(renewed.valid_ms > 0 && renewed.locks.is_empty() && !renewed.warning.is_empty(), "{renewed:?}");
    release(&locks, held).await;
    assert!(shards.renew(renewal).await.expect("renewed").into_inner().locks.contains_key(LOCK));
}
