//! Members that take their ids from the cluster: `cluster reconcile`, `cluster can-stop` and the initial access.

use std::time::{Duration, Instant};

use jepsen_tests::cluster::{Cluster, Options, admin};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate_proto::v1::ReconcileRequest;
use quorate_proto::v1::cluster_client::ClusterClient;

use crate::cli::{self, until_printed};

const TIMEOUT: Duration = Duration::from_secs(60);

fn prepare(options: Options) -> Result<Cluster, Failure> {
    let mut cluster = Cluster::prepare(options)?;
    cluster.ids().into_iter().for_each(|id| cluster.omit_id(id));
    Ok(cluster)
}

/// Runs a command that must exit with `code` and print `text`.
async fn expect(cluster: &Cluster, line: &str, code: i32, text: &str) {
    let printed = cli::expect(cluster, code, line).await;
    assert!(printed.contains(text), "{line}: {printed}");
}

async fn until_contains(text: &str, read: impl AsyncFn() -> String) {
    let started = Instant::now();
    loop {
        let found = read().await;
        if found.contains(text) {
            return;
        }
        assert!(started.elapsed() < TIMEOUT, "expected {text:?} in {found:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn until_waiting(cluster: &Cluster, id: u64, reason: &str) {
    until_contains(reason, async || {
        format!("{:?}", admin::http_get(&cluster.member(id).http, "/readyz").await)
    })
    .await;
}

fn reconcile(cluster: &Cluster, ids: &[u64], more: &str) -> String {
    format!("cluster reconcile {}{more}", cluster.peer_list(ids))
}

#[test]
fn only_an_empty_member_is_replaced_and_only_on_request() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = prepare(Options::members(3))?;
        cluster.launch_all().await?;
        expect(&cluster, "cluster can-stop 1 --wait 1m", 0, "can stop").await;
        expect(&cluster, "cluster can-stop 9", 3, "no member").await;
        cluster.kill(3)?;
        expect(&cluster, &reconcile(&cluster, &[1, 2, 3], ""), 0, "member 3 does not respond").await;
        expect(&cluster, "cluster can-stop 1", 1, "cannot stop").await;
        expect(&cluster, "cluster can-stop 3", 0, "already down").await;
        expect(&cluster, &reconcile(&cluster, &[1, 2], ""), 2, "--allow-fewer-than-three").await;
        let typo = cluster.member(3).client.clone();
        expect(&cluster, &reconcile(&cluster, &[1, 2], &format!(",{typo} --wait 0s")), 5, &typo).await;

        cluster.launch_empty(Some(3))?;
        until_waiting(&cluster, 4, "not in the cluster yet").await;
        expect(&cluster, &reconcile(&cluster, &[1, 2, 4], " --dry-run"), 0, "replacing member 3").await;
        cluster.kill(2)?;
        expect(&cluster, &reconcile(&cluster, &[1, 2, 4], " --wait 0s --timeout 2s"), 5, "unavailable").await;
        cluster.restart(2).await?;
        assert_eq!(
            admin::status(&cluster.member(1).client).await.expect("the member responds").members.len(),
            3
        );
        cluster.reconcile(&[1, 2, 4]).await?;
        cluster.kill(4)?;
        cluster.restart(4).await?;
        assert_eq!(admin::status(&cluster.member(4).client).await.expect("the member responds").member_id, 4);
        Ok(())
    })
}

#[test]
fn empty_members_do_not_bootstrap_beside_a_peer_that_is_down_or_has_data() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = prepare(Options::members(3))?;
        cluster.launch_all().await?;
        (1..=3).try_for_each(|id| cluster.kill(id))?;
        for id in [1, 2] {
            cluster.wipe(id)?;
            cluster.launch(id)?;
        }
        until_waiting(&cluster, 1, &format!("waiting for {}", cluster.member(3).peer)).await;
        cluster.launch(3)?;
        until_waiting(&cluster, 1, "not in the cluster yet").await;
        Ok(())
    })
}

#[test]
fn removed_members_return_under_new_ids_whether_they_were_running_or_not() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = prepare(Options::members(3))?;
        cluster.launch_all().await?;
        cluster.kill(3)?;
        let leader = cluster.leader().await?;
        let shrink = reconcile(&cluster, &[3 - leader], " --allow-fewer-than-three");
        expect(&cluster, &shrink, 0, "matches").await;
        cluster.launch(3)?;
        for id in [leader, 3] {
            until_waiting(&cluster, id, "not in the cluster yet").await;
            assert!(cluster.member(id).data_dir.join("removed/log").is_dir());
        }
        expect(&cluster, &reconcile(&cluster, &[1, 2, 3], ""), 0, "matches").await;
        assert_eq!(admin::status(&cluster.member(3).client).await.expect("the member responds").member_id, 5);
        Ok(())
    })
}

#[test]
fn a_removed_member_does_not_bootstrap_another_cluster() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = prepare(Options::members(2))?;
        cluster.launch_all().await?;
        expect(&cluster, &reconcile(&cluster, &[1], " --allow-fewer-than-three"), 0, "matches").await;
        until_waiting(&cluster, 2, "not in the cluster yet").await;
        cluster.kill(1)?;
        cluster.wipe(1)?;
        cluster.launch(1)?;
        until_waiting(&cluster, 1, "the first start needs all initial members").await;
        until_waiting(&cluster, 2, "this member was removed").await;
        Ok(())
    })
}

#[test]
fn concurrent_runs_that_disagree_keep_three_voters() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(4)).await?;
        let leader = cluster.leader().await?;
        let client = ClusterClient::new(
            admin::channel(&cluster.member(leader).client).await.expect("the member responds"),
        );
        let calls = cluster.ids().into_iter().filter(|id| *id != leader).map(|surplus| {
            let voters = cluster.ids().into_iter().filter(|id| *id != surplus);
            let voters = voters.map(|id| cluster.member(id).peer.clone()).collect();
            let mut client = client.clone();
            async move { client.reconcile(ReconcileRequest { voters, ..Default::default() }).await }
        });
        let responses = futures_util::future::join_all(calls).await;
        assert_eq!(
            admin::status(&cluster.member(leader).client).await.expect("the member responds").members.len(),
            3,
            "{responses:?}"
        );
        Ok(())
    })
}

#[test]
fn the_initial_access_applies_once_and_a_difference_is_reported() -> Result<(), Failure> {
    run_local(async {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, "first-password\n")?;
        let options = Options::members(3).flag("--initial-default-access", "deny");
        let mut cluster =
            Cluster::start(options.flag("--initial-admin-password-file", file.path().display())).await?;
        expect(&cluster, "create /anonymous", 6, "denied").await;
        expect(&cluster, "--auth user:admin:first-password policy set --default-access allow", 0, "").await;
        std::fs::write(&file, "second-password")?;
        cluster.kill(1)?;
        cluster.restart(1).await?;
        expect(&cluster, "create /anonymous", 0, "").await;
        for key in ["initial_default_access", "initial_admin_password_file"] {
            let check = "--auth user:admin:first-password cluster check";
            until_printed(&cluster, check, key).await;
        }
        Ok(())
    })
}
