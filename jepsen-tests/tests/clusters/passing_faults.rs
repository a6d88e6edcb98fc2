//! Files that are absent for a while, or are put back from an earlier time, cost no write and need no command.

use std::fs;
use std::io;

use jepsen_tests::cluster::admin::metric;
use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;

use crate::cli::output;
use crate::fencing::copy_directory;
use crate::refused_starts::{assert_unchanged, contents};
use crate::repair::{SEGMENT, TIMEOUT, file, refusal, start, wait_for_status, write_until_purged};
use crate::support::wait_until;

/// Leaves an empty mount point in place of a member's subdirectory `name`.
fn unmount(cluster: &Cluster, id: u64, name: &str) -> io::Result<()> {
    fs::rename(file(cluster, id, name), cluster.base_dir().join(format!("volume-{id}")))?;
    fs::create_dir(file(cluster, id, name))
}

/// Reverses [`unmount`], which hides whatever the member has written to the mount point.
fn mount(cluster: &Cluster, id: u64, name: &str) -> io::Result<()> {
    fs::rename(file(cluster, id, name), cluster.base_dir().join(format!("hidden-{id}")))?;
    fs::rename(cluster.base_dir().join(format!("volume-{id}")), file(cluster, id, name))
}

fn kill_all(cluster: &mut Cluster) -> Result<(), Failure> {
    let started: Vec<u64> =
        cluster.ids().into_iter().filter(|id| cluster.member(*id).pid().is_some()).collect();
    Ok(started.into_iter().try_for_each(|id| cluster.kill(id))?)
}

async fn create(cluster: &Cluster, path: &str) {
    assert_eq!(output(cluster, &["--timeout", "60s", "create", path]).await.trim(), path);
}

async fn has_node(cluster: &Cluster, name: &str) -> bool {
    output(cluster, &["--timeout", "60s", "ls", "/"]).await.contains(name)
}

#[test]
fn a_majority_goes_on_when_its_volumes_are_mounted_late() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = start(Options::members(3).flag("--checkpoint-seconds", 1)).await?;
        create(&cluster, "/kept").await;
        write_until_purged(&cluster, 3).await;
        kill_all(&mut cluster)?;
        let volumes = [(2, "log"), (3, "checkpoint")];
        volumes.iter().try_for_each(|(id, name)| unmount(&cluster, *id, name))?;
        cluster.ids().into_iter().try_for_each(|id| cluster.launch(id))?;
        wait_until("the check names both volumes", async || {
            let report = output(&cluster, &["cluster", "check"]).await;
            report.contains("log is missing") && report.contains("there is no checkpoint")
        })
        .await;

        // Both volumes are back before either member can see a quorum.
        cluster.pause(1)?;
        volumes.iter().try_for_each(|(id, name)| mount(&cluster, *id, name))?;
        cluster.resume(1)?;
        cluster.wait_all_ready().await?;
        assert!(has_node(&cluster, "kept").await);
        for (id, _) in volumes {
            assert_eq!(metric(&cluster.member(id).http, "quorate_repairs_total").await, Some(0));
        }
        Ok(())
    })
}

/// Has the stopped member 3 repair itself on the mount point of its log, and acknowledge `/acknowledged` with member 1 alone.
async fn repair_on_mount_point(cluster: &mut Cluster) -> Result<(), Failure> {
    unmount(cluster, 3, "log")?;
    cluster.restart(3).await?;
    cluster.kill(2)?;
    create(cluster, "/acknowledged").await;
    kill_all(cluster)
}

#[test]
fn a_log_from_before_a_repair_gets_no_vote() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = start(Options::members(3)).await?;
        cluster.kill(3)?;
        let synced_end = fs::read(file(&cluster, 3, "log.synced"))?;
        repair_on_mount_point(&mut cluster).await?;

        // The synced end exposes a single segment.
        let current = fs::read(file(&cluster, 3, SEGMENT))?;
        fs::copy(cluster.base_dir().join("volume-3/log-0000000000000001.seg"), file(&cluster, 3, SEGMENT))?;
        cluster.launch(3)?;
        wait_for_status(&cluster, 3, "has lost its end").await;
        cluster.kill(3)?;
        fs::write(file(&cluster, 3, SEGMENT), current)?;

        // The owner file exposes the directory, even beside its own synced end.
        mount(&cluster, 3, "log")?;
        fs::write(file(&cluster, 3, "log.synced"), synced_end)?;
        cluster.launch(2)?;
        cluster.launch(3)?;
        wait_for_status(&cluster, 3, "from before this member's last repair").await;
        cluster.launch(1)?;
        cluster.wait_all_ready().await?;
        cluster.kill(1)?;
        assert!(has_node(&cluster, "acknowledged").await);
        Ok(())
    })
}

#[test]
fn a_missing_vote_file_or_checkpoint_counts_as_a_repair() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = start(Options::members(3).flag("--checkpoint-seconds", 3600)).await?;
        cluster.kill(2)?;
        cluster.kill(3)?;
        fs::remove_file(file(&cluster, 2, "log.vote"))?;
        fs::remove_dir_all(file(&cluster, 3, "checkpoint"))?;
        for id in [2, 3] {
            cluster.restart(id).await?;
            assert_eq!(
                metric(&cluster.member(id).http, "quorate_repairs_total").await,
                Some(1),
                "member {id}"
            );
            assert!(!file(&cluster, id, "log/damaged-1").exists(), "member {id} has kept its log");
        }
        Ok(())
    })
}

#[test]
fn a_member_keeps_the_committed_writes_that_its_cluster_has_lost() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = start(Options::members(3)).await?;
        output(&cluster, &["cluster", "transfer", "1"]).await;
        cluster.wait_digests_agree(TIMEOUT).await?;
        let vm_snapshot = cluster.base_dir().join("vm-snapshot");
        cluster.pause(3)?;
        copy_directory(&file(&cluster, 3, ""), &vm_snapshot);
        cluster.resume(3)?;
        cluster.kill(2)?;
        // The log stores an entry's commit with a later entry.
        for path in ["/lost", "/later", "/latest"] {
            create(&cluster, path).await;
        }
        kill_all(&mut cluster)?;
        fs::remove_dir_all(file(&cluster, 3, ""))?;
        fs::rename(vm_snapshot, &cluster.member(3).data_dir)?;
        cluster.launch(2)?;
        cluster.restart(3).await?;
        assert!(!has_node(&cluster, "lost").await);

        assert!(refusal(&mut cluster, 1).await?.contains("the cluster has lost acknowledged writes"));
        kill_all(&mut cluster)?;
        let data = cluster.member(1).data_dir.clone();
        let before = contents(&data);
        assert!(refusal(&mut cluster, 1).await?.contains("quorated recover"));
        assert_unchanged(&data, &before, "a second start");

        let old = cluster.base_dir().join("old");
        fs::rename(&data, &old)?;
        let mut recover = std::process::Command::new(Binaries::find()?.quorated);
        let recovered = recover
            .args(["recover", "--member-id=1", "--from"])
            .arg(old)
            .arg("--data-dir")
            .arg(data)
            .output()?;
        assert!(recovered.status.success(), "{recovered:?}");
        cluster.restart(1).await?;
        assert!(has_node(&cluster, "lost").await);
        Ok(())
    })
}

#[test]
fn a_member_waits_for_the_target_of_a_link_although_it_has_a_leader() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = start(Options::members(3)).await?;
        cluster.kill(3)?;
        let [unmounted, target] = ["unmounted", "target"].map(|name| cluster.base_dir().join(name));
        fs::rename(file(&cluster, 3, "log"), &unmounted)?;
        std::os::unix::fs::symlink(&target, file(&cluster, 3, "log"))?;
        cluster.launch(3)?;
        wait_for_status(&cluster, 3, "is a link to a directory that is missing").await;
        fs::rename(unmounted, target)?;
        cluster.wait_all_ready().await?;
        assert!(!file(&cluster, 3, "repairs").exists());
        Ok(())
    })
}

#[test]
fn an_only_voter_waits_for_its_synced_end() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1)).await?;
        wait_until("the log has an owner", async || file(&cluster, 1, "log/OWNER").exists()).await;
        cluster.kill(1)?;
        fs::remove_file(file(&cluster, 1, "log.synced"))?;
        cluster.launch(1)?;
        wait_for_status(&cluster, 1, "log.synced is missing").await;
        Ok(())
    })
}
