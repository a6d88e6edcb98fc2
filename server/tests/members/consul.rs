//! Tests the Consul frontend with bad input, with requests from web pages, and without permissions.
//! compat-tests/consul tests it with real clients.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::support::{Member, WAIT_TIMEOUT};

const LISTEN: (&str, &str) = ("--consul-listen", "127.0.0.1:TLS_PORT");
const REGISTER: &str = "PUT /v1/agent/service/register";
const WEB: &str = r#"{"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}"#;

/// Every write, with a valid body. In this order, they succeed for an instance that is registered as [`WEB`].
const WRITES: [(&str, &str); 9] = [
    (REGISTER, WEB),
    ("PUT /v1/agent/check/register", r#"{"Name": "extra", "ServiceID": "web", "TTL": "1h"}"#),
    ("PUT /v1/agent/check/fail/service:web", ""),
    ("PUT /v1/agent/check/warn/service:web", ""),
    ("PUT /v1/agent/check/pass/service:web", ""),
    ("PUT /v1/agent/check/update/service:web", r#"{"Status": "warning"}"#),
    ("PUT /v1/agent/check/deregister/service:web", ""),
    ("PUT /v1/agent/service/maintenance/web?enable=true", ""),
    ("PUT /v1/agent/service/deregister/web", ""),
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
        (r#""Address": "a b""#, "Address"),
        (r#""Tags": "blue""#, "Tags"),
        (r#""Tags": ["\n"]"#, "Tags"),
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
        ("GET /v1/agent/services?filter=Port==1", 400, "filter is not supported"),
        ("PUT /v1/agent/service/maintenance/web", 400, "enable"),
        ("PUT /v1/agent/check/pass/unknown", 404, "does not have associated TTL"),
        ("GET /v1/agent/service/deregister/web", 405, "PUT"),
        ("POST /v1/agent/service/register", 405, "PUT"),
        ("GET /v1/kv/a?recurse", 501, "KV"),
        ("PUT /v1/session/create", 501, "session"),
        ("GET /v1/health/connect/web", 501, "Connect"),
    ] {
        expect(request, "", status, part);
    }
    assert_eq!(send(&member, "GET /v1/catalog/services", ""), (200, "{}".into()));
}

#[test]
fn a_web_page_changes_nothing() {
    let member = Member::start(&[LISTEN]);
    assert_eq!(send(&member, REGISTER, WEB).0, 200);
    for (request, body) in WRITES {
        for header in ["Origin: http://localhost", "Sec-Fetch-Site: same-origin"] {
            assert_eq!(send_with(&member, request, header, body).0, 403, "{request} with {header}");
        }
        assert_eq!(send(&member, request, body), (200, String::new()), "{request}");
    }
    assert_eq!(send_with(&member, "GET /v1/catalog/services", "Host: rebound.example.org", "").0, 421);
}

#[test]
fn every_route_rejects_an_invalid_token() {
    let member = Member::start(&[LISTEN]);
    let reads = [
        "agent/self",
        "agent/services",
        "agent/service/web",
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
    let routes = include_str!("../../consul/src/routes.rs").matches("\", Endpoint::").count();
    assert_eq!(routes, reads.len() + WRITES.len(), "give each route a row here and in compat-tests/consul");
    assert_eq!(send(&member, REGISTER, WEB).0, 200);
    let reads = reads.map(|path| (format!("GET /v1/{path}"), ""));
    for (request, body) in reads.into_iter().chain(WRITES.map(|(request, body)| (request.to_owned(), body))) {
        let (status, text) = send_with(&member, &request, "X-Consul-Token: qt_unknown", body);
        assert!(status == 403 && text.contains("ACL not found"), "{request}: {status} {text}");
        assert_eq!(send(&member, &request, body).0, 200, "{request}");
    }
}
