//! Tests writes and queries through the web console. A write is accepted only if it comes from the console's
//! own origin, the caller has permission, and the request names the current version of the object that it
//! modifies.

use std::time::Duration;

use quorate_proto::v1::locks_client::LocksClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::{Acl, AclEntry, AcquireRequest, CreateMode, Instance, RegisterRequest};
use quorate_transport::security::AdminAccess;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::console::{Member, Response, start};

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The headers that a browser sends with requests from the console's own script.
const SAME_ORIGIN_HEADERS: &str = "Sec-Fetch-Site: same-origin\r\nX-Quorate-Console: 1\r\n";

impl Member {
    async fn request_with(&self, method: &str, path: &str, headers: &str, body: &str) -> Response {
        let length = body.len();
        let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}");
        self.send(&format!("{head}Content-Length: {length}\r\n\r\n{body}")).await
    }

    async fn change(&self, method: &str, path: &str, body: &str) -> Response {
        self.request_with(method, path, SAME_ORIGIN_HEADERS, body).await
    }
}

async fn open() -> Member {
    start(|settings| settings.console_writes = Some(true)).await
}

fn text_of(list: &Value, field: &str) -> Vec<String> {
    let items = list.as_array().expect("a list").iter();
    items.map(|item| item[field].as_str().unwrap_or_default().to_owned()).collect()
}

#[tokio::test]
async fn cross_site_requests_are_rejected() {
    let member = open().await;
    let cross = "Sec-Fetch-Site: cross-site\r\nX-Quorate-Console: 1\r\n";
    let neighbour = "Sec-Fetch-Site: same-site\r\nX-Quorate-Console: 1\r\n";
    for headers in ["", cross, neighbour, "Sec-Fetch-Site: same-origin\r\n", "X-Quorate-Console: 1\r\n"] {
        for (method, path) in
            [("POST", "/api/node?path=/a"), ("POST", "/api/login"), ("DELETE", "/api/session?id=0x1")]
        {
            let response = member.request_with(method, path, headers, "a:b").await;
            assert!(
                response.status == 403 && response.body.contains("own page"),
                "{headers}{path}: {}",
                response.body
            );
        }
    }
    assert_eq!(member.get("/api/node?path=/a").await.status, 404);
    assert_eq!(member.change("POST", "/api/node?path=/a", "1").await.status, 200);
    let only_reads = start(|_| {}).await;
    let response = only_reads.change("POST", "/api/node?path=/a", "1").await;
    assert!(response.status == 405 && response.body.contains("console_writes"), "{}", response.body);
}

#[tokio::test]
async fn changes_to_an_outdated_version_are_rejected() {
    let member = open().await;
    assert_eq!(member.change("POST", "/api/node?path=/a", "one").await.status, 200);
    // A write is no event stream, whatever its client accepts.
    let headers = format!("{SAME_ORIGIN_HEADERS}Accept: text/event-stream\r\n");
    assert_eq!(member.request_with("PUT", "/api/value?path=/a&version=0", &headers, "two").await.status, 200);
    for (method, path, word) in [
        ("PUT", "/api/value?path=/a&version=0", "conflict with a concurrent change"),
        ("POST", "/api/node?path=/a", "node /a already exists"),
        ("DELETE", "/api/node?path=/a&version=0", "conflict with a concurrent change"),
    ] {
        let response = member.change(method, path, "three").await;
        assert!(
            response.status == 409 && response.body.contains(word),
            "{method}: {} {}",
            response.status,
            response.body
        );
    }
    assert_eq!(member.get("/api/value?path=/a").await.body, "two");
    member.change("POST", "/api/node?path=/a/b", "").await.json();
    let full = member.change("DELETE", "/api/node?path=/a&version=1", "").await;
    assert!(full.status == 409 && full.body.contains("children"), "{}", full.body);
    member.change("DELETE", "/api/node?path=/a&version=1&whole=true", "").await.json();
    assert_eq!(member.get("/api/node?path=/a").await.status, 404);
    let large = member.change("POST", "/api/node?path=/large", &"x".repeat(2 << 20)).await;
    assert!(large.status == 400 && large.body.contains("at most"), "{} {}", large.status, large.body);
}

#[tokio::test]
async fn a_login_grants_its_permissions_until_logout() {
    let member = start(|settings| settings.admin_access = Some(AdminAccess::Roles)).await;
    // The ACL entry holds the digest of the credential `ann:secret`.
    let entry = AclEntry {
        permissions: 31,
        scheme: "digest".into(),
        id: quorate_core::access::acl::digest_id(b"ann:secret").expect("an id"),
    };
    member.create("/closed", "hers", Some(Acl { entries: vec![entry] }), CreateMode::Persistent).await;
    let value = async |cookie: &str| member.request_with("GET", "/api/value?path=/closed", cookie, "").await;
    assert_eq!(value("").await.status, 403);
    let log_in = async |credential: &str| {
        let login = member.change("POST", "/api/login", credential).await;
        assert_eq!(login.status, 204, "{}", login.body);
        let (_, cookie) = login.head.split_once("set-cookie: ").expect("a cookie");
        let cookie = cookie.lines().next().expect("a line");
        assert!(cookie.ends_with("; path=/; httponly; samesite=strict"), "{cookie}");
        format!("Cookie: {}\r\n", cookie.split(';').next().expect("a part"))
    };
    let ann = log_in("ann:secret").await;
    assert_eq!(value(&ann).await.body, "hers");
    assert_eq!(value(&log_in("ann:guessed").await).await.status, 403);
    let named = member.request_with("GET", "/api/me", &ann, "").await.json();
    assert!(named["names"][1].as_str().is_some_and(|name| name.starts_with("digest:ann:")), "{named}");
    member.request_with("DELETE", "/api/login", &format!("{SAME_ORIGIN_HEADERS}{ann}"), "").await;
    assert_eq!(value(&ann).await.status, 403);
}

#[tokio::test]
async fn history_and_search_cover_a_subtree() {
    let member = open().await;
    for path in ["/config", "/config/billing"] {
        member.change("POST", &format!("/api/node?path={path}"), "limit = 1").await.json();
    }
    member.change("PUT", "/api/value?path=/config/billing&version=0", "limit = 2").await.json();
    member.change("POST", "/api/node?path=/config-other", "").await.json();
    let history = member.get("/api/history?path=/config").await.json();
    assert_eq!(text_of(&history["changes"], "path"), ["/config/billing", "/config/billing", "/config"]);
    assert_eq!(text_of(&history["changes"], "text"), ["limit = 2", "limit = 1", "limit = 1"]);
    let alone = member.get("/api/history?path=/config&alone=true").await.json();
    assert_eq!(text_of(&alone["changes"], "kind"), ["created"]);

    let hits = member.get("/api/search?path=/&text=LIMIT%20%3D%202").await.json();
    assert_eq!(text_of(&hits["found"], "path"), ["/config/billing"]);
    assert_eq!(
        text_of(&member.get("/api/search?path=/&text=bill").await.json()["found"], "path"),
        ["/config/billing"]
    );
    let behind = member.get("/api/search?path=/&text=config&after=/config").await.json();
    assert_eq!(text_of(&behind["found"], "path"), ["/config-other", "/zookeeper/config"]);
    assert_eq!(member.get("/api/search?path=/&text=").await.status, 400);
}

#[tokio::test]
async fn a_subtree_survives_export_and_import() {
    let member = open().await;
    for (path, value) in [("/a", "1"), ("/a/b", "ü \u{0}"), ("/a/b/c", "")] {
        member.change("POST", &format!("/api/node?path={path}"), value).await.json();
    }
    let file = member.get("/api/subtree?path=/a").await.body;
    assert_eq!(
        member.change("POST", "/api/subtree?path=/a", &file).await.json(),
        json!({"created": 0, "changed": 0, "same": 3})
    );
    member.change("PUT", "/api/value?path=/a&version=0", "2").await.json();
    member.change("DELETE", "/api/node?path=/a/b&version=0&whole=true", "").await.json();
    let expected = json!({"created": 2, "changed": 1, "same": 0});
    assert_eq!(member.change("POST", "/api/subtree?path=/a&look=true", &file).await.json(), expected);
    assert_eq!(member.get("/api/node?path=/a/b").await.status, 404, "a dry run must not create nodes");
    // Prepend a byte order mark, as some Windows editors do.
    assert_eq!(
        member.change("POST", "/api/subtree?path=/a", &format!("\u{feff}{file}")).await.json(),
        expected
    );
    assert_eq!(member.get("/api/subtree?path=/a").await.body, file);
    member.change("POST", "/api/subtree?path=/copy", &file).await.json();
    assert_eq!(member.get("/api/value?path=/copy/b").await.body, "ü \u{0}");
    for (bad, word) in [
        ("{", "the file"),
        (r#"{"nodes":[]}"#, "nodes"),
        (r#"{"nodes":[{"path":"a"}]}"#, "slash"),
        (r#"{"nodes":[{"path":"","valeu":""}]}"#, "valeu"),
    ] {
        let response = member.change("POST", "/api/subtree?path=/a", bad).await;
        assert!(response.status == 400 && response.body.contains(word), "{bad}: {}", response.body);
    }
}

#[tokio::test]
async fn a_setting_can_be_rolled_back() {
    let member = open().await;
    let put = async |revision: u32, value: &str| {
        member.change("PUT", &format!("/api/setting?name=orders.timeout&revision={revision}"), value).await
    };
    for (seen, value) in [(0, "1s"), (1, "2s")] {
        put(seen, value).await.json();
    }
    assert_eq!(put(1, "3s").await.status, 409);
    assert_eq!(put(0, "3s").await.status, 409);
    member.change("POST", "/api/rollback?name=orders.timeout&revision=2&to=1", "").await.json();
    let revisions = member.get("/api/setting?name=orders.timeout").await.json();
    assert_eq!(text_of(&revisions["revisions"], "text"), ["1s", "2s", "1s"]);
    let all = member.get("/api/settings").await.json();
    assert!(all["settings"][0]["name"] == "orders.timeout" && all["settings"][0]["revision"] == 3, "{all}");
    assert_eq!(member.get("/api/setting?name=nothing").await.status, 404);
}

#[tokio::test]
async fn instances_can_be_drained_and_keys_located() {
    let member = open().await;
    let mut registry = RegistryClient::connect(member.address()).await.expect("the port is open");
    for id in ["a", "b", "c"] {
        let ports = [("main".to_owned(), 80)].into();
        let instance = Instance {
            id: id.into(),
            address: format!("10.0.0.{}", id.as_bytes()[0]),
            ports,
            ..Instance::default()
        };
        let request = RegisterRequest {
            service: "billing".into(),
            instance: Some(instance),
            ..RegisterRequest::default()
        };
        registry.register(request).await.expect("registered");
    }
    let of = "namespace=default&service=billing";
    let service = async || member.get(&format!("/api/service?{of}")).await.json();
    let moves = member.get(&format!("/api/moves?{of}&instance=a&weight=0")).await.json();
    assert!((200..500).contains(&moves["moved"].as_u64().expect("a number")), "{moves}");
    let owner = member.get(&format!("/api/owner?{of}&key=user-1")).await.json();
    assert_eq!(owner["owners"].as_array().expect("a list").len(), 3);
    let picture = member.get(&format!("/api/ring?{of}")).await;
    assert!(picture.head.contains("image/svg+xml") && picture.body.starts_with("<svg"), "{}", picture.head);

    member.change("PUT", &format!("/api/weight?{of}&instance=b&weight=7"), "").await.json();
    member.change("PUT", &format!("/api/mode?{of}&instance=a&mode=draining"), "").await.json();
    let policy = |version: Value, balancing: &str| {
        json!({"version": version, "balancing": balancing, "split": [["v1", 9], ["v2", 1]], "timeout_ms": 500, "is_zone_aware": true}).to_string()
    };
    let set = async |policy: &str| {
        let path = format!("/api/policy?{of}");
        member
            .request_with(
                "PUT",
                &path,
                &format!("{SAME_ORIGIN_HEADERS}Content-Type: application/json\r\n"),
                policy,
            )
            .await
    };
    set(&policy(Value::Null, "ring-hash")).await.json();
    assert_eq!(set(&policy(Value::Null, "maglev")).await.status, 409);
    assert_eq!(set(&policy(json!(0), "by-chance")).await.status, 400);
    let now = service().await;
    assert_eq!(text_of(&now["instances"], "status"), ["draining", "passing", "passing"]);
    assert!(now["instances"][1]["weight"] == 7 && now["policy"]["balancing"] == "ring-hash", "{now}");
    for (path, status) in [
        ("mode?{of}&instance=x&mode=serving", 404),
        ("mode?{of}&instance=a&mode=off", 400),
        ("weight?{of}&instance=a&weight=0", 400),
    ] {
        assert_eq!(
            member.change("PUT", &format!("/api/{}", path.replace("{of}", of)), "").await.status,
            status,
            "{path}"
        );
    }
}

#[tokio::test]
async fn a_session_is_shown_with_its_nodes_and_can_be_ended() {
    let member = open().await;
    let mut locks = LocksClient::connect(member.address()).await.expect("the port is open");
    let acquire =
        AcquireRequest { path: "/locks/nightly".into(), ttl_ms: 30_000, ..AcquireRequest::default() };
    locks.acquire(acquire).await.expect("the lock is free");
    let sessions = member.get("/api/sessions").await.json();
    assert!(sessions["sessions"][0]["silent_ms"].is_u64(), "a new session has an idle time: {sessions}");
    assert_eq!(sessions["sessions"][0]["locks"], 1, "{sessions}");
    let id = sessions["sessions"][0]["id"].as_str().expect("an id").to_owned();
    let nodes = member.get(&format!("/api/session?id={id}")).await.json();
    assert!(nodes["nodes"][0].as_str().is_some_and(|node| node.starts_with("/locks/nightly/")), "{nodes}");
    member.change("DELETE", &format!("/api/session?id={id}"), "").await.json();
    assert_eq!(member.get("/api/sessions").await.json()["count"], 0);
    assert_eq!(member.change("DELETE", "/api/session?id=12", "").await.status, 400);
}

/// Requests a console API route as server-sent events, as a browser's `EventSource` does, and checks that a
/// new event arrives when the route's response changes.
#[tokio::test]
async fn an_event_stream_resends_a_response_when_it_changes() {
    let member = open().await;
    let follow = async |path: &str| {
        let mut stream = TcpStream::connect(("127.0.0.1", member.console)).await.expect("the port is open");
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("sent");
        stream
    };
    let receive_next = async |stream: &mut TcpStream, expected: &str| {
        let mut text_so_far = String::new();
        while !text_so_far.contains(expected) {
            let mut part = [0; 4096];
            let length =
                timeout(WAIT_TIMEOUT, stream.read(&mut part)).await.expect("no timeout").expect("open");
            assert!(length > 0, "the stream ended: {text_so_far}");
            text_so_far += &String::from_utf8_lossy(&part[..length]);
        }
        text_so_far
    };
    let mut stream = follow("/api/children?path=/").await;
    let first = receive_next(&mut stream, "data: {").await;
    assert!(first.contains("text/event-stream") && first.contains("content-security-policy"), "{first}");
    member.change("POST", "/api/node?path=/new", "").await.json();
    receive_next(&mut stream, "\"new\"").await;
    let mut rejected = follow("/api/children?path=/nothing").await;
    receive_next(&mut rejected, "HTTP/1.1 404").await;
}
