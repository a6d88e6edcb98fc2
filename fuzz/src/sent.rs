//! Fuzz targets for the parsers of network input, which comes from clients, from other members, and from
//! remote Quorate clusters.

use bytes::Bytes;
use quorate_consensus::peers::handshake;
use quorate_consensus::peers::messages::{self, Envelope, PeerRequest};
use quorate_core::access::acl::{self, AclEntry, Identity, Permissions};
use quorate_core::access::roles;
use quorate_core::access::tenants::Limits;
use quorate_core::cluster::version as cluster_version;
use quorate_core::id::SessionId;
use quorate_core::registry::{Import, Imported, Instance, Policy};
use quorate_discovery::links::record::Link;
use quorate_dns::message::{Request, Response, Transport};
use quorate_dns::names;
use quorate_frontends::hosts::AllowedHosts;
use quorate_grpc::linkerd;
use quorate_proto::zookeeper::jute::Reader;
use quorate_proto::zookeeper::records::{ConnectRequest, opcode};
use quorate_transport::frames;
use quorate_xds as xds;
use quorate_zookeeper::{reconfig, requests};

/// Parses a ZooKeeper client frame, both as a connect request and as an opcode followed by its record.
pub fn zookeeper(data: &[u8]) {
    let mut reader = Reader::new(Bytes::copy_from_slice(data));
    let _ = ConnectRequest::read(&mut Reader::new(Bytes::copy_from_slice(data)));
    if let Ok(code) = reader.int() {
        let _ = requests::read(code, &mut reader, SessionId(1));
    }
}

pub fn requests_of_all_kinds() -> Vec<Vec<u8>> {
    let codes = [
        opcode::CREATE,
        opcode::GET_DATA,
        opcode::SET_ACL,
        opcode::MULTI,
        opcode::MULTI_READ,
        opcode::SET_WATCHES2,
    ];
    let codes = codes.into_iter().chain([opcode::CREATE_TTL, opcode::RECONFIG, opcode::ADD_WATCH]);
    codes.map(|code| [&code.to_be_bytes()[..], &[0, 0, 0, 2, b'/', b'a'], &[0; 24]].concat()).collect()
}

/// Parses a DNS query and the name in its question, and checks that it gets a response.
pub fn dns(data: &[u8]) {
    let Some(request) = Request::decode(data, Transport::Udp) else { return };
    let response = request.question().map_or_else(Response::from, |question| {
        let _ = names::read(&names::labels(&question.name), &["internal".to_owned()]);
        Response::default()
    });
    assert!(request.encode(&response).is_some(), "every query gets a response");
}

pub fn dns_queries() -> Vec<Vec<u8>> {
    let head = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    vec![[&head[..], b"\x03web\x07default\x03svc\x08internal\x00\x00\x01\x00\x01"].concat()]
}

/// Feeds the input to several small parsers: those for structured znode data (such as roles and service
/// instances), for names in client requests, and for messages between members.
pub fn nodes(data: &[u8]) {
    let _ = roles::check("/quorate/roles/a", data, cluster_version::NEWEST_VERSION);
    let _ = Instance::decode(data);
    let _ = Policy::decode(data);
    let _ = quorate_core::registry::routes::decode(data);
    let _ = Import::decode(data);
    if let Ok(link) = serde_json::from_slice(data) {
        let _ = Link { name: "west".into(), ..link }.complete();
    }
    let _ = handshake::read(data);
    for message in frames::messages_in(data) {
        let _ = messages::decode::<PeerRequest>(&message);
    }
    if let Ok(text) = std::str::from_utf8(data) {
        names_in_requests(text);
    }
}

fn names_in_requests(text: &str) {
    let _ = text.parse::<Limits>();
    let _ = xds::names::ClusterName::parse(text);
    let _ = xds::names::target(text);
    let _ = linkerd::names::Target::parse(text);
    let _ = reconfig::parse(text);
    let _ = AllowedHosts::default().allows(text);
    // Interpret the text as `SCHEME:ID CALLER`: an ACL entry and the identity to check against it.
    let Some((scheme, ids)) = text.split_once(':') else { return };
    let (id, caller) = ids.split_once(' ').unwrap_or((ids, ids));
    let list = [AclEntry { permissions: Permissions::READ, scheme: scheme.into(), id: id.into() }];
    let caller = [Identity { scheme: scheme.into(), id: caller.into() }];
    let _ = acl::resolve(&list, &caller, cluster_version::NEWEST_VERSION);
    let _ = acl::permits(&list, Permissions::READ, &caller);
    let _ = acl::masked(&list);
}

pub fn nodes_and_names() -> Vec<Vec<u8>> {
    let instance = Instance::new("a-1", "10.0.0.1", 80);
    let imported = Imported { instance: instance.clone(), registered: 7, changed: 9 };
    let import = Import { cluster: 1, version: 9, instances: vec![imported] };
    let records = [instance.encode(), Policy::default().encode(), import.encode()];
    let texts = [
        "x509:CN=a\nrw /a",
        "sessions=1,writes=2",
        r#"{"endpoints":["a:7400"],"own_name":"east","authorities":"","server_name":"a"}"#,
        "shop/billing@2.0",
        "billing.shop.svc.cluster.local:80",
        "server.4=[::1]:2888:3888:observer;0.0.0.0:2181",
        "ip:10.0.0.0/8 10.0.0.1",
        "ip:fe80::/10 fe80::1",
        "spiffe:spiffe://a/b/* spiffe://a/b/c",
        "digest:a:b",
    ];
    records.map(Vec::from).into_iter().chain(texts.map(Vec::from)).chain([status_request()]).collect()
}

/// Returns a framed `Status` request from one member to another.
fn status_request() -> Vec<u8> {
    let message = messages::encode(&Envelope { cluster: 1, from: 1, to: 2 }, &PeerRequest::Status);
    let length = u32::try_from(1 + message.len()).unwrap_or(u32::MAX);
    [&length.to_be_bytes()[..], &[0], &message].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_request_seed_is_one_frame() {
        assert_eq!(frames::messages_in(&status_request()).count(), 1);
    }
}
