//! Tests writes and queries through the web console. A write is accepted only if it comes from the console's
//! own origin, the caller has permission, and the request names the current state of the object that it
//! modifies.

use quorate_proto::v1::locks_client::LocksClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::{Acl, AclEntry, AcquireRequest, CreateMode, Instance, RegisterRequest};
use quorate_transport::security::AdminAccess;
use serde_json::{Value, json};

use crate::console::{Member, Response, start};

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

    async fn changed_zxid(&self, path: &str) -> Value {
        self.get(&format!("/api/node?path={path}")).await.json()["stat"]["changed_zxid"].take()
    }

    async fn set(&self, path: &str, value: &str) {
        let seen = self.changed_zxid(path).await;
        self.change("PUT", &format!("/api/value?path={path}&seen={seen}"), value).await.json();
    }

    /// Previews a deletion, and returns the request that confirms it.
    async fn deletion(&self, path: &str) -> String {
        let preview = self.get(&format!("/api/deletion?path={path}")).await.json();
        format!("/api/node?path={path}&seen={}", preview["seen"].as_str().expect("a fingerprint"))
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
async fn changes_to_an_outdated_node_are_rejected() {
    let member = open().await;
    assert_eq!(member.change("POST", "/api/node?path=/a", "one").await.status, 200);
    let (set, delete) =
        (format!("/api/value?path=/a&seen={}", member.changed_zxid("/a").await), member.deletion("/a").await);
    // The new node has the same version.
    member.change("DELETE", &delete, "").await.json();
    member.change("POST", "/api/node?path=/a", "two").await.json();
    for (method, path, word) in [
        ("PUT", set.as_str(), "conflict with a concurrent change"),
        ("POST", "/api/node?path=/a", "node /a already exists"),
        ("DELETE", delete.as_str(), "conflict with a concurrent change"),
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
    let without_child = member.deletion("/a").await;
    member.change("POST", "/api/node?path=/a/b", "").await.json();
    assert_eq!(member.change("DELETE", &without_child, "").await.status, 409);
    member.change("DELETE", &member.deletion("/a").await, "").await.json();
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
    member.set("/config/billing", "limit = 2").await;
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
    let import = async |query: &str, file: &str| {
        let counts = member.change("POST", &format!("/api/subtree?path=/a{query}"), file).await.json();
        json!([counts["created"], counts["changed"], counts["same"]])
    };
    assert_eq!(import("", &file).await, json!([0, 0, 3]));
    member.set("/a", "2").await;
    member.change("DELETE", &member.deletion("/a/b").await, "").await.json();
    assert_eq!(import("&look=true", &file).await, json!([2, 1, 0]));
    assert_eq!(member.get("/api/node?path=/a/b").await.status, 404, "a dry run must not create nodes");
    // Prepend a byte order mark, as some Windows editors do.
    assert_eq!(import("", &format!("\u{feff}{file}")).await, json!([2, 1, 0]));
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
    let put = async |seen: &Value, value: &str| {
        member.change("PUT", &format!("/api/setting?name=orders.timeout&seen={seen}"), value).await
    };
    let first = put(&json!(0), "1s").await.json()["zxid"].take();
    let second = put(&first, "2s").await.json()["zxid"].take();
    assert_eq!(put(&first, "3s").await.status, 409);
    assert_eq!(put(&json!(0), "3s").await.status, 409);
    let rollback = format!("/api/rollback?name=orders.timeout&seen={second}&to=1&to_seen={first}");
    member.change("POST", &rollback, "").await.json();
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
    let policy = |seen: Value, balancing: &str| {
        json!({"seen": seen, "balancing": balancing, "timeout_ms": "500", "is_zone_aware": true}).to_string()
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
    let seen = set(&policy(json!(0), "ring-hash")).await.json()["zxid"].take();
    assert_eq!(set(&policy(json!(0), "maglev")).await.status, 409);
    assert_eq!(set(&policy(seen, "by-chance")).await.status, 400);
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
