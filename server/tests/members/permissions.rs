//! Tests authorization of every call in [`crate::permission_table`]: without a certificate, with a certificate
//! from an untrusted CA, without the required role, and with that role.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use prost_types::FileDescriptorSet;
use quorate_ca::{CertificateAuthority, Owner};
use quorate_proto::v1;
use quorate_proto::v1::links_client::LinksClient;
use quorate_proto::v1::locks_client::LocksClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::ring_client::RingClient;
use quorate_proto::v1::session_client::SessionClient;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::permission_table::{
    Needs, Row, SECRET, instance, message, of_web, rows, session_with, shows_secret,
};
use crate::roles::{Member, ROLES, create, start, with};
use crate::support::WAIT_TIMEOUT;

/// The name of the test client that may access the restricted paths used by the sample requests. It has none
/// of the built-in roles (`reader`, `operator` and `admin`).
const HOLDER: &str = "shop";

#[test]
fn every_call_of_the_api_has_a_row() {
    let rows = rows(&v1::Lease::default());
    let files = FileDescriptorSet::decode(quorate_proto::FILE_DESCRIPTOR_SET).expect("descriptors").file;
    let mut calls = Vec::new();
    for service in files.iter().filter(|file| file.package() == "quorate.v1").flat_map(|file| &file.service) {
        calls.extend(
            service.method.iter().map(|method| format!("quorate.v1.{}/{}", service.name(), method.name())),
        );
    }
    for call in &calls {
        assert!(
            rows.iter().any(|row| row.call == *call),
            "{call} has no row in the permission table; add one"
        );
    }
    assert_eq!(rows.iter().filter(|row| row.call.starts_with("quorate.")).count(), calls.len());
}

#[tokio::test]
async fn every_call_requires_a_trusted_certificate() {
    let member = start().await;
    member.grant().await;
    let (foreign, _) = CertificateAuthority::create("foreign", 1).expect("a CA");
    let foreigner = foreign.issue(&Owner::Client("admin".into()), 1).expect("issued");
    for (own, who) in [(None, "without a certificate"), (Some(&foreigner), "foreign")] {
        let channel = member.channel(own).await;
        for row in rows(&v1::Lease::default()) {
            let rejected = call(&channel, &row).await.expect_err(who);
            let is_transport = matches!(rejected.code(), Code::Unavailable | Code::Unknown | Code::Cancelled);
            assert!(is_transport, "{who}: {} returned {rejected:?}", row.call);
        }
    }
}

/// Guards against missing permission checks on admin commands, as in CVE-2025-58457.
#[tokio::test]
async fn every_admin_call_requires_its_role() {
    let member = start().await;
    member.grant().await;
    for (rank, role) in ROLES.iter().enumerate() {
        let channel = member.channel_of(role).await;
        for row in rows(&v1::Lease::default()) {
            let Needs::Role(needed) = row.needs else { continue };
            let lacks_role = call(&channel, &row).await.is_err_and(|status| {
                status.code() == Code::PermissionDenied && status.message().contains("needs the role")
            });
            assert_eq!(lacks_role, !ROLES[..=rank].contains(&needed), "{role}: {}", row.call);
        }
    }
}

/// Checks that no call lets a client use a restricted path or another client's lease. This applies even to
/// the `admin` role, except that an admin may list services, and read and change the path's ACL. Guards against
/// authorization flaws like CVE-2021-28235 and CVE-2026-33413.
#[tokio::test]
async fn every_call_checks_permissions() {
    let (member, holder) = start_shop().await;
    let lease = acquire(&holder).await;
    let guessed = v1::Lease { password: vec![0; 16].into(), ..lease.clone() };
    let mut passed = Vec::new();
    for who in ["nobody", "admin"] {
        let channel = member.channel_of(who).await;
        for row in rows(&guessed).iter().filter(|row| !matches!(row.needs, Needs::Role(_))) {
            let response = call(&channel, row).await;
            let is_permitted =
                who == "admin" && (row.call.ends_with("Acl") || row.call.ends_with("/ListServices"));
            let is_right = if is_permitted { response.is_ok() } else { is_denied(row.needs, &response) };
            if !is_right {
                passed.push(format!("{who}: {}: {response:?}", row.call));
            }
        }
    }
    assert!(passed.is_empty(), "{passed:#?}");
    LocksClient::new(holder)
        .extend(message!(ExtendRequest, lease: lease))
        .await
        .expect("the lease is still valid");
}

#[tokio::test]
async fn every_rpc_serves_the_holder_of_the_role() {
    let (_member, holder) = start_shop().await;
    let mut failed = Vec::new();
    for index in 0..rows(&v1::Lease::default()).len() {
        // Acquire a new lease for each call, because some calls end the lease.
        let lease = acquire(&holder).await;
        let row = &rows(&lease)[index];
        let response = call(&holder, row).await;
        let is_right = match (row.needs, &response) {
            (Needs::Role(_), response) => response.is_err(),
            (Needs::PathRoleToSee, Ok(response)) => shows_secret(response),
            (Needs::Lease, Ok(response)) => !response.is_empty(),
            (_, response) => response.is_ok(),
        };
        if !is_right {
            failed.push(format!("{}: {response:?}", row.call));
        }
        LocksClient::new(holder.clone())
            .release(message!(ReleaseRequest, lease: lease))
            .await
            .expect("released");
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[tokio::test]
async fn a_session_lists_all_sessions_only_for_an_operator() {
    let member = start().await;
    member.grant().await;
    let ann = format!(
        "x509:CN=operator\ndigest:{}",
        quorate_core::access::acl::digest_id(b"ann:secret").expect("an id")
    );
    let set = message!(SetRequest, path: "/quorate/roles/operator", data: Bytes::from(ann));
    member.root().await.set(set).await.expect("set");
    for (who, authorization, may) in
        [("reader", "", false), ("operator", "", true), ("nobody", "Basic YW5uOnNlY3JldA==", true)]
    {
        let frame = session_with(v1::request::Operation::ReadSessions(v1::ReadSessions {}));
        let request = with(tokio_stream::once(frame), "authorization", authorization);
        let opened = SessionClient::new(member.channel_of(who).await).open(request).await;
        let frames: Vec<_> = opened.expect("a session").into_inner().collect().await;
        let received = format!("{frames:?}");
        assert_eq!(
            (received.contains("SessionInfo"), received.contains("needs the role")),
            (may, !may),
            "{who}: {received}"
        );
    }
}

#[tokio::test]
async fn earlier_rings_of_a_restricted_service_stay_restricted() {
    let (member, holder) = start_shop().await;
    let ring = RingClient::new(holder.clone()).get_ring(of_web!(GetRingRequest)).await;
    let version = ring.expect("a ring").into_inner().version;
    for id in [SECRET, "known"] {
        let gone = of_web!(DeregisterRequest, instance_id: id);
        RegistryClient::new(holder.clone()).deregister(gone).await.expect("removed");
    }
    for (who, expected) in [(HOLDER, None), ("nobody", Some(Code::PermissionDenied))] {
        let mut rings = RingClient::new(member.channel_of(who).await);
        let whole = rings.get_ring(of_web!(GetRingRequest, version: version)).await.err();
        let owner = rings.locate(of_web!(LocateRequest, version: version)).await.err();
        assert_eq!(
            [whole, owner].map(|rejected| rejected.map(|status| status.code())),
            [expected; 2],
            "{who}"
        );
    }
}

/// Starts a member and creates the role, znode and services that the sample requests in `permission_table`
/// refer to. Returns the member and a channel for [`HOLDER`], the client that may access them.
async fn start_shop() -> (Member, Channel) {
    let member = start().await;
    member.grant().await;
    let role = format!("x509:CN={HOLDER}\ncdrwa /closed\ncdrwa /quorate/registry/shop");
    for node in [create("/quorate/roles/shop", &role), create("/closed", SECRET)] {
        member.root().await.create(node).await.expect("created");
    }
    let holder = member.channel_of(HOLDER).await;
    let mut registry = RegistryClient::new(holder.clone());
    let known = v1::Instance { address: "10.0.0.2".into(), ..instance("known") };
    for instance in [instance(SECRET), known] {
        registry.register(of_web!(RegisterRequest, instance: instance)).await.expect("registered");
    }
    // The second service has a policy but no instances.
    for service in ["web", SECRET] {
        let set = message!(SetPolicyRequest, namespace: "shop", service: service, policy: message!(Policy));
        registry.set_policy(set).await.expect("set");
    }
    LinksClient::new(holder.clone()).export(of_web!(ExportRequest, to: "west")).await.expect("exported");
    (member, holder)
}

/// Returns whether `response` is correct for an unauthorized caller, given that the call requires the
/// permission `needs`. Depending on `needs`, the call must fail, or must succeed without revealing restricted
/// data.
pub fn is_denied(needs: Needs, response: &Result<Bytes, Status>) -> bool {
    match (needs, response) {
        (Needs::Nothing | Needs::PathRoleToSee, Ok(response)) => !shows_secret(response),
        (Needs::PathRole | Needs::Role(_), Err(status)) => status.code() == Code::PermissionDenied,
        (Needs::PathRoleToFind, Err(status)) => status.code() == Code::NotFound,
        // Releasing an unknown lease succeeds without creating a transaction.
        (Needs::Lease, Ok(response)) => response.is_empty(),
        (Needs::Lease, Err(status)) => status.message().contains("wrong password"),
        _ => false,
    }
}

async fn acquire(holder: &Channel) -> v1::Lease {
    let request = message!(AcquireRequest, path: "/closed/lock", ttl_ms: 40_000_u32);
    let acquired = LocksClient::new(holder.clone()).acquire(request).await;
    acquired.expect("the lock is free").into_inner().lease.expect("a lease")
}

/// Calls the gRPC method in `row` with its sample request, and returns the first response. If the method's
/// stream opens with a handshake message, that message is skipped.
pub async fn call(channel: &Channel, row: &Row) -> Result<Bytes, Status> {
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    // An xDS response stream ends when the request stream does, so keep the request stream open.
    let extra = tokio_stream::pending().take(row.call.starts_with("envoy.").into());
    let requests = Request::new(tokio_stream::once(row.request.clone()).chain(extra));
    let exchange = async {
        let path = format!("/{}", row.call).parse().expect("a path");
        let responses = grpc.streaming(requests, path, Encoded).await?.into_inner();
        let handshakes =
            usize::from(row.call.ends_with("Session/Open") || row.call.ends_with("Znodes/Watch"));
        responses.skip(handshakes).next().await.expect("a response or an error")
    };
    timeout(WAIT_TIMEOUT, exchange).await.unwrap_or_else(|_| panic!("{} did not respond in time", row.call))
}

/// A codec that passes messages of any type through as encoded bytes.
pub struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Encoded;
    type Decoder = Encoded;

    fn encoder(&mut self) -> Encoded {
        Encoded
    }

    fn decoder(&mut self) -> Encoded {
        Encoded
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, frame: &mut EncodeBuf<'_>) -> Result<(), Status> {
        frame.put(message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, frame: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(frame.copy_to_bytes(frame.remaining())))
    }
}
