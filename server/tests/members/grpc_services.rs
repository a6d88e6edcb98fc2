//! Tests features common to all gRPC services, against real member processes: health checks, behaviour during
//! bootstrap, cancellation and compression. Also tests the `Znodes` service's streams.

use std::cell::Cell;
use std::future::Future;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::FutureExt;
use quorate_core::error::ErrorKind;
use quorate_proto::convert::error_from_status;
use quorate_proto::v1;
use quorate_proto::v1::znodes_client::ZnodesClient;
use tokio::time::{sleep, timeout};
use tonic::Code;
use tonic::codec::CompressionEncoding;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::support::{Member, WAIT_TIMEOUT};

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

/// Commits a write through `member`. Afterwards, all commands that the member proposed earlier, such as
/// closing a session, have been applied.
pub async fn flush_proposals(member: &Member) {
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

/// Waits until new requests have reached a paused member's sockets, and returns the number of bytes waiting
/// there unread. The wait ends once that number exceeds `before` and has stopped growing.
async fn until_unread_bytes_settle(member: &Member, before: u64) -> u64 {
    let previous = Cell::new(before);
    until("the client's frames have arrived", || async {
        let current = unread_bytes(member);
        previous.replace(current) == current && current > before
    })
    .await;
    previous.get()
}

pub async fn health(channel: &Channel, service: &str) -> ServingStatus {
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

/// Creates a node at `path`, and sets its ACL to grant `permissions` to `world:anyone`. For the root, which
/// always exists, only sets the ACL.
pub async fn node(nodes: &ZnodesClient<Channel>, path: &str, permissions: u32) {
    let create = v1::CreateRequest { path: path.into(), ..Default::default() };
    if path != "/" {
        nodes.clone().create(create).await.expect("created");
    }
    let entries = vec![v1::AclEntry { permissions, scheme: "world".into(), id: "anyone".into() }];
    let set = v1::SetAclRequest { path: path.into(), acl: Some(v1::Acl { entries }), ..Default::default() };
    nodes.clone().set_acl(set).await.expect("set");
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
    let mut health = HealthClient::new(channel);
    let whole = health.check(HealthCheckRequest::default()).await.expect("a response");
    assert_eq!(whole.into_inner().status(), ServingStatus::NotServing);
    // NOT_FOUND would be final for a library.
    let later = health.check(HealthCheckRequest { service: "quorate.v1.Znodes".into() }).await;
    assert_eq!(later.expect_err("the service has not started").code(), Code::Unavailable);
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
