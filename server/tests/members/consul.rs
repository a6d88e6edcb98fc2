//! Tests the Consul frontend with bad input, with requests from web pages, and without permissions.
//! tests/third_party/consul tests it with real clients.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use quorate_core::registry::names::scoped_label;

use crate::disk_reserve::free_mb;
use crate::support::{Member, WAIT_TIMEOUT, put_bytes};

/// ZooKeeper's opcode for setACL.
const SET_ACL: i32 = 7;
/// ZooKeeper's ADMIN permission.
const ADMIN: i32 = 16;
const LISTEN: (&str, &str) = ("--consul-listen", "127.0.0.1:TLS_PORT");
const REGISTER: &str = "PUT /v1/agent/service/register";
const WEB: &str = r#"{"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}"#;

/// A valid request, as (method and path, body), for each of the Consul API's write endpoints. All requests
/// succeed if they are sent in this order. The first registers the instance [`WEB`], and the others act on
/// that instance.
const WRITES: [(&str, &str); 11] = [
    (REGISTER, WEB),
    ("PUT /v1/agent/check/register", r#"{"Name": "extra", "ServiceID": "web", "TTL": "1h"}"#),
    ("PUT /v1/agent/check/fail/service:web", ""),
    ("PUT /v1/agent/check/warn/service:web", ""),
    ("PUT /v1/agent/check/pass/service:web", ""),
    ("PUT /v1/agent/check/update/service:web", r#"{"Status": "warning"}"#),
    ("PUT /v1/agent/check/deregister/service:web", ""),
    ("PUT /v1/agent/service/maintenance/web?enable=true", ""),
    ("PUT /v1/agent/service/deregister/web", ""),
    ("PUT /v1/catalog/register", r#"{"Node": "db", "Address": "192.0.2.1"}"#),
    ("PUT /v1/catalog/deregister", r#"{"Node": "db"}"#),
];

/// Sends a request with one additional header line, and returns the response's status and body.
fn send_with(member: &Member, request: &str, header: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", member.tls_port())).expect("the port is open");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a live socket");
    let length = body.len();
    let text = format!(
        "{request} HTTP/1.1\r\n{header}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    );
    stream.write_all(text.as_bytes()).expect("a live connection");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a complete response");
    (head[9..12].parse().expect("a status"), body.to_owned())
}

fn send(member: &Member, request: &str, body: &str) -> (u16, String) {
    send_with(member, request, "Host: localhost", body)
}

#[test]
fn bad_input_gets_an_error_that_names_the_field_or_limit() {
    let member = Member::start(&[LISTEN]);
    let expect = |request: &str, body: &str, status: u16, part: &str| {
        let response = send(&member, request, body);
        assert!(response.0 == status && response.1.contains(part), "{request} {body:.200}: {response:?}");
    };
    expect(REGISTER, "{", 400, "not valid JSON");
    expect(REGISTER, "[]", 400, "JSON object");
    expect(REGISTER, "{}", 400, "Name");
    expect(REGISTER, &" ".repeat(200_000), 413, "131072 bytes");
    for (fields, part) in [
        (r#""Port": 65536"#, "Port"),
        (r#""Address": "0.0.0.0""#, "Address"),
        (r#""Tags": "blue""#, "Tags"),
        (r#""Tags": [1]"#, "Tags"),
        (r#""Meta": {"quorate:tags": "1:a"}"#, "Meta"),
        (r#""Weights": {"Passing": 0}"#, "Weights.Passing"),
        (r#""Connect": {"Native": true}"#, "Connect is not supported"),
        (r#""Check": {"TTL": "5"}"#, "Check.TTL"),
        (r#""Check": {"TTL": "-1s"}"#, "Check.TTL"),
        (r#""Check": {"TTL": "1ms"}"#, "Check.TTL"),
        (r#""Check": {"TTL": "99999999999999999999999h"}"#, "Check.TTL"),
        (r#""Checks": [{"TTL": "1s", "Colour": 1}]"#, "Checks[0].Colour"),
        (r#""Check": {"Args": ["true"], "Interval": "1s"}"#, "script checks"),
        (r#""Check": {"HTTP": "localhost", "Interval": "1s"}"#, "Check.HTTP"),
        (r#""Check": {"TCP": "localhost", "Interval": "1s"}"#, "Check.TCP"),
    ] {
        expect(REGISTER, &format!(r#"{{"Name": "web", {fields}}}"#), 400, part);
    }
    for (request, status, part) in [
        ("GET /v1/health/service/web?index=x", 400, "index"),
        ("GET /v1/health/service/web?index=1&wait=5", 400, "wait"),
        ("GET /v1/health/service/web?passing=maybe", 400, "passing"),
        ("GET /v1/health/service/web?stale&consistent", 400, "consistent"),
        ("GET /v1/health/service/", 400, "Missing name"),
        ("GET /v1/health/state/fine", 400, "state"),
        ("GET /v1/catalog/services?dc=other", 400, "consul_datacenter"),
        ("GET /v1/catalog/services?ns=A_B", 400, "ns"),
        ("GET /v1/agent/services?filter=Prot==1", 400, "Prot"),
        ("PUT /v1/agent/service/maintenance/web", 400, "enable"),
        ("PUT /v1/agent/check/pass/unknown", 404, "does not have associated TTL"),
        ("GET /v1/agent/service/deregister/web", 405, "PUT"),
        ("POST /v1/agent/service/register", 405, "PUT"),
        ("PUT /v1/kv/a?flags=-1", 400, "flags"),
        ("GET /v1/kv/a?ns=shop", 400, "namespaces"),
        ("PUT /v1/txn", 400, "parse body"),
        ("PUT /v1/session/create", 400, "TTL"),
        ("GET /v1/health/connect/web", 501, "Connect"),
    ] {
        expect(request, "", status, part);
    }
    assert_eq!(send(&member, "GET /v1/catalog/services", ""), (200, "{}".into()));

    // The first byte of a TLS handshake.
    let mut stream = TcpStream::connect(("127.0.0.1", member.tls_port())).expect("the port is open");
    stream.write_all(&[22]).expect("a live connection");
    let counted = r#"quorate_connections_refused_total{port="consul",reason="tls_at_plain_port"} 1"#;
    member.wait_until("the rejection is counted", |member| member.page("/metrics").contains(counted));
}

#[test]
fn a_web_page_changes_nothing() {
    let member = Member::start(&[LISTEN]);
    assert_eq!(send(&member, REGISTER, WEB).0, 200);
    for (request, body) in WRITES {
        for header in ["Origin: http://localhost", "Sec-Fetch-Site: same-origin"] {
            assert_eq!(send_with(&member, request, header, body).0, 403, "{request} with {header}");
        }
        let response = if request.contains("/catalog/") { "true" } else { "" };
        assert_eq!(send(&member, request, body), (200, response.into()), "{request}");
    }
    assert_eq!(send_with(&member, "DELETE /v1/kv/a", "Origin: http://localhost", "").0, 403);
    assert_eq!(send_with(&member, "GET /v1/catalog/services", "Host: rebound.example.org", "").0, 421);
}

#[test]
fn an_unreadable_instance_appears_in_neither_results_nor_errors() {
    let member = Member::start(&[LISTEN, ("--consul-shared-ids", "true")]);
    for (id, tag) in [("a", "blue"), ("b", "green"), ("c", "blue")] {
        let fields = r#""Name": "web", "Address": "127.0.0.5", "Check": {"TTL": "1h"}"#;
        let body = format!(r#"{{"ID": "{id}", "Tags": ["{tag}"], {fields}}}"#);
        assert_eq!(send(&member, REGISTER, &body).0, 200);
    }
    let services = || send(&member, "GET /v1/catalog/services", "").1;
    assert_eq!(services(), r#"{"web":["blue","green"]}"#);

    // Changing an ACL creates no new version of the service.
    let (mut wire, _) = member.session();
    for id in ["a", "b"] {
        let path = format!("/quorate/registry/default/web/instances/{}", scoped_label("shared", id));
        let mut record = Vec::new();
        put_bytes(&mut record, Some(path.as_bytes()));
        record.extend([1, ADMIN].map(i32::to_be_bytes).concat());
        put_bytes(&mut record, Some(b"world"));
        put_bytes(&mut record, Some(b"anyone"));
        record.extend((-1_i32).to_be_bytes());
        wire.send_request(1, SET_ACL, &record);
        assert_eq!(wire.receive().expect("a response").error, 0);
    }
    assert_eq!(services(), r#"{"web":["blue"]}"#);
    let other_host = r#"{"Name": "extra", "ServiceID": "b", "TCP": "127.0.0.6:1", "Interval": "1s"}"#;
    for (request, body) in [
        ("PUT /v1/agent/check/pass/service:b", ""),
        ("PUT /v1/agent/check/deregister/service:b", ""),
        ("PUT /v1/agent/check/register", other_host),
    ] {
        assert_eq!(send(&member, request, body), (403, "Permission denied".into()), "{request}");
    }

    // The cached results follow later changes, and the hidden instances stay hidden.
    let checks = || {
        let (_, body) = send(&member, "GET /v1/health/checks/web", "");
        let checks: Vec<serde_json::Value> = serde_json::from_str(&body).expect("a JSON list");
        checks.iter().map(|check| check["ServiceID"].as_str().expect("an id")).collect::<String>()
    };
    assert_eq!(checks(), "c");
    for (id, tag) in [("e", "red"), ("d", "blue")] {
        let body = format!(r#"{{"ID": "{id}", "Tags": ["{tag}"], "Name": "web", "Check": {{"TTL": "1h"}}}}"#);
        assert_eq!(send(&member, REGISTER, &body).0, 200);
    }
    assert_eq!([services(), checks()], [r#"{"web":["blue","red"]}"#, "cde"]);
    assert_eq!(send(&member, "PUT /v1/agent/service/deregister/c", "").0, 200);
    assert_eq!([services(), checks()], [r#"{"web":["blue","red"]}"#, "de"]);
}

#[test]
fn below_the_disk_reserve_a_registration_gets_429_and_reads_work() {
    let member = Member::start(&[LISTEN, ("--disk-reserve-mb", &(free_mb() * 2).to_string())]);
    let (status, text) = send(&member, REGISTER, WEB);
    assert!(status == 429 && text.contains("disk_reserve_mb"), "{status} {text}");
    assert_eq!(send(&member, "GET /v1/catalog/services", ""), (200, "{}".into()));
}

#[test]
fn a_stale_member_ends_blocking_queries_and_closes_http_connections() {
    // Returns the status, and whether the member closes a connection that the client would keep.
    let get = |port: u16, path: &str| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a live socket");
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("a live connection");
        let lines = BufReader::new(stream).lines().map(|line| line.expect("a response"));
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let status: u16 = head[0][9..12].parse().expect("a status");
        (status, head.iter().any(|line| line.eq_ignore_ascii_case("connection: close")))
    };
    let [member, other] = Member::start_pair(&[LISTEN]);
    let (consul, http) = (member.tls_port(), member.zookeeper_port - 1);
    member.wait_until("a connection is kept", |_| get(consul, "/v1/health/service/web") == (200, false));

    drop(other);
    assert_eq!(get(consul, "/v1/health/service/web?stale&index=999999999999&wait=10m"), (200, true));
    assert_eq!(get(consul, "/v1/health/service/web"), (503, true));
    assert_eq!(get(http, "/v1/prometheus/targets"), (503, true));
}

#[test]
fn every_route_rejects_an_invalid_token() {
    let member = Member::start(&[LISTEN]);
    let reads = [
        "agent/self",
        "agent/services",
        "agent/service/web",
        "agent/members",
        "agent/health/service/id/web",
        "agent/health/service/name/web",
        "catalog/node-services/127.0.0.1",
        "health/node/127.0.0.1",
        "session/list",
        "session/node/127.0.0.1",
        "session/info/SESSION",
        "agent/checks",
        "catalog/datacenters",
        "catalog/services",
        "catalog/service/web",
        "catalog/nodes",
        "catalog/node/127.0.0.1",
        "health/service/web",
        "health/checks/web",
        "health/state/any",
        "status/leader",
        "status/peers",
    ];
    let store = [
        ("PUT /v1/kv/a", ""),
        ("PUT /v1/txn", "[]"),
        ("PUT /v1/session/create", r#"{"TTL": "1h"}"#),
        ("PUT /v1/session/renew/SESSION", ""),
        ("PUT /v1/session/destroy/SESSION", ""),
    ];
    let (_, created) = send(&member, store[2].0, store[2].1);
    let session = created.split('"').nth(3).expect("a session id");
    let routes = include_str!("../../consul/src/routes.rs").matches("\", Endpoint::").count();
    assert_eq!(
        routes,
        reads.len() + WRITES.len() + store.len(),
        "give each route a row here and in tests/third_party/consul"
    );
    assert_eq!(send(&member, REGISTER, WEB).0, 200);
    let reads = reads.map(|path| (format!("GET /v1/{path}"), ""));
    for (request, body) in reads
        .into_iter()
        .chain(WRITES.into_iter().chain(store).map(|(request, body)| (request.to_owned(), body)))
    {
        let request = request.replace("SESSION", session);
        let (status, text) = send_with(&member, &request, "X-Consul-Token: qt_unknown", body);
        assert!(status == 403 && text.contains("ACL not found"), "{request}: {status} {text}");
        assert_eq!(send(&member, &request, body).0, 200, "{request}");
    }
}
