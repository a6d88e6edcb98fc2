//! Tests that a backup never mixes the data of two clusters. Covers a cluster that was restored or upgraded,
//! and two clusters that have the same cluster id.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use jepsen_tests::cluster::admin::http_get;
use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::backup::{Archiver, output_text, quorate, wait_for_snapshot};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `quorate` with the arguments in `line`, asserts that it exits with `code`, and returns all its
/// output.
pub async fn expect(cluster: &Cluster, code: i32, line: &str) -> String {
    let output = cluster.quorate(&line.split(' ').collect::<Vec<_>>()).await.expect("quorate starts");
    assert_eq!(output.status.code(), Some(code), "{line}: {}", output_text(&output));
    output_text(&output)
}

/// Repeats a command until its output contains `words`.
pub async fn until_printed(cluster: &Cluster, line: &str, words: &str) {
    let began = Instant::now();
    loop {
        let output = cluster.quorate(&line.split(' ').collect::<Vec<_>>()).await.expect("quorate starts");
        if output_text(&output).contains(words) {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "{line}: {}", output_text(&output));
        sleep(Duration::from_millis(100)).await;
    }
}

fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(path)
}

fn unpack(archive: &str, directory: &str, into: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(into)?;
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(fixture(archive)).arg("-C").arg(into).args(["--strip-components=1", directory]);
    assert!(tar.status()?.success(), "{archive} unpacks");
    Ok(())
}

/// Starts two clusters that have the same id, from data directories that release 0.1.0 created. That release
/// derived the id from the cluster name, and both clusters use the default name.
async fn twins() -> Result<[Cluster; 2], Failure> {
    let mut twins = [Cluster::prepare(Options::members(1))?, Cluster::prepare(Options::members(1))?];
    for (cluster, directory) in twins.iter_mut().zip(["stopped", "killed"]) {
        unpack("0.1.0/members.tar.gz", directory, &cluster.member(1).data_dir)?;
        cluster.restart(1).await?;
    }
    Ok(twins)
}

#[test]
fn clusters_that_share_an_id_have_their_own_backups_and_can_be_linked() -> Result<(), Failure> {
    run_local(async {
        let ([one, other], directory) = (twins().await?, tempfile::tempdir()?);
        let location = directory.path().display().to_string();
        let back_up = format!("backup run --once --to {location}");
        // First the backup has only a snapshot, then log entries too, and then a unique id.
        for step in ["create /before", "cluster upgrade", "create /after"] {
            expect(&one, 0, &back_up).await;
            expect(&other, 0, step).await;
            expect(&other, 4, &back_up).await;
            expect(&one, 0, step).await;
        }
        expect(&one, 0, &back_up).await;
        assert!(expect(&other, 4, &back_up).await.contains("contains a backup of cluster"));
        assert!(!expect(&one, 0, &format!("backup verify --from {location}")).await.contains("gaps"));

        let [own, others] = [&one, &other].map(|cluster| cluster.member(1).client.clone());
        let both = quorate(&["--endpoints", &format!("{own},{others}"), "cluster", "check"])?;
        assert!(output_text(&both).contains("different clusters"), "{}", output_text(&both));
        expect(&one, 0, &format!("link create other --endpoints {others} --as one")).await;
        until_printed(&one, "link list", "connected").await;
        expect(&one, 0, &format!("link create own --endpoints {own} --as one")).await;
        until_printed(&one, "link show own", "this cluster itself").await;
        Ok(())
    })
}

#[test]
fn a_link_survives_the_upgrade_that_gives_its_cluster_a_unique_id() -> Result<(), Failure> {
    run_local(async {
        let ([old, _], new) = (twins().await?, Cluster::start(Options::members(1)).await?);
        expect(&new, 0, &format!("link create old --endpoints {} --as new", old.member(1).client)).await;
        until_printed(&new, "link list", "connected").await;
        expect(&old, 0, "cluster upgrade").await;
        let status: Value =
            serde_json::from_str(&expect(&old, 0, "-o json cluster status").await).expect("JSON");
        until_printed(&new, "link show old", status["unique_id"].as_str().expect("a unique id")).await;
        assert!(expect(&new, 0, "link list").await.contains("connected"));
        Ok(())
    })
}

#[test]
fn a_running_backup_stops_at_a_restored_cluster_and_can_be_retired() -> Result<(), Failure> {
    run_local(async {
        let (mut cluster, directory) = (Cluster::start(Options::members(1)).await?, tempfile::tempdir()?);
        let location = directory.path().display().to_string();
        // Both directories look like freshly formatted disks.
        std::fs::create_dir(directory.path().join("lost+found"))?;
        let mut archiver = Archiver::start(&cluster, &location)?;
        wait_for_snapshot(directory.path()).await;
        until_printed(&cluster, "cluster status", "main is restorable").await;
        let created: Value = serde_json::from_str(&expect(&cluster, 0, "-o json sync").await).expect("JSON");
        let at = format!("backup restore --from {location} --at {}", created["zxid"]);
        until_printed(&cluster, &format!("{at} --snapshot {}/probe", cluster.base_dir().display()), "wrote")
            .await;
        cluster.kill(1)?;
        cluster.wipe(1)?;
        let data_dir = cluster.member(1).data_dir.clone();
        std::fs::create_dir_all(data_dir.join("lost+found"))?;
        expect(&cluster, 0, &format!("{at} --data-dir {} -- --member-id 1", data_dir.display())).await;
        cluster.restart(1).await?;
        assert_eq!(archiver.exit_code().await?, Some(4));
        expect(&cluster, 0, &format!("backup verify --from {location}")).await;
        assert!(
            expect(&cluster, 0, "cluster check")
                .await
                .contains("the cluster that this one was restored from")
        );

        let metrics = async || http_get(&cluster.member(1).http, "/metrics").await.expect("a response").1;
        assert!(metrics().await.contains("quorate_backup_timestamp_seconds{"));
        expect(&cluster, 0, "backup retire main").await;
        assert!(!metrics().await.contains("quorate_backup_timestamp_seconds{"));
        expect(&cluster, 3, "backup retire main").await;
        Ok(())
    })
}

#[test]
fn the_clusters_record_of_a_backup_reveals_the_loss_of_its_newest_files() -> Result<(), Failure> {
    run_local(async {
        let (cluster, directory) = (Cluster::start(Options::members(1)).await?, tempfile::tempdir()?);
        let location = directory.path().display().to_string();
        let verify = format!("backup verify --from {location}");
        for path in ["/in-snapshot", "/in-log"] {
            expect(&cluster, 0, &format!("create {path}")).await;
            expect(&cluster, 0, &format!("backup run --once --to {location}")).await;
            expect(&cluster, 0, &format!("{verify} --name main")).await;
        }
        for entry in std::fs::read_dir(&directory)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "qlog") {
                std::fs::remove_file(path)?;
            }
        }
        expect(&cluster, 0, &verify).await;
        let printed = expect(&cluster, 1, &format!("{verify} --name main")).await;
        assert!(printed.contains("the newest files are missing"), "{printed}");
        expect(&cluster, 3, &format!("{verify} --name other")).await;
        Ok(())
    })
}

#[test]
fn released_backups_verify_and_restore() -> Result<(), Failure> {
    ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0"]
        .into_iter()
        .try_for_each(verify_and_restore)
}

fn verify_and_restore(release: &str) -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    unpack(&format!("{release}/backup.tar.gz"), "backup", &directory.path().join("backup"))?;
    let run = |arguments: &[&str]| {
        let mut command = Command::new(Binaries::find().expect("the binaries are built").quorate);
        let output = command
            .current_dir(&directory)
            .args(["-o", "json"])
            .args(arguments)
            .stdin(Stdio::null())
            .output();
        let output = output.expect("quorate starts");
        assert!(output.status.success(), "{arguments:?}: {}", output_text(&output));
        serde_json::from_slice::<Value>(&output.stdout).expect("JSON")
    };
    let verified = run(&["backup", "verify", "--from", "backup"]);
    assert_eq!(verified["ranges"], run(&["backup", "list", "--from", "backup"])["ranges"]);
    assert_eq!((verified["snapshots"].as_u64(), verified["gaps"].as_u64()), (Some(2), Some(0)));
    for line in std::fs::read_to_string(fixture(&format!("{release}/backup.jsonl")))?.lines() {
        let expected: Value = serde_json::from_str(line).expect("JSON");
        let zxid = expected["zxid"].to_string();
        run(&["backup", "restore", "--from", "backup", "--at", &zxid, "--snapshot", &zxid]);
        assert_eq!(run(&["snapshot", "inspect", &zxid])["digest"], expected["digest"], "transaction {zxid}");
    }
    Ok(())
}
