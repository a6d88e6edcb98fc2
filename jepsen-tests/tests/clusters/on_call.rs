//! Each test causes a problem, and finds its culprit in the output of one command, as a table and as JSON.

use std::time::Duration;

use jepsen_tests::cluster::admin::exchange;
use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::recipes::{Lock, ReadWriteLock, Semaphore};
use quorate::{AclEntry, Client, Credential, Permissions};
use serde_json::{Value, json};

use crate::cli::output;
use crate::support::wait_until;

async fn run_json(cluster: &Cluster, arguments: &[&str]) -> Value {
    let printed = cluster.quorate(&[&["-o", "json"], arguments].concat()).await.expect("the CLI runs");
    serde_json::from_slice(&printed.stdout).unwrap_or_else(|_| panic!("{arguments:?}: {printed:?}"))
}

async fn connect_as(cluster: &Cluster, member: u64, user: &str) -> Result<Client, Failure> {
    let credential: Credential = format!("digest:{user}:secret").parse()?;
    let builder = Client::builder().endpoints([cluster.member(member).client.clone()]).credential(credential);
    Ok(builder.session_timeout(Duration::from_secs(4)).connect().await?)
}

fn log_of(cluster: &Cluster, id: u64) -> String {
    std::fs::read_to_string(&cluster.member(id).log).expect("the log is readable")
}

fn row<'a>(rows: &'a Value, name: &str) -> &'a Value {
    let found = rows.as_array().expect("a list").iter().find(|row| row["name"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {rows}"))
}

#[test]
fn top_names_the_busy_clients_and_paths_of_all_members() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(3)).await?;
        let (reader, writer) = (connect_as(&cluster, 2, "ann").await?, connect_as(&cluster, 3, "bob").await?);
        writer.ensure_path("/app/hot/key").await?;
        let private = AclEntry { permissions: Permissions::ALL, scheme: "auth".into(), id: String::new() };
        writer.create("/payroll", "").acl(vec![private]).await?;
        let mut watch = reader.watch("/app/hot/key").await?;
        let load = async {
            loop {
                writer.set("/app/hot/key", vec![0; 1000]).await?;
                writer.exists("/payroll/ann").await?;
                watch.next().await;
                for _ in 0..3 {
                    reader.exists("/app/hot/key").await?;
                }
            }
        };
        let top = ["top", "--duration", "1s"];
        let measure = async { (run_json(&cluster, &top).await, output(&cluster, &top).await) };
        let (top, table) = tokio::select! {
            failed = load => return failed,
            measured = measure => measured,
        };
        let (ann, bob) = (&top["clients"][0], row(&top["clients"], "127.0.0.1 digest:bob"));
        assert_eq!(
            (&ann["name"], &top["paths"][0]["name"]),
            (&json!("127.0.0.1 digest:ann"), &json!("/app/hot"))
        );
        assert!(ann["events"].as_u64() > Some(0) && ann["writes"] == 0, "{top}");
        assert_eq!(bob["bytes"].as_u64(), bob["writes"].as_u64().map(|writes| 1000 * writes), "{top}");
        assert!(row(&top["paths"], "/payroll/ann")["reads"].as_u64() > Some(0));
        assert!(table.contains("digest:ann") && table.contains("/app/hot"), "{table}");
        Ok(())
    })
}

#[test]
fn events_survive_a_restart_and_are_read_without_a_quorum() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let has = async |cluster: &Cluster, kind: &str, member: u64, resolved: bool| {
            let listed = run_json(cluster, &["cluster", "events"]).await;
            let is_meant = |event: &&Value| {
                event["kind"] == kind && event["member"] == member && event["resolved"] == resolved
            };
            listed["events"].as_array().expect("a list").iter().filter(is_meant).count()
        };
        for leader in ["2", "1"] {
            output(&cluster, &["cluster", "transfer", leader]).await;
        }
        cluster.kill(3)?;
        wait_until("the loss is recorded", async || has(&cluster, "unreachable", 3, false).await > 0).await;
        cluster.restart(3).await?;
        wait_until("the return is recorded", async || has(&cluster, "unreachable", 3, true).await > 0).await;
        cluster.remove_running(3).await?;
        wait_until("the removal is logged", async || log_of(&cluster, 1).contains("member 3 was removed"))
            .await;
        wait_until("it is merged", async || {
            output(&cluster, &["cluster", "events"]).await.contains("1,2      member 3 was removed")
        })
        .await;
        assert_eq!(has(&cluster, "removed", 3, false).await, 1);

        [1, 2].into_iter().try_for_each(|id| cluster.kill(id))?;
        cluster.launch(1)?;
        let mut table = String::new();
        wait_until("the member responds", async || {
            table = output(&cluster, &["cluster", "events"]).await;
            table.contains("member 3 was removed")
        })
        .await;
        assert!(
            table.contains("a transfer was requested") && table.contains("member 2 is not included"),
            "{table}"
        );
        Ok(())
    })
}

#[test]
fn locks_of_every_kind_show_their_holders_and_can_be_broken() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options { consul: true, ..Options::members(1) }).await?;
        let (ann, bob) = (connect_as(&cluster, 1, "ann").await?, connect_as(&cluster, 1, "bob").await?);
        let _held = Lock::new(&ann, "/l/exclusive").acquire().await?;
        let (shared, semaphore) =
            (ReadWriteLock::new(&ann, "/l/shared"), Semaphore::new(&ann, "/l/semaphore", 2));
        let _held = (
            shared.read().await?,
            shared.read().await?,
            semaphore.acquire().await?,
            semaphore.acquire().await?,
        );
        let put = async |path: &str, body: &str| {
            let request = format!(
                "PUT /v1/{path} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
            // The Consul frontend takes the ZooKeeper frontend's port.
            let response = exchange(&cluster.member(1).zookeeper, &request).await.expect("a response");
            serde_json::from_str::<Value>(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
        };
        let session = put("session/create", r#"{"TTL": "10m"}"#).await;
        assert_eq!(
            put(&format!("kv/vault?acquire={}", session["ID"].as_str().expect("an id")), "").await,
            true
        );

        let private = AclEntry { permissions: Permissions::ALL, scheme: "auth".into(), id: String::new() };
        ann.create("/payroll", "").acl(vec![private]).await?;
        let _private = Lock::new(&ann, "/payroll").acquire().await?;
        assert_eq!(run_json(&cluster, &["locks", "/payroll"]).await["locks"][0]["holders"], 1);

        let waiter = Lock::new(&bob, "/l/exclusive");
        let inspect = async {
            let expected = json!([
                ["exclusive", 1, 1],
                ["semaphore", 2, 1],
                ["shared", 2, 1],
                ["exclusive", 1, 0],
                ["consul", 1, 0]
            ]);
            let mut locks = Vec::new();
            wait_until("all waiters are listed", async || {
                locks = run_json(&cluster, &["locks"]).await["locks"].as_array().expect("a list").clone();
                let summary = |lock: &Value| json!([lock["kind"], lock["holders"], lock["waiters"]]);
                locks.iter().map(summary).collect::<Value>() == expected
            })
            .await;
            let table = output(&cluster, &["locks", "/l/exclusive"]).await;
            let lines: Vec<&str> = table.lines().skip(1).take(2).collect();
            assert!(lines[0].contains("holds") && lines[0].contains("127.0.0.1 digest:ann"), "{table}");
            assert!(
                lines[1].contains("waits") && lines[1].contains("digest:bob") && !table.contains("shared"),
                "{table}"
            );
            output(&cluster, &["session", "close", locks[0]["queue"][0]["session"].as_str().expect("an id")])
                .await
        };
        let (closed, acquired, ..) =
            tokio::join!(inspect, waiter.acquire(), shared.write(), semaphore.acquire());
        assert!(acquired.is_ok(), "{closed}");
        Ok(())
    })
}

#[test]
fn a_session_names_its_client_in_the_list_and_when_it_expires() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let leader = cluster.leader().await?;
        let follower = leader % 3 + 1;
        let _client = connect_as(&cluster, follower, "ann").await?;
        let session = run_json(&cluster, &["session", "list"]).await["sessions"][0].take();
        assert_eq!(
            (&session["address"], &session["identities"]),
            (&json!("127.0.0.1"), &json!(["digest:ann"]))
        );
        assert!(output(&cluster, &["session", "list"]).await.contains("127.0.0.1 digest:ann"));
        cluster.kill(follower)?;
        wait_until("the session expires", async || log_of(&cluster, leader).contains("session timed out"))
            .await;
        let log = log_of(&cluster, leader);
        let line = log.lines().find(|line| line.contains("session timed out")).expect("it was logged");
        let facts = ["127.0.0.1 digest:ann", &format!("member={follower}"), "last_heartbeat_ms="];
        assert!(facts.iter().all(|fact| line.contains(fact)), "{line}");
        Ok(())
    })
}

#[test]
fn a_slow_disk_is_named_by_the_log_of_slow_requests_and_by_the_check() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options { faults: true, ..Options::members(1) }).await?;
        let client = connect_as(&cluster, 1, "ann").await?;
        cluster.faults(1)?.slow_sync(Duration::from_millis(600))?;
        client.create("/slow", "").await?;
        wait_until("the request is logged", async || log_of(&cluster, 1).contains("a request was slow"))
            .await;
        let log = log_of(&cluster, 1);
        let line = log.lines().find(|line| line.contains("a request was slow")).expect("it was logged");
        assert!(["digest:ann", "/slow", "the disk"].iter().all(|fact| line.contains(fact)), "{line}");
        wait_until("the check warns", async || {
            run_json(&cluster, &["cluster", "check"]).await["findings"][0]["cause"] == "slow_disk"
        })
        .await;
        Ok(())
    })
}
