//! `cluster check`, metrics and probes report the cluster's actual state during a fault.

use std::process::Command;
use std::time::Duration;

use jepsen_tests::cluster::admin::http_get;
use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use serde_json::Value;
use tokio::time::{Instant, sleep};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `quorate cluster COMMAND`, and returns its exit code and JSON.
fn run(endpoints: &str, command: &str) -> Result<(Option<i32>, Value), Failure> {
    let arguments = ["--endpoints", endpoints, "--output", "json", "cluster", command];
    let output = Command::new(Binaries::find()?.quorate).args(arguments).output()?;
    Ok((output.status.code(), serde_json::from_slice(&output.stdout).unwrap_or_default()))
}

/// Waits until `cluster check` exits with `code` and its findings satisfy `is_expected`.
async fn wait_for_check(
    endpoints: &str,
    code: i32,
    is_expected: impl Fn(&[Value]) -> bool,
) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let (exit, check) = run(endpoints, "check")?;
        if exit == Some(code) && check["findings"].as_array().is_some_and(|findings| is_expected(findings)) {
            println!("after {:.1?}: {}", began.elapsed(), check["findings"][0]["what"]);
            return Ok(());
        }
        assert!(began.elapsed() < TIMEOUT, "exit code {exit:?}: {check}");
        sleep(Duration::from_millis(200)).await;
    }
}

async fn wait_until_healthy(endpoints: &str) -> Result<(), Failure> {
    wait_for_check(endpoints, 0, |_| true).await
}

/// Waits until `cluster check` fails with `cause` for `member`, and reports no problem on any other member.
async fn wait_until_reported(endpoints: &str, member: u64, cause: &str) -> Result<(), Failure> {
    wait_for_check(endpoints, 1, |findings| {
        let mut problems = findings.iter().filter(|finding| finding["severity"] != "note");
        problems.clone().all(|finding| finding["member"] == member)
            && problems.any(|finding| finding["cause"] == cause)
    })
    .await
}

async fn wait_for_metric(cluster: &Cluster, member: u64, expected: &str) {
    let began = Instant::now();
    loop {
        let (_, metrics) =
            http_get(&cluster.member(member).http, "/metrics").await.expect("the member serves /metrics");
        if metrics.lines().any(|line| line == expected) {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "no {expected} in {metrics}");
        sleep(Duration::from_millis(200)).await;
    }
}

fn socket(cluster: &Cluster, member: u64) -> String {
    format!("unix:{}", cluster.member(member).data_dir.join("admin.sock").display())
}

#[test]
fn a_frozen_leader_is_reported_when_it_is_the_first_endpoint() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let frozen = cluster.leader().await?;
        let other = frozen % 3 + 1;
        let endpoints = format!("{},{}", cluster.member(frozen).client, cluster.member(other).client);
        wait_until_healthy(&endpoints).await?;
        cluster.pause(frozen)?;
        wait_until_reported(&endpoints, frozen, "unreachable").await?;
        let finding = format!(
            r#"quorate_cluster_findings{{cause="unreachable",member="{frozen}",severity="critical"}} 1"#
        );
        wait_for_metric(&cluster, other, &finding).await;
        wait_for_metric(&cluster, other, "quorate_cluster_spare_voters 0").await;
        cluster.resume(frozen)?;
        wait_until_healthy(&endpoints).await?;
        wait_for_metric(&cluster, other, "quorate_cluster_healthy 1").await;
        Ok(())
    })
}

#[test]
fn a_running_member_reports_that_it_was_removed() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(4)).await?;
        let removed = cluster.leader().await? % 4 + 1;
        let remaining = socket(&cluster, removed % 4 + 1);
        wait_until_healthy(&remaining).await?;
        assert!(cluster.quorate(&["cluster", "remove", &removed.to_string()]).await?.status.success());
        wait_until_reported(&cluster.member(removed).client, removed, "removed").await?;
        wait_until_healthy(&remaining).await
    })
}

#[test]
fn a_single_member_is_healthy_and_a_dead_observer_is_a_warning() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1)).await?;
        let endpoint = cluster.member(1).client.clone();
        wait_until_healthy(&endpoint).await?;
        let observer = cluster.add_slot(2, true)?;
        let (peer, client) = (observer.peer.clone(), observer.client.clone());
        let add = ["cluster", "add", "2", "--peer", &peer, "--client", &client];
        assert!(cluster.quorate(&add).await?.status.success());
        wait_for_check(&endpoint, 1, |findings| {
            findings[0]["severity"] == "warning" && findings[0]["member"] == 2
        })
        .await
    })
}
