//! Tests that two teams of a [shared cluster](crate::shared_cluster) are isolated. The team `pay` tries every
//! RPC, ZooKeeper operation and HTTP route on the data of the team `shop`, and must neither change nor see
//! it.

use quorate_proto::v1;
use quorate_proto::v1::registry_client::RegistryClient;
use tonic::Code;

use self::Outcome::{Denied, Filtered, NotFound};
use crate::permission_table::{Needs, Row, SECRET, instance, message, of_web, rows};
use crate::permissions::{call, is_denied};
use crate::shared_cluster::{SharedCluster, in_subtree, read_all, setup_script};
use crate::support::has;
use crate::zookeeper_permissions::{self, WithoutRole, is_no_auth, operations};

/// A shell script that creates the data of the team `shop`. Values and names that the other team must not see
/// contain [`SECRET`], so that a leak is easy to detect.
const SHOP: &str =
    "quorate create /retail/gone secret; quorate set /retail secret; quorate create /retail/secret
    quorate create -p /retail/lock/lock-0000000000 secret
    quorate config put shop.key secret; quorate config put shop.secret secret
    quorate service register shop/web secret --address 10.0.0.1 --port 80 --zone secret --persistent
    quorate service register shop/web known --address 10.0.0.2 --port 80 --generation 7 --persistent
    quorate service register shop/secret a --address 10.0.0.3 --port 80 --persistent
    quorate service export shop/web --to west";

/// CLI commands that must be denied to the team `pay`, because they would give it control of shared resources
/// or access to another team's data.
const DENIED_COMMANDS: [&str; 16] = [
    "acl set / auth::cdrwa",
    "acl set /quorate auth::cdrwa",
    "acl set /quorate/registry auth::cdrwa",
    "acl set /quorate/config auth::cdrwa",
    "create /elsewhere",
    "create /quorate/config/shop.new",
    "set /quorate x",
    "get /apps",
    "delete -r /quorate",
    "config get shop.key",
    "config put shop.key x",
    "config export shop.key --to west",
    "service register default/web a --address 10.0.0.4 --port 80 --persistent",
    "quota set /apps/pay --nodes none",
    "role allow pay r /retail",
    "team create other x509:CN=pay",
];

/// The expected result when one team requests another team's data through a route of the web console.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The route responds with HTTP status 403.
    Denied,
    /// The route succeeds, but its response contains none of the other team's data.
    Filtered,
    /// The route responds as if the data did not exist.
    NotFound,
}

/// The query string that the test appends to requests to the web console. It refers to the data of the team
/// `shop`. All routes can share it, because each ignores the parameters that it does not take.
const QUERY: &str = "path=/retail&namespace=shop&service=web&instance=known&mode=draining&weight=2&key=a&text=e\
                     &seen=1&name=shop.key&to=1&to_seen=1&id=0x1";

/// Every route of the web console, as (method and path, request body, expected outcome for a caller from
/// another team).
const CONSOLE_ROUTES: [(&str, &str, Outcome); 41] = [
    ("GET /api/me", "", Filtered),
    ("POST /api/login", "shop:guessed", Filtered),
    ("DELETE /api/login", "", Filtered),
    ("GET /api/cluster", "", Denied),
    ("GET /api/samples", "", Denied),
    ("POST /api/leader", "", Denied),
    ("GET /api/upgrade", "", Denied),
    ("POST /api/upgrade", "", Denied),
    ("GET /api/children", "", Denied),
    ("GET /api/node", "", Denied),
    ("POST /api/node", "x", Denied),
    ("GET /api/deletion", "", Denied),
    ("DELETE /api/node", "", Denied),
    ("GET /api/value", "", Denied),
    ("PUT /api/value", "x", Denied),
    ("GET /api/decoded", "", Denied),
    ("GET /api/watchers", "", Denied),
    ("GET /api/history", "", Filtered),
    ("GET /api/search", "", Denied),
    ("GET /api/sizes", "", Denied),
    ("GET /api/subtree", "", Denied),
    ("POST /api/subtree", r#"{"nodes":[{"path":"/a","value":"x"}]}"#, Denied),
    ("GET /api/services", "", Filtered),
    ("GET /api/service", "", Denied),
    ("PUT /api/mode", "", Denied),
    ("PUT /api/weight", "", Denied),
    ("PUT /api/policy", "{}", Denied),
    ("GET /api/ring", "", Denied),
    ("GET /api/owner", "", Denied),
    ("GET /api/moves", "", Denied),
    ("GET /api/locks", "", Filtered),
    ("GET /api/lock", "", Denied),
    ("GET /api/sessions", "", Filtered),
    ("GET /api/session", "", NotFound),
    ("DELETE /api/session", "", Denied),
    ("GET /api/events", "", Denied),
    ("GET /api/top", "", Filtered),
    ("GET /api/settings", "", Filtered),
    ("GET /api/setting", "", Denied),
    ("PUT /api/setting", "x", Denied),
    ("POST /api/rollback", "", Denied),
];

/// The JSON body with which the team `shop` registers a service through Consul's API. All teams in this test
/// connect from one IP address, so Consul's catalog shows their services on the same node.
const CONSUL_SERVICE: &str =
    r#"{"Name": "secret", "ID": "known", "Check": {"TTL": "1h", "Status": "passing"}}"#;

/// The routes of the Consul port: a method, the route below `/v1/`, the rest of the URL, a body and the status.
/// `SESSION` stands for the id of a session of the team `shop`.
const CONSUL_ROUTES: [(&str, &str, &str, &str, u16); 38] = [
    ("GET", "kv/", "shop?recurse&ns=default", "", 404),
    ("PUT", "txn", "?ns=default", r#"[{"KV": {"Verb": "delete-tree", "Key": "shop"}}]"#, 403),
    ("PUT", "session/create", "?ns=default", r#"{"TTL": "1h"}"#, 200),
    ("PUT", "session/renew/", "SESSION?ns=default", "", 403),
    ("PUT", "session/destroy/", "SESSION?ns=default", "", 403),
    ("GET", "session/info/", "00000000-0000-0001-0000-000000000000?ns=default", "", 200),
    ("GET", "session/node/", "127.0.0.1?ns=default", "", 200),
    ("GET", "session/list", "?ns=default", "", 200),
    ("PUT", "agent/service/register", "", r#"{"Name": "web"}"#, 403),
    ("PUT", "agent/service/deregister/", "known", "", 403),
    ("PUT", "agent/service/maintenance/", "known?enable=true", "", 403),
    ("PUT", "agent/check/register", "", r#"{"Name": "extra", "ServiceID": "known", "TTL": "1h"}"#, 403),
    ("PUT", "agent/check/deregister/", "service:known", "", 403),
    ("PUT", "agent/check/update/", "service:known", r#"{"Status": "warning"}"#, 403),
    ("PUT", "agent/check/pass/", "service:known", "", 403),
    ("PUT", "agent/check/warn/", "service:known", "", 403),
    ("PUT", "agent/check/fail/", "service:known", "", 403),
    ("GET", "agent/self", "", "", 200),
    ("GET", "agent/services", "", "", 200),
    ("GET", "agent/service/", "known", "", 403),
    ("GET", "agent/checks", "", "", 200),
    ("GET", "agent/members", "", "", 403),
    ("GET", "agent/health/service/id/", "known", "", 403),
    ("GET", "agent/health/service/name/", "secret", "", 403),
    ("PUT", "catalog/register", "", r#"{"Node": "db", "Address": "192.0.2.1"}"#, 403),
    ("PUT", "catalog/deregister", "", r#"{"Node": "127.0.0.1", "ServiceID": "known"}"#, 403),
    ("GET", "catalog/datacenters", "", "", 200),
    ("GET", "catalog/services", "", "", 200),
    ("GET", "catalog/service/", "web", "", 403),
    ("GET", "catalog/nodes", "", "", 200),
    ("GET", "catalog/node/", "127.0.0.1", "", 200),
    ("GET", "catalog/node-services/", "127.0.0.1", "", 200),
    ("GET", "health/node/", "127.0.0.1", "", 200),
    ("GET", "health/service/", "web", "", 403),
    ("GET", "health/checks/", "secret", "", 200),
    ("GET", "health/state/", "any", "", 200),
    ("GET", "status/leader", "", "", 200),
    ("GET", "status/peers", "", "", 403),
];

/// The routes of the HTTP port, which serves metrics and health probes without authentication.
const HTTP_ROUTES: [&str; 8] = [
    "/metrics",
    "/healthz",
    "/readyz",
    "/commands/ruok",
    "/commands",
    "/commands/",
    "/commands/{*name}",
    "/v1/prometheus/targets",
];

#[test]
fn every_http_route_has_a_row() {
    let console = include_str!("../../console/src/lib.rs").replace("logins::ROUTE", "\"/api/login\"");
    let route = |line: &str| {
        let (method, rest) = line.trim().strip_prefix("(\"")?.split_once("\", \"")?;
        Some(format!("{method} {}", rest.split_once('"')?.0))
    };
    let routes: Vec<String> = console.lines().filter_map(route).collect();
    assert_eq!(routes, CONSOLE_ROUTES.map(|(route, ..)| route), "give each route a row, in the same order");
    let http = include_str!("../../src/http/mod.rs").split(".route(\"").skip(1);
    let routes: Vec<&str> = http.filter_map(|rest| rest.split('"').next()).collect();
    assert_eq!(routes, HTTP_ROUTES, "give each route a row, in the same order");
    let consul = include_str!("../../consul/src/routes.rs").lines();
    let routes: Vec<&str> = consul
        .filter_map(|line| Some(line.trim().strip_prefix("(\"")?.split_once("\", Endpoint::")?.0))
        .collect();
    assert_eq!(routes, CONSUL_ROUTES.map(|(_, route, ..)| route), "give each route a row, in the same order");
}

#[test]
fn the_setup_takes_at_most_15_commands() {
    // The configuration file is part of one command, and the loop runs three.
    let commands = setup_script().lines().filter(|line| !line.contains(" = ") && *line != "END");
    assert!(commands.count() + 2 <= 15);
}

#[tokio::test]
async fn a_team_can_neither_change_nor_see_what_another_team_stores() {
    let cluster = SharedCluster::start(&[]);
    cluster.run_as("shop", SHOP).await;
    let registered = cluster.consul("shop", "PUT /v1/agent/service/register", CONSUL_SERVICE);
    assert!(cluster.consul("shop", "GET /v1/agent/services", "").contains(SECRET), "{registered}");
    let stored = cluster.consul("shop", "PUT /v1/kv/shop/key?ns=default", SECRET);
    assert!(stored.contains("true"), "{stored}");
    let created =
        cluster.consul("shop", "PUT /v1/session/create?ns=default", r#"{"Name": "secret", "TTL": "1h"}"#);
    let session = created.split('"').skip_while(|part| *part != "ID").nth(2).expect("a session's id");
    let everything = "quorate --endpoints unix:data/admin.sock tree / --data";
    let before = cluster.run_as("ann", everything).await;
    let mut leaks = Vec::new();

    let channel = cluster.channel("pay").await;
    let guessed = v1::Lease {
        session_id: 1,
        password: vec![0; 16].into(),
        path: "/retail/lock".into(),
        token: 1,
        ..Default::default()
    };
    for row in rows(&guessed) {
        let row = Row { request: in_subtree(&row.request).into(), ..row };
        let response = call(&channel, &row).await;
        let is_right = match row.call.strip_prefix("quorate.v1.Cluster/") {
            // These show a team its own share.
            Some(
                "ListQuotas" | "ListSubtreeQuotas" | "ListSessions" | "DescribeSessions" | "ListLocks"
                | "Top",
            ) => response.as_ref().is_ok_and(|shown| !has(shown, b"shop") && !has(shown, b"retail")),
            Some("GetSession") => {
                response.as_ref().is_err_and(|status| status.message().contains("no such session"))
            }
            // Under a watch quota, a watch on an unreadable path is rejected instead of staying silent.
            _ => is_denied(row.needs, &response) || is_denied(Needs::PathRole, &response),
        };
        if !is_right {
            leaks.push(format!("{}: {response:?}", row.call));
        }
    }
    // The error for a conflict would reveal the generation of the registered instance.
    for ttl_ms in [0_u32, 40_000] {
        let conflicting = of_web!(RegisterRequest, instance: instance("known"), ttl_ms: ttl_ms);
        let response = RegistryClient::new(channel.clone()).register(conflicting).await;
        if !response.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied) {
            leaks.push(format!("a conflicting registration: {response:?}"));
        }
    }
    for (code, request, expected) in operations() {
        let response =
            zookeeper_permissions::call(&mut cluster.zookeeper("pay"), code, &in_subtree(&request));
        if expected == WithoutRole::Denied && !is_no_auth(&response) || has(&response.body, SECRET.as_bytes())
        {
            leaks.push(format!("opcode {code}: {response:?}"));
        }
    }
    for (route, body, expected) in CONSOLE_ROUTES {
        // Creating a node needs a path that does not exist.
        let query = if route == "POST /api/node" { "path=/retail/new" } else { QUERY };
        let response = read_all(cluster.console("pay", &format!("{route}?{query}"), "", body));
        let status = match expected {
            Denied => "HTTP/1.1 403",
            Filtered => "HTTP/1.1 20",
            NotFound => "HTTP/1.1 404",
        };
        if !response.starts_with(status) || response.contains(SECRET) {
            leaks.push(format!("{route}: {response}"));
        }
    }
    // A different response for a service without instances would reveal which services have some.
    for route in ["GET /api/ring", "GET /api/owner", "GET /api/moves"] {
        let request = format!("{route}?{}", QUERY.replace("service=web", "service=unused"));
        let response = read_all(cluster.console("pay", &request, "", ""));
        if !response.starts_with("HTTP/1.1 403") {
            leaks.push(format!("{request}: {response}"));
        }
    }
    for (method, route, rest, body, status) in CONSUL_ROUTES {
        let rest = rest.replace("SESSION", session);
        let response = cluster.consul("pay", &format!("{method} /v1/{route}{rest}"), body);
        if !response.starts_with(&format!("HTTP/1.1 {status}")) || response.contains(SECRET) {
            leaks.push(format!("{route}: {response}"));
        }
    }
    for route in HTTP_ROUTES {
        let response = cluster.page(&route.replace("{*name}", "stat"));
        if !response.starts_with("HTTP/1.1 200") || response.contains(SECRET) {
            leaks.push(format!("{route}: {response}"));
        }
    }
    for command in DENIED_COMMANDS {
        let output = cluster.try_as("pay", &format!("quorate {command}")).await;
        if output.status.code() != Some(6) {
            leaks.push(format!("{command}: {output:?}"));
        }
    }
    let listed =
        cluster.run_as("pay", "quorate tree / --data; quorate config list; quorate service list").await;
    assert!(listed.contains("pay") && !listed.contains("shop") && !listed.contains("retail"), "{listed}");
    assert!(leaks.is_empty(), "{leaks:#?}");
    assert_eq!(cluster.run_as("ann", everything).await, before);

    // A team can lock itself out, and the admin can repair that over the network.
    cluster.run_as("pay", "quorate acl set /apps/pay ip:10.9.9.9:r; ! quorate get /apps/pay").await;
    let explained = cluster.run_as("ann", "quorate role check x509:CN=pay /apps/pay").await;
    assert!(explained.contains("not granted by the ACL of /apps/pay"), "{explained}");
    cluster.run_as("ann", "quorate acl set /apps/pay world:anyone:cdrwa").await;
    cluster.run_as("pay", "quorate get /apps/pay").await;
}
