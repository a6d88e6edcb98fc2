//! Tests user accounts, tokens and the cluster-wide access policy, and what the audit log records about them.

use std::time::{Duration, Instant};

use quorate_core::access::acl::digest_id;
use quorate_proto::v1;
use quorate_proto::v1::bulk_client::BulkClient;
use quorate_proto::v1::znodes_client::ZnodesClient;

use crate::grpc_services::connect;
use crate::permission_table::message;
use crate::roles::{create, with};
use crate::shared_cluster::{SharedCluster, shell};
use crate::support::{Member, WAIT_TIMEOUT};

/// Runs `script` as `client` until it exits with `code`.
async fn wait_for_exit_code(cluster: &SharedCluster, client: &str, script: &str, code: i32) {
    let began = Instant::now();
    while cluster.try_as(client, script).await.status.code() != Some(code) {
        assert!(began.elapsed() < WAIT_TIMEOUT, "{script} never exits with {code}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
async fn passwords_and_tokens_authenticate_and_are_audited_without_secrets() {
    let cluster = SharedCluster::start(&[("QUORATE_AUDIT_READS", "true")]);
    let admin = "echo first-secret | quorate user add bob; quorate role grant shop user:bob
        quorate role grant reader digest:eve:right-secret; quorate token create brief --ttl 1s >brief.token";
    cluster.run_as("ann", admin).await;
    // `auth` and `lock` use an SDK session, and the other commands use unary calls.
    let bob = "export QUORATE_AUTH=user:bob:first-secret; quorate auth; quorate lock /retail/lock -- true
        quorate create /retail/bobs; quorate service show shop/web || true; echo second-secret | quorate user passwd bob
        quorate --auth user:bob:second-secret get /retail/bobs";
    assert!(cluster.run_as("pay", bob).await.contains("bob"));
    for denied in [
        "quorate --auth user:bob:first-secret get /retail/bobs",
        "quorate --auth user:nobody:first-secret auth",
        "echo third-secret | quorate user passwd bob",
        "quorate --auth digest:eve:wrong-secret cluster digest",
        "quorate --auth digest:lone-secret create /retail/a",
        "quorate quota set /apps/pay --nodes 9",
        "quorate --auth user:bob:second-secret token create mine",
    ] {
        assert_eq!(cluster.try_as("pay", denied).await.status.code(), Some(6), "{denied}");
    }
    wait_for_exit_code(&cluster, "pay", r#"quorate --auth "token:$(cat brief.token)" auth"#, 6).await;
    crate::shared_cluster::read_all(cluster.console("pay", "GET /api/history?path=/apps/pay", "", ""));
    cluster.run_as("pay", "quorate service list").await;
    wait_for_exit_code(&cluster, "pay", "grep -q list_services audit.log", 0).await;

    let audit = cluster.file("audit.log");
    for expected in [
        r#""granted":["shop user:bob"]"#,
        r#""unverified:bob"],"what":"login","outcome":"AuthFailed""#,
        r#""unverified:eve"],"what":"digest""#,
        "digest:(malformed)",
        r#""what":"discover","path":"/quorate/registry/shop/web""#,
        r#""what":"console","path":"/api/history?path=/apps/pay""#,
    ] {
        assert!(audit.contains(expected), "no {expected} in {audit}");
    }
    let stored = cluster.run_as("ann", "quorate -o json tree /quorate/roles --data").await;
    let token = cluster.file("brief.token");
    for text in [&audit, &stored, &cluster.file("setup.log")] {
        assert!(!text.contains("-secret") && !text.contains(token.trim()), "{text}");
    }
    assert!(stored.contains("$argon2id$"), "{stored}");
}

#[tokio::test]
async fn a_member_without_security_settings_enforces_the_policy() {
    let cluster = SharedCluster::start(&[]);
    let port = crate::ports::free_ports(3);
    let add = format!(
        "quorate policy set --connections any
        quorate tls create-cert --dir members member 2 --host localhost
        quorate cluster add 2 --client 127.0.0.1:{port} --peer 127.0.0.1:{}",
        port + 1
    );
    let printed = cluster.run_as("ann", &add).await;
    assert!(
        printed.contains(r#"default_access = "deny""#) && printed.contains(r#"client_tls = "required""#),
        "{printed}"
    );
    // Keep only what the member needs to join. Its client port is then plaintext, and open by its own settings.
    let is_kept =
        |line: &&str| line.contains(" = ") && !line.contains("_access") && !line.contains("client_tls");
    let settings: Vec<&str> = printed.lines().filter(is_kept).collect();
    let script = format!(
        r#"cat >two.toml <<'END'
{}
END
        (unset "${{!QUORATE_@}}"; exec quorated serve --config two.toml --data-dir two --http-listen 127.0.0.1:{}) >two.log 2>&1 &
        trap 'kill -KILL $!' EXIT
        anonymous() {{ (unset "${{!QUORATE_@}}"; quorate --endpoints 127.0.0.1:{port} --timeout 60s "$@" 2>&1); }}
        anonymous snapshot save all.snap || true
        anonymous --consistency session get /retail || true
        quorate policy set --connections tls
        for _ in $(seq 300); do anonymous sync || break; sleep 0.2; done"#,
        settings.join("\n").replace("member-1", "member-2"),
        port + 2
    );
    let output = cluster.run_as("ann", &script).await;
    for expected in ["needs the role operator", "permission denied: /retail", "access policy requires TLS"] {
        assert!(output.contains(expected), "no {expected} in {output}\n{}", cluster.file("two.log"));
    }
}

#[tokio::test]
async fn commands_report_access_that_continues_or_is_lost() {
    let cluster = SharedCluster::start(&[]);
    cluster.run_as("shop", "quorate service register shop/web a --port 80 --persistent; quorate service export shop/web --to east").await;
    cluster.run_as("ann", "quorate config export shop --to east").await;
    for (client, command, code) in [
        ("ann", "config export shop.key --to east --stop", 2),
        ("ann", "config export shop --to eats --stop", 3),
        ("shop", "service export shop/web --to eats --stop", 3),
        ("shop", "service export shop/web --to east --stop", 0),
        ("shop", "service export shop/web --to east --stop", 3),
    ] {
        assert_eq!(
            cluster.try_as(client, &format!("quorate {command}")).await.status.code(),
            Some(code),
            "{command}"
        );
    }
    let watch = "timeout 60 quorate watch /retail --count 1 2>watch.log &
        logs() { for _ in $(seq 600); do if grep -q \"$1\" watch.log; then return; fi; sleep 0.1; done; exit 1; }
        logs watching
        quorate --endpoints unix:data/admin.sock role revoke shop x509:CN=shop
        logs 'permission denied'
        quorate --endpoints unix:data/admin.sock role grant shop x509:CN=shop
        logs reconnected
        quorate set /retail changed; wait $!";
    assert_eq!(cluster.try_as("shop", watch).await.status.code(), Some(0), "{}", cluster.file("watch.log"));
}

#[tokio::test]
async fn a_bulk_read_hides_password_hashes_even_where_administration_is_open() {
    const ROOT: &str = "Basic cm9vdDpwdw==";
    let id = digest_id(b"root:pw").expect("an id");
    let member = Member::start(&[("--super-digest", &id)]);
    let (channel, holder) = (connect(&member).await, format!("digest:{id}"));
    for node in [create("/quorate", ""), create("/quorate/roles", ""), create("/quorate/roles/web", &holder)]
    {
        ZnodesClient::new(channel.clone()).create(with(node, "authorization", ROOT)).await.expect("created");
    }
    for (authorization, expected) in [(ROOT, Some(holder.as_bytes())), ("", None)] {
        let request = with(message!(BulkReadRequest, path: "/"), "authorization", authorization);
        let nodes = BulkClient::new(channel.clone()).read(request).await.expect("read").into_inner().nodes;
        let role = nodes.iter().find(|node| node.path == "/quorate/roles/web").expect("the role is listed");
        assert_eq!(role.data.as_deref(), expected);
    }
}

#[test]
fn an_admin_can_revoke_access_below_the_disk_reserve() {
    let (port, directory) =
        (crate::ports::free_ports(3), tempfile::tempdir().expect("a temporary directory"));
    // With a reserve of twice the free space, the member stays above a quarter of it.
    let script = format!(
        r#"admin() {{ quorate --endpoints unix:data/admin.sock --timeout 60s "$@"; }}
        retry() {{ for _ in $(seq 300); do if "$@"; then return; fi; sleep 0.2; done; false; }}
        serve() {{
            quorated serve --member-id 1 --data-dir data --disk-reserve-mb "$1" --client-listen 127.0.0.1:{port} \
                --peer-listen 127.0.0.1:{} --http-listen 127.0.0.1:{} >>member.log 2>&1 &
            retry admin sync
        }}
        is_full() {{ quorate --endpoints unix:data/admin.sock --timeout 2s create --sequential /a 2>&1 | grep reserve; }}
        trap 'kill -KILL $!' EXIT
        serve 0
        echo password | admin user add bob; admin token create ci; admin role grant shop token:ci
        kill $!; wait $! || true
        serve $((2 * $(df --output=avail -m . | tail -1)))
        retry is_full
        admin role revoke shop token:ci; admin token revoke ci
        echo another-password | admin user passwd bob; admin user remove bob
        admin role allow shop r /apps --force; admin policy set --default-access deny"#,
        port + 1,
        port + 2
    );
    let output = shell(directory.path(), &script).output().expect("bash runs");
    assert!(output.status.success(), "{output:?}");
}
