//! Tests that revoking a role, user, password, token or certificate ends every kind of open stream.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures_util::FutureExt;
use prost::Message;
use prost_types::FileDescriptorSet;
use quorate_proto::v1;
use quorate_testing::zookeeper::code::{AUTH, GET_DATA, SET_DATA};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::permission_table::{Row, instance, message, of_web, rows};
use crate::permissions::Encoded;
use crate::shared_cluster::{SharedCluster, in_subtree};
use crate::support::{WAIT_TIMEOUT, Wire, read, set};
use crate::zookeeper_permissions::{call, text};

const SESSION: &str = "quorate.v1.Session/Open";
/// The gRPC method that acquires a lock. It is unary, but is tested along with the streams because a call
/// stays open while another client holds the lock.
const ACQUIRE: &str = "quorate.v1.Locks/Acquire";
/// The streaming gRPC methods that finish on their own. The test skips them, because it needs streams that
/// stay open until access is revoked.
const FINITE: [&str; 2] = ["quorate.v1.Cluster/Snapshot", "quorate.v1.Znodes/List"];
/// The name suffixes of the streaming methods in third-party APIs, such as xDS and Linkerd's. They are listed
/// here because Quorate's protobuf descriptors do not include them.
const FOREIGN: [&str; 6] = [
    "/StreamAggregatedResources",
    "/DeltaAggregatedResources",
    "Destination/Get",
    "Destination/GetProfile",
    "OutboundPolicies/Watch",
    "/StreamIsActive",
];
const NO_AUTH: i32 = -102;

/// A shell script that creates the test's client certificates, users and tokens, and grants their roles. The
/// certificate named `plain` has no role, and is used for connections that authenticate as a user or with a
/// token. The certificate named `revoked` has roles of its own, and the test later revokes it.
const ACCOUNTS: &str = r#"
    for name in plain revoked; do quorate tls create-cert --dir clients client $name; done >&2
    for name in removed changed; do echo password | quorate user add $name; done >&2
    for name in kept demoted revoked; do quorate token create $name; done
    for who in user:removed user:changed token:kept token:demoted token:revoked x509:CN=revoked; do
        quorate role grant shop $who; quorate role grant operator $who
    done >&2"#;
const REVOCATIONS: &str = "quorate tls revoke --dir clients clients/revoked.pem
    quorate role revoke shop token:demoted; quorate role revoke operator token:demoted
    echo another-password | quorate user passwd changed; quorate token revoke revoked; quorate user remove removed";

/// One caller's open streams.
struct Streams {
    /// Each gRPC call, and a task that reads its responses until it fails.
    calls: Vec<(String, JoinHandle<Status>)>,
    zookeeper: Wire,
}

#[tokio::test]
async fn revocation_ends_every_kind_of_stream() {
    let cluster = SharedCluster::start(&[]);
    let shop = "quorate service register shop/web a --address 10.0.0.1 --port 80 --persistent
        quorate create -p /retail/lock/lock- --sequential";
    cluster.run_as("shop", shop).await;
    let tokens = cluster.run_as("ann", ACCOUNTS).await;
    let [kept, demoted, revoked] = tokens.lines().collect::<Vec<_>>()[..] else {
        panic!("not three tokens: {tokens}")
    };
    let mut kept = open(&cluster, "kept", "plain", Some(("token", kept))).await;
    let mut demoted = open(&cluster, "demoted", "plain", Some(("token", demoted))).await;
    let ending = [
        (open(&cluster, "token", "plain", Some(("token", revoked))).await, true),
        (open(&cluster, "removed", "plain", Some(("user", "removed:password"))).await, true),
        (open(&cluster, "changed", "plain", Some(("user", "changed:password"))).await, true),
        (open(&cluster, "certificate", "revoked", None).await, false),
    ];
    cluster.run_as("ann", REVOCATIONS).await;
    // The user's roles are gone too, and this write reaches its watches before the next check of its streams.
    assert_eq!(call(&mut kept.zookeeper, SET_DATA, &set("/retail", b"")).error, 0);

    for (Streams { calls, mut zookeeper }, has_status) in ending {
        for (name, ended) in calls {
            let status = end_of(&name, ended).await;
            assert!(!has_status || status.code() == Code::Unauthenticated, "{name}: {status:?}");
        }
        zookeeper.expect_end();
    }
    // A session outlives a role, because each of its requests and events is authorized separately.
    for (name, ended) in demoted.calls.into_iter().filter(|(name, _)| name != SESSION) {
        let status = end_of(&name, ended).await;
        assert!(matches!(status.code(), Code::Unavailable | Code::PermissionDenied), "{name}: {status:?}");
    }
    assert_eq!(call(&mut demoted.zookeeper, GET_DATA, &read("/retail", false)).error, NO_AUTH);

    assert_eq!(call(&mut kept.zookeeper, GET_DATA, &read("/retail", false)).error, 0);
    for (name, ended) in kept.calls {
        assert_eq!(
            ended.now_or_never().map(|status| format!("{status:?}")),
            None,
            "{name} of another caller has ended"
        );
    }
}

async fn end_of(name: &str, ended: JoinHandle<Status>) -> Status {
    timeout(WAIT_TIMEOUT, ended).await.unwrap_or_else(|_| panic!("{name} stays open")).expect("no panic")
}

/// Opens one stream of every kind, presenting the certificate of `client`. `credential` is an optional scheme
/// and secret (a token or a password) to authenticate with. `name` is the id of the service instance that one
/// of the streams registers.
async fn open(
    cluster: &SharedCluster,
    name: &str,
    client: &str,
    credential: Option<(&str, &str)>,
) -> Streams {
    let header = match credential {
        Some(("token", token)) => format!("Bearer {token}"),
        Some((_, password)) => format!("Password {}", BASE64_STANDARD.encode(password)),
        None => "None".into(),
    };
    let (channel, mut calls) = (cluster.channel(client).await, Vec::new());
    for row in long_lived(name) {
        calls.push((row.call.clone(), open_call(channel.clone(), row, &header).await));
    }
    let mut zookeeper = cluster.zookeeper(client);
    if let Some((scheme, credential)) = credential {
        assert_eq!(
            call(&mut zookeeper, AUTH, &[&[0; 4], &text(scheme)[..], &text(credential)].concat()).error,
            0
        );
    }
    Streams { calls, zookeeper }
}

/// Returns a sample request for every gRPC method whose calls stay open. The `Registry/Keep` request
/// registers a service instance, which gets `caller` as its id so that different callers do not conflict.
fn long_lived(caller: &str) -> Vec<Row> {
    let files = FileDescriptorSet::decode(quorate_proto::FILE_DESCRIPTOR_SET).expect("descriptors").file;
    let mut streams = vec![ACQUIRE.to_owned()];
    for service in files.iter().flat_map(|file| &file.service) {
        let streaming = service.method.iter().filter(|method| method.server_streaming());
        streams.extend(streaming.map(|method| format!("quorate.v1.{}/{}", service.name(), method.name())));
    }
    let mut rows = rows(&v1::Lease::default());
    rows.retain(|row| streams.contains(&row.call) || FOREIGN.iter().any(|ending| row.call.ends_with(ending)));
    rows.retain(|row| !FINITE.contains(&row.call.as_str()));
    for row in &mut rows {
        let request = match row.call.as_str() {
            SESSION => {
                message!(ClientFrame, connect: message!(Connect, timeout_ms: 40_000_u32)).encode_to_vec()
            }
            ACQUIRE => {
                message!(AcquireRequest, path: "/retail/lock", ttl_ms: 40_000_u32, wait_ms: 600_000_u32)
                    .encode_to_vec()
            }
            "quorate.v1.Registry/Keep" => {
                of_web!(RegisterRequest, instance: instance(caller), ttl_ms: 40_000_u32).encode_to_vec()
            }
            "quorate.v1.Cluster/Log" => message!(LogRequest, from_index: 1_u64).encode_to_vec(),
            _ => in_subtree(&row.request),
        };
        row.request = request.into();
    }
    rows
}

/// Starts a call, and returns a task that ends with the call's error.
async fn open_call(channel: Channel, row: Row, header: &str) -> JoinHandle<Status> {
    let is_bidirectional = row.call == SESSION || row.call.starts_with("envoy.");
    let more = tokio_stream::pending::<Bytes>().take(is_bidirectional.into());
    let mut request = Request::new(tokio_stream::once(row.request).chain(more));
    request.metadata_mut().insert("authorization", header.parse().expect("a header"));
    let path = format!("/{}", row.call).parse().expect("a path");
    let mut opened = async move {
        let mut grpc = Grpc::new(channel);
        grpc.ready().await.expect("a live connection");
        grpc.streaming(request, path, Encoded).await
    }
    .boxed();
    if row.call != ACQUIRE {
        let response = opened.await.unwrap_or_else(|status| panic!("{}: {status:?}", row.call));
        opened = async { Ok(response) }.boxed();
    }
    tokio::spawn(async move {
        let read = async {
            let mut responses = opened.await?.into_inner();
            while responses.message().await?.is_some() {}
            Ok(Status::ok("the stream has ended without an error"))
        };
        read.await.unwrap_or_else(|status: Status| status)
    })
}
