//! Tests the limits on gRPC requests and calls, and the large responses that bypass tonic's codec.

use quorate_core::access::acl::AclEntry;
use quorate_core::error::ErrorKind;
use quorate_core::id::WriteNumber;
use quorate_core::operations::command::{Create, MultiOperation, Operation};
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_core::tree::znode::CreateMode;
use quorate_proto::convert::{error_from_status, read_request, write_request};
use quorate_proto::v1::reply::Outcome;
use quorate_proto::v1::session_client::SessionClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_proto::v1::{self, read_result, server_message};
use tokio_stream::StreamExt;
use tonic::Streaming;
use tonic::codec::CompressionEncoding::{self, Gzip, Zstd};
use tonic::transport::{Channel, Endpoint};

use crate::support::{Member, Session, WAIT_TIMEOUT};

fn endpoint(member: &Member) -> Endpoint {
    let endpoint = Channel::from_shared(format!("http://127.0.0.1:{}", member.client_port()));
    endpoint.expect("an address").timeout(WAIT_TIMEOUT)
}

async fn connect(member: &Member) -> Channel {
    endpoint(member).connect().await.expect("the port is open")
}

/// Opens a session that sends `requests` in one frame, and returns their replies.
async fn replies(
    member: &Member,
    compression: Option<CompressionEncoding>,
    requests: Vec<v1::Request>,
) -> Vec<v1::Reply> {
    let count = requests.len();
    receive(open(endpoint(member), compression, requests).await, count).await
}

/// Opens a session on a new connection, and sends `requests` in one frame.
async fn open(
    endpoint: Endpoint,
    compression: Option<CompressionEncoding>,
    requests: Vec<v1::Request>,
) -> Streaming<v1::ServerFrame> {
    let mut client = SessionClient::new(endpoint.connect().await.expect("the port is open"));
    if let Some(compression) = compression {
        client = client.send_compressed(compression).accept_compressed(compression);
    }
    let connect = Some(v1::Connect { timeout_ms: 40_000, ..Default::default() });
    let frames = tokio_stream::once(v1::ClientFrame { connect, requests, ..Default::default() });
    client.open(frames).await.expect("the session opens").into_inner()
}

async fn receive(mut frames: Streaming<v1::ServerFrame>, count: usize) -> Vec<v1::Reply> {
    let mut replies = Vec::new();
    while replies.len() < count {
        let frame = frames.next().await.expect("the stream stays open").expect("a frame");
        replies.extend(frame.messages.into_iter().map(|message| match message.message {
            Some(server_message::Message::Reply(reply)) => reply,
            other => panic!("no reply: {other:?}"),
        }));
    }
    replies
}

fn write(number: u64, operation: Operation) -> v1::Request {
    write_request(WriteNumber(number), operation).expect("a valid request")
}

fn set(bytes: usize) -> Operation {
    Operation::SetData { path: "/".into(), data: Some(vec![7; bytes].into()), version: -1 }
}

#[tokio::test]
async fn a_call_is_rejected_by_its_size_and_by_its_number_of_elements() {
    let member = Member::start(&[]);
    let plain = ZnodesClient::new(connect(&member).await);
    for mut client in [plain.clone(), plain.clone().send_compressed(Zstd)] {
        let data = Some(vec![0; 6 << 20].into());
        let rejected = client.set(v1::SetRequest { path: "/".into(), data, ..Default::default() }).await;
        let error = error_from_status(&rejected.expect_err("too large"));
        assert!(error.kind == ErrorKind::TooLarge && error.detail.contains("request_bytes"), "{error}");
    }
    let acl = Some(v1::Acl { entries: vec![v1::AclEntry::default(); 300_000] });
    let rejected =
        plain.clone().create(v1::CreateRequest { path: "/a".into(), acl, ..Default::default() }).await;
    let error = error_from_status(&rejected.expect_err("too many elements"));
    assert!(error.kind == ErrorKind::TooLarge && error.detail.starts_with("repeated elements"), "{error}");
}

#[tokio::test]
async fn a_session_continues_after_requests_that_are_too_large_to_decode() {
    let member = Member::start(&[]);
    for compression in [None, Some(Zstd)] {
        let checks = vec![MultiOperation::Check { path: "/".into(), version: -1 }; 10_001];
        let operations = [set(1), set(6 << 20), Operation::Multi(checks), set(2)];
        let requests = (1..).zip(operations).map(|(number, operation)| write(number, operation)).collect();
        let outcomes =
            replies(&member, compression, requests).await.into_iter().map(|reply| match reply.outcome {
                Some(Outcome::Error(error)) => format!("{} {}", reply.write_number, &error.detail[..16]),
                _ => format!("{} ok", reply.write_number),
            });
        assert_eq!(
            outcomes.collect::<Vec<_>>(),
            ["1 ok", "2 the request has ", "3 the transaction ", "4 ok"]
        );
    }
}

#[tokio::test]
async fn shared_and_compressed_responses_decode_like_any_other() {
    let member = Member::start(&[]);
    let value: Vec<u8> = (0..100_000_u32).map(|at| (at % 251) as u8).collect();
    let data = Some(value.clone().into());
    let create = Create { path: "/n".into(), data, acl: AclEntry::open(), mode: CreateMode::Persistent };
    replies(&member, None, vec![write(1, Operation::Create(create))]).await;
    for compression in [None, Some(Gzip), Some(Zstd)] {
        let paths = ["/missing", "/n", "/n", "/missing"];
        let requests = (1..).zip(paths).map(|(xid, path)| {
            let get = ReadRequest::Get { path: path.into(), watch: None };
            read_request(xid, get, Consistency::Session).expect("a valid request")
        });
        let replies = replies(&member, compression, requests.collect()).await;
        let found = replies.into_iter().map(|reply| match reply.outcome {
            Some(Outcome::Read(v1::ReadResult { result: Some(read_result::Result::Data(node)) })) => {
                (reply.xid, reply.zxid > 0 && node.data.as_deref() == Some(&value[..]))
            }
            _ => (reply.xid, false),
        });
        assert_eq!(
            found.collect::<Vec<_>>(),
            [(1, false), (2, true), (3, true), (4, false)],
            "{compression:?}"
        );
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_fails_only_its_own_large_reads() {
    let member = Member::start(&[("--client-memory-mb", "64")]);
    let get = || {
        let get = ReadRequest::Get { path: "/".into(), watch: None };
        vec![read_request(1, get, Consistency::Session).expect("a valid request")]
    };
    let rejection = async |host: u8| {
        let endpoint = endpoint(&member).local_address(Some([127, 0, 0, host].into()));
        match receive(open(endpoint, None, get()).await, 1).await.remove(0).outcome {
            Some(Outcome::Error(error)) => Some(error.detail),
            _ => None,
        }
    };
    // Each round leaves another version of the value unsent. The client is rejected beyond 20 MiB.
    let mut stalled = Vec::new();
    let detail = loop {
        replies(&member, None, vec![write(1, set(900_000))]).await;
        if let Some(detail) = rejection(1).await {
            break detail;
        }
        stalled.push(open(endpoint(&member).initial_stream_window_size(1_000_u32), None, get()).await);
        assert!(stalled.len() < 100, "no read was rejected");
    };
    assert!(detail.contains("127.0.0.1"), "{detail}");
    assert_eq!(rejection(2).await, None);
}

#[tokio::test]
#[ignore = "slow; CI runs it"]
async fn abandoned_sessions_are_limited_on_every_protocol() {
    let member = Member::start(&[("--client-memory-mb", "64"), ("--session-timeout-max-ms", "600000")]);
    let resumable = member.connect().handshake(&Session { timeout_ms: 600_000, ..Session::default() });
    let channel = connect(&member).await;
    let abandon = |_| {
        let mut client = SessionClient::new(channel.clone());
        async move {
            let connect = Some(v1::Connect { timeout_ms: 600_000, ..Default::default() });
            let frames = tokio_stream::once(v1::ClientFrame { connect, ..Default::default() });
            let frames = client.open(frames).await.expect("the call starts").into_inner();
            match frames.collect::<Vec<_>>().await.remove(0).expect("a frame").greeting {
                Some(v1::server_frame::Greeting::Refused(error)) => error.detail,
                _ => String::new(),
            }
        }
    };
    // A client may have 12,288 sessions, which takes 48 rounds.
    let (limit, mut rounds) = ("127.0.0.1 have reached the limit of 12288", 0);
    while !futures_util::future::join_all((0..256).map(abandon)).await.iter().any(|why| why.contains(limit)) {
        rounds += 1;
        assert!(rounds < 60, "no session was rejected");
    }
    let lock = v1::AcquireRequest { path: "/lock".into(), ..Default::default() };
    let rejected = v1::locks_client::LocksClient::new(channel.clone()).acquire(lock).await;
    let error = error_from_status(&rejected.expect_err("a lease is a session"));
    assert!(error.kind == ErrorKind::Overloaded && error.detail.contains(limit), "{error}");
    assert!(member.connect().handshake(&Session::default()).is_none());
    let resumable = resumable.expect("the first session opened");
    assert_eq!(member.connect().handshake(&resumable).map(|resumed| resumed.id), Some(resumable.id));
}

#[tokio::test]
async fn open_calls_are_limited_and_released() {
    let member = Member::start(&[("--client-memory-mb", "64")]);
    let mut client = ZnodesClient::new(connect(&member).await);
    let kind = v1::WatchKind::Persistent.into();
    let request = v1::WatchRequest { path: "/".into(), kind, ..Default::default() };
    // A client may use just under 16 MiB for its calls, each of which counts as 16 KiB.
    let calls = (0..1_030).map(|_| {
        let (mut client, request) = (client.clone(), request.clone());
        async move { client.watch(request).await }
    });
    let calls = futures_util::future::join_all(calls).await;
    let rejected: Vec<_> =
        calls.iter().filter_map(|call| call.as_ref().err()).map(error_from_status).collect();
    assert!(rejected.len() == 7 && rejected[0].kind == ErrorKind::Overloaded, "{rejected:?}");
    drop(calls);
    let started = std::time::Instant::now();
    while client.watch(request.clone()).await.is_err() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "the cancelled calls were not released");
    }
}
