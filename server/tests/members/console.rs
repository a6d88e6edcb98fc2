//! Tests the web console over HTTP: accepted `Host` headers, the read-only default, security headers, and how
//! ACLs and roles restrict an unauthenticated client.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_ca::{CertificateAuthority, Owner, Pair};
use quorate_config::Settings;
use quorate_core::registry::instance::WEIGHT_MAX;
use quorate_proto::v1::locks_client::LocksClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_proto::v1::{
    Acl, AclEntry, AcquireRequest, Create, CreateMode, CreateRequest, Instance, MultiOperation, MultiRequest,
    RegisterRequest, multi_operation,
};
use quorate_transport::security::AdminAccess;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::http_probes::connect;
use crate::in_process::{InProcess, WITH_ABSENT_PEER, listen};
use crate::ports::free_port;
use crate::support::WAIT_TIMEOUT;

/// An XSS payload, which the console must treat as plain text.
const XSS_PAYLOAD: &str = "<img src=x onerror=alert(1)>";

/// A single-member cluster with the console enabled.
pub struct Member {
    clients: u16,
    pub console: u16,
    _running: InProcess,
}

pub async fn start(change: impl FnOnce(&mut Settings)) -> Member {
    let (clients, console) = (free_port(), free_port());
    let mut settings = Settings {
        client_listen: listen(clients),
        console_listen: listen(console),
        admin_access: Some(AdminAccess::Anyone),
        ..Settings::default()
    };
    change(&mut settings);
    Member { clients, console, _running: InProcess::start(settings).await }
}

/// An HTTP response. `head` holds the status line and headers in lower case.
pub struct Response {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Response {
    pub fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.body);
        serde_json::from_str(&self.body).expect("JSON")
    }
}

/// Sends a raw HTTP request and reads the response until the member closes the connection.
async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> io::Result<Response> {
    let client_side = async {
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        match stream.read_to_end(&mut response).await {
            Err(error) if response.is_empty() => Err(error),
            // A connection reset after the response is not an error. It occurs when the member rejects a
            // connection without reading the request.
            _ => Ok(response),
        }
    };
    let response = timeout(WAIT_TIMEOUT, client_side).await.expect("no timeout")?;
    let response = String::from_utf8(response).expect("text");
    let (head, body) = response.split_once("\r\n\r\n").expect("a header section");
    let status = head.split(' ').nth(1).expect("a status").parse().expect("a number");
    Ok(Response { status, head: head.to_ascii_lowercase(), body: body.into() })
}

impl Member {
    /// Sends a raw HTTP request to the console and returns the response.
    pub async fn send(&self, request: &str) -> Response {
        let stream = TcpStream::connect(("127.0.0.1", self.console)).await.expect("the port is open");
        exchange(stream, request).await.expect("a response")
    }

    async fn request(&self, method: &str, host: &str, path: &str) -> Response {
        self.send(&format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")).await
    }

    pub async fn get(&self, path: &str) -> Response {
        self.request("GET", &format!("127.0.0.1:{}", self.console), path).await
    }

    pub fn address(&self) -> String {
        format!("http://127.0.0.1:{}", self.clients)
    }

    pub async fn create(&self, path: &str, data: &str, acl: Option<Acl>, mode: CreateMode) {
        let mut client = ZnodesClient::connect(self.address()).await.expect("the port is open");
        let request = CreateRequest {
            path: path.into(),
            data: Some(data.to_owned().into()),
            acl,
            mode: mode.into(),
            ..CreateRequest::default()
        };
        client.create(request).await.expect("created");
    }
}

/// Percent-encodes every byte of `text`.
fn escaped(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02x}")).collect()
}

#[tokio::test]
async fn unknown_host_headers_are_rejected() {
    let member = start(|settings| settings.console_hosts = Some("quorate.example.org".into())).await;
    for path in ["/", "/console.js", "/api/cluster", "/api/value?path=/", "/nothing"] {
        for host in ["evil.example", "127.0.0.1.evil.example", "localhost.evil.example:80"] {
            let response = member.request("GET", host, path).await;
            assert_eq!(response.status, 421, "{host} {path}: {}", response.body);
            assert!(
                response.body.contains("console_hosts") && response.body.contains(host),
                "{}",
                response.body
            );
        }
    }
    for host in ["localhost", "127.0.0.1", "[::1]:7485", "quorate.example.org"] {
        assert_eq!(member.request("GET", host, "/").await.status, 200, "{host}");
    }
    let nameless = member.send("GET / HTTP/1.0\r\n\r\n").await;
    assert!(nameless.status == 421 && nameless.body.contains("console_hosts"), "{}", nameless.body);
}

#[tokio::test]
async fn the_console_is_read_only_by_default() {
    let member = start(|_| {}).await;
    for method in ["POST", "PUT", "DELETE", "PATCH", "OPTIONS", "TRACE", "WHATEVER"] {
        for path in ["/", "/api/cluster", "/api/value?path=/"] {
            let response = member.request(method, "localhost", path).await;
            assert!(
                response.status == 405 && response.body.contains("is read-only"),
                "{method} {path}: {}",
                response.body
            );
        }
    }
    assert_eq!(member.request("HEAD", "localhost", "/").await.status, 200);
}

#[tokio::test]
async fn every_response_has_security_headers() {
    let member = start(|_| {}).await;
    let responses = [
        member.get("/").await,
        member.get("/console.js").await,
        member.get("/api/cluster").await,
        member.get("/api/value?path=/zookeeper").await,
        member.get("/nothing").await,
        member.request("POST", "localhost", "/").await,
        member.request("GET", "evil.example", "/").await,
    ];
    for Response { status, head, .. } in responses {
        for header in [
            "content-security-policy: default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' \
             data:; form-action 'none'; frame-ancestors 'none'; base-uri 'none'",
            "x-content-type-options: nosniff",
            "referrer-policy: no-referrer",
        ] {
            assert!(head.contains(header), "{status}: {header} is not in {head}");
        }
        assert!(!head.contains("access-control-allow"), "{head}");
    }
}

#[tokio::test]
async fn values_are_always_served_as_plain_text() {
    let member = start(|_| {}).await;
    let path = format!("/{}", XSS_PAYLOAD.replace('/', "-"));
    member.create(&path, XSS_PAYLOAD, None, CreateMode::Persistent).await;
    let value = member.get(&format!("/api/value?path={}", escaped(&path))).await;
    assert!(value.head.contains("content-type: text/plain"), "{}", value.head);
    assert_eq!((value.status, value.body.as_str()), (200, XSS_PAYLOAD));
    let children = member.get("/api/children?path=/").await;
    assert!(children.head.contains("content-type: application/json"), "{}", children.head);
    let children = children.json();
    let names: Vec<&str> = children["children"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|child| child["name"].as_str())
        .collect();
    assert!(names.contains(&&path[1..]), "{names:?}");
}

#[tokio::test]
async fn errors_name_the_invalid_parameter() {
    let member = start(|_| {}).await;
    let deep = format!("/api/node?path=/{}", "x/".repeat(3000));
    for (path, status, word) in [
        ("/api/node", 400, "path"),
        ("/api/node?path=/a&path=/b", 400, "path"),
        ("/api/node?path=/nothing", 404, "node /nothing does not exist"),
        (deep.as_str(), 400, "path"),
        ("/api/service?namespace=default&service=%3Cb%3E", 400, "service"),
        ("/api/sessions?after=12", 400, "after"),
        ("/api/nothing", 404, "no such page"),
    ] {
        let response = member.get(path).await;
        assert!(
            response.status == status && response.body.contains(word),
            "{path}: {} {}",
            response.status,
            response.body
        );
    }
}

#[tokio::test]
async fn children_are_paginated() {
    let member = start(|_| {}).await;
    member.create("/many", "", None, CreateMode::Persistent).await;
    for index in 0..201 {
        member.create(&format!("/many/{index:03}"), "", None, CreateMode::Persistent).await;
    }
    let first = member.get("/api/children?path=/many").await.json();
    let names = |page: &Value| page["children"].as_array().expect("a list").len();
    assert!(names(&first) == 200 && first["more"] == true, "{first}");
    let rest = member.get("/api/children?path=/many&after=199").await.json();
    assert!(names(&rest) == 1 && rest["more"] == false, "{rest}");
}

#[tokio::test]
async fn the_api_returns_503_during_bootstrap() {
    let console = free_port();
    let initial_cluster = Some(WITH_ABSENT_PEER.into());
    let _member = InProcess::spawn(Settings {
        initial_cluster,
        console_listen: listen(console),
        ..Settings::default()
    });
    let request = "GET /api/cluster HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let response = exchange(connect(console).await, request).await.expect("a response");
    assert!(
        response.status == 503 && response.body.contains("not part of its cluster yet"),
        "{}",
        response.body
    );
}

/// Checks that the console still lists the other locks when one lock's node has a very large number of
/// children. Any client that may create nodes can add such children.
#[tokio::test]
async fn a_lock_with_many_children_does_not_hide_other_locks() {
    let member = start(|_| {}).await;
    let mut locks = LocksClient::connect(member.address()).await.expect("the port is open");
    for path in ["/a", "/b"] {
        let acquire = AcquireRequest { path: path.into(), ttl_ms: 30_000, ..AcquireRequest::default() };
        locks.acquire(acquire).await.expect("the lock is free");
    }
    let mut client = ZnodesClient::connect(member.address()).await.expect("the port is open");
    for first in [0, 5000] {
        let create = |index: i32| {
            let mode = CreateMode::Persistent.into();
            let create = Create { path: format!("/a/{index}"), mode, ..Create::default() };
            MultiOperation { operation: Some(multi_operation::Operation::Create(create)) }
        };
        let operations = (first..first + 5000).map(create).collect();
        client.multi(MultiRequest { operations, ..MultiRequest::default() }).await.expect("created");
    }
    let shown = member.get("/api/locks").await.json();
    assert!(shown["locks"][0]["path"] == "/a" && shown["locks"][0]["holders"] == 1, "{shown}");
    assert!(shown["locks"][1]["path"] == "/b" && shown["locks"][1]["waiting"] == 0, "{shown}");
}

/// The console shows no more than an unauthenticated gRPC client could read.
#[tokio::test]
async fn acls_and_roles_restrict_what_is_shown() {
    let member = start(|settings| settings.admin_access = Some(AdminAccess::Roles)).await;
    let entry = |scheme: &str, id: &str| AclEntry { permissions: 31, scheme: scheme.into(), id: id.into() };
    let of_ann = || Some(Acl { entries: vec![entry("digest", "ann:D/InIHSb7yEEbrWz8b9l71RjZJU=")] });
    member.create("/closed", "secret", of_ann(), CreateMode::Persistent).await;
    for path in ["/api/value?path=/closed", "/api/node?path=/closed", "/api/children?path=/closed"] {
        let response = member.get(path).await;
        assert!(response.status == 403 && !response.body.contains("secret"), "{path}: {}", response.body);
    }
    let root = member.get("/api/children?path=/").await.json();
    let closed = root["children"].as_array().expect("a list").iter().find(|child| child["name"] == "closed");
    assert_eq!(closed.expect("the parent is readable, so the name is listed")["stat"], Value::Null);
    for (path, role) in [("/api/cluster", "reader"), ("/api/sessions", "operator")] {
        let response = member.get(path).await;
        assert!(
            response.status == 403
                && response.body.contains(&format!("the role {role}"))
                && response.body.contains("You are ip:127.0.0.1"),
            "{path}: {}",
            response.body
        );
    }
}

#[tokio::test]
async fn the_cluster_its_services_and_its_locks_are_shown() {
    let member = start(|_| {}).await;
    let cluster = member.get("/api/cluster").await.json();
    assert!(cluster["leader"] == 1 && cluster["members"][0]["is_up"] == true, "{cluster}");

    let mut registry = RegistryClient::connect(member.address()).await.expect("the port is open");
    let metadata = [("team".to_owned(), XSS_PAYLOAD.to_owned())].into();
    let instance = Instance {
        id: "a-1".into(),
        address: "10.0.0.1".into(),
        ports: [("main".to_owned(), 80)].into(),
        weight: Some(3),
        metadata,
        ..Instance::default()
    };
    let request =
        RegisterRequest { service: "billing".into(), instance: Some(instance), ..RegisterRequest::default() };
    registry.register(request).await.expect("registered");
    let services = member.get("/api/services").await.json();
    assert!(services["services"][0]["statuses"]["passing"] == 1, "{services}");
    let billing = member.get("/api/service?namespace=default&service=billing").await.json();
    let shown = &billing["instances"][0];
    assert!(shown["weight"] == 3 && shown["metadata"]["team"] == XSS_PAYLOAD, "{billing}");

    let mut locks = LocksClient::connect(member.address()).await.expect("the port is open");
    let acquire = |data: &str| AcquireRequest {
        path: "/locks/nightly".into(),
        ttl_ms: 30_000,
        data: Some(data.to_owned().into()),
        ..AcquireRequest::default()
    };
    let lease =
        locks.acquire(acquire("ann")).await.expect("the lock is free").into_inner().lease.expect("a lease");
    let mut second = locks.clone();
    let request = acquire("bob");
    let waiting = tokio::spawn(async move { second.acquire(request).await });
    let started = Instant::now();
    let lock = loop {
        let now = member.get("/api/locks").await.json()["locks"][0].clone();
        if now["waiting"] == 1 {
            break now;
        }
        assert!(started.elapsed() < WAIT_TIMEOUT, "the lock has no waiter: {now}");
        sleep(Duration::from_millis(20)).await;
    };
    waiting.abort();
    assert_eq!(lock["path"], "/locks/nightly");
    assert_eq!(lock["queue"][0]["told"], "ann");
    assert_eq!(lock["queue"][0]["token"], lease.token);
    assert_eq!(lock["queue"][1]["told"], "bob");
}

/// A cluster that was restored from a backup inherits the original cluster's records of its backups. Checks
/// that the console does not list those backups as the new cluster's own.
#[tokio::test]
async fn an_inherited_backup_is_not_shown_as_restorable() {
    let member = start(|_| {}).await;
    for (path, data) in [
        ("/quorate", ""),
        ("/quorate/backups", ""),
        ("/quorate/backups/inherited", r#"{"time_ms": 1, "zxid": 1, "place": "/a", "cluster_id": "other"}"#),
        ("/quorate/backups/own", r#"{"time_ms": 1, "zxid": 1, "place": "/b"}"#),
    ] {
        member.create(path, data, None, CreateMode::Persistent).await;
    }
    let cluster = member.get("/api/cluster").await.json();
    assert_eq!(cluster["backups"], json!([{"name": "own", "time_ms": 1, "place": "/b"}]));
    assert!(cluster["findings"].to_string().contains("restored from"), "{cluster}");
}

#[tokio::test]
async fn building_a_ring_does_not_block_other_requests() {
    let member = start(|settings| settings.worker_threads = Some(1)).await;
    let mut registry = RegistryClient::connect(member.address()).await.expect("the port is open");
    for route in ["ring", "owner", "moves"] {
        // Each instance adds 65,535 points, and a ring is built on first use. On a fast or busy machine, a
        // small ring may be finished before the other requests.
        for count in [2, 4, 8, 16] {
            let service = format!("{route}-{count}");
            for index in 0..count {
                let instance = Instance {
                    id: format!("i-{index}"),
                    address: format!("10.0.0.{index}"),
                    ports: [("main".to_owned(), 80)].into(),
                    weight: Some(WEIGHT_MAX),
                    ..Instance::default()
                };
                let request = RegisterRequest {
                    service: service.clone(),
                    instance: Some(instance),
                    ..RegisterRequest::default()
                };
                registry.register(request).await.expect("registered");
            }
            let path =
                format!("/api/{route}?namespace=default&service={service}&key=a&instance=i-0&weight=0");
            if is_overtaken(&member, &path).await {
                break;
            }
            assert!(count < 16, "other requests wait for {path}");
        }
    }
}

/// Starts a request for `path`, then sends ten quick requests one after another. Returns true if all ten
/// complete before the request for `path` does.
async fn is_overtaken(member: &Member, path: &str) -> bool {
    let mut slow = pin!(member.get(path));
    let others = async {
        for _ in 0..10 {
            member.get("/api/me").await.json();
        }
    };
    let (response, is_overtaken) = tokio::select! {
        biased;
        response = &mut slow => (response, false),
        () = others => (slow.await, true),
    };
    assert_eq!(response.status, 200, "{path}: {}", response.body);
    is_overtaken
}

/// Returns a TLS connector that trusts the CA `trusted_ca` and presents the client certificate `own`, if given.
fn connector(trusted_ca: &Pair, own: Option<&Pair>) -> TlsConnector {
    let certificate = |pair: &Pair| CertificateDer::from_pem_slice(pair.certificate.as_bytes()).expect("PEM");
    let mut roots = RootCertStore::empty();
    roots.add(certificate(trusted_ca)).expect("a CA");
    let provider = Arc::new(quorate_transport::crypto_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("supported TLS versions").with_root_certificates(roots);
    let config = match own {
        Some(own) => {
            let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).expect("PEM");
            config
                .with_client_auth_cert(vec![certificate(own)], key)
                .expect("the key matches the certificate")
        }
        None => config.with_no_client_auth(),
    };
    TlsConnector::from(Arc::new(config))
}

#[tokio::test]
async fn console_users_authenticate_with_client_certificates() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (authority, trusted_ca) = CertificateAuthority::create("tests", 1).expect("a CA");
    let member = start(|settings| {
        crate::roles::require_tls(settings, directory.path(), &authority, &trusted_ca);
        settings.admin_access = Some(AdminAccess::Roles);
        settings.super_identities = Some("x509:CN=ann".into());
    })
    .await;
    let plain = member.get("/").await;
    assert!(plain.status == 400 && plain.body.contains("requires TLS"), "{}", plain.body);
    let cluster = async |own: Option<&Pair>| {
        let stream = TcpStream::connect(("127.0.0.1", member.console)).await.expect("the port is open");
        let name = ServerName::try_from("127.0.0.1").expect("an address");
        let stream = connector(&trusted_ca, own).connect(name, stream).await?;
        exchange(stream, "GET /api/cluster HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n").await
    };
    let certify = |name: &str| authority.issue(&Owner::Client(name.into()), 1).expect("issued");
    assert_eq!(cluster(Some(&certify("ann"))).await.expect("the client is accepted").status, 200);
    assert_eq!(cluster(Some(&certify("bob"))).await.expect("the client is accepted").status, 403);
    assert!(cluster(None).await.is_err(), "a client without a certificate was accepted");
}
