//! Common operator actions must not lose acknowledged writes: starting from an old copy of a disk, restoring
//! a backup next to old members, and moving members to new addresses.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use jepsen_tests::cluster::{Binaries, Cluster, Options, admin};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::{Client, CreateMode};
use tokio::time::{sleep, timeout};

use crate::fencing::copy_directory;
use crate::refused_starts::{assert_unchanged, contents};
use crate::stale_member::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until the boot counter of member `id` has reached `starts`, both on disk and in the committed Raft
/// log. The boot counter counts how often the member's process has started.
async fn wait_for_boot_count(cluster: &Cluster, id: u64, starts: u64) -> Result<(), Failure> {
    let file = cluster.member(id).data_dir.join("starts");
    let counted = async {
        while !std::fs::read_to_string(&file).unwrap_or_default().contains(&format!("latest {starts} ")) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(TIMEOUT, counted).await.expect("the boot counter is written to disk");
    // The member proposes its boot counter as soon as it is on disk. Once a later write through this member
    // has committed, the counter has committed too.
    let client = Client::builder().endpoints([cluster.member(id).client.clone()]).connect().await?;
    client.set("/paid", "nothing").await?;
    client.close().await?;
    cluster.wait_digests_agree(TIMEOUT).await?;
    Ok(())
}

async fn expect_startup_failure(cluster: &mut Cluster, id: u64, words: &[&str]) -> Result<(), Failure> {
    let status = cluster.reap(id, TIMEOUT).await?;
    let printed = cluster.member(id).log_tail(12);
    assert!(!status.success(), "member {id} should have failed, but exited with {status}");
    for word in words {
        assert!(printed.contains(word), "member {id} did not log {word:?}:\n{printed}");
    }
    Ok(())
}

#[test]
fn a_member_on_an_older_disk_copy_cannot_vote() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        // The session must outlast an outage during which members start five times.
        let builder = Client::builder().session_timeout(Duration::from_secs(40));
        let client = builder.endpoints(cluster.endpoints()).connect().await?;
        client.create("/paid", "nothing").await?;
        wait_for_boot_count(&cluster, 3, 1).await?;
        cluster.terminate(3, TIMEOUT).await?;
        let (disk, kept) = (cluster.member(3).data_dir.clone(), cluster.base_dir().join("copy"));
        copy_directory(&disk, &kept);
        cluster.restart(3).await?;
        wait_for_boot_count(&cluster, 3, 2).await?;

        // Only members 1 and 3 store the next write. Member 2 has already recorded member 3's second boot.
        cluster.terminate(2, TIMEOUT).await?;
        client.set("/paid", "5").await?;
        cluster.terminate(3, TIMEOUT).await?;
        cluster.terminate(1, TIMEOUT).await?;
        cluster.wipe(3)?;
        copy_directory(&kept, &disk);
        cluster.launch(2)?;
        cluster.launch(3)?;
        expect_startup_failure(&mut cluster, 3, &["older copy", "boot number 2", "quorate cluster replace"])
            .await?;
        // Member 3 remembers that it was rejected, so it fails to start even when no peer is running.
        cluster.kill(2)?;
        cluster.launch(3)?;
        expect_startup_failure(&mut cluster, 3, &["older copy"]).await?;

        cluster.launch(1)?;
        cluster.restart(2).await?;
        assert_eq!(client.get("/paid").await?.data.as_deref(), Some(&b"5"[..]));
        client.close().await?;
        Ok(())
    })
}

#[test]
fn members_of_the_old_cluster_do_not_serve_beside_a_restored_one() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        client.create("/a", "old").await?;
        let backup = cluster.base_dir().join("backup").display().to_string();
        assert!(cluster.quorate(&["snapshot", "save", &backup]).await?.status.success());
        for id in 1..=3 {
            cluster.terminate(id, TIMEOUT).await?;
        }
        cluster.wipe(1)?;
        let directory = cluster.member(1).data_dir.display().to_string();
        // Restore without specifying addresses. The member publishes its addresses once it is running.
        let restore = ["snapshot", "restore", "--data-dir", &directory, &backup, "--", "--member-id", "1"];
        let restored = cluster.quorate(&restore).await?;
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
        cluster.restart(1).await?;
        let alone = Client::builder().endpoints([cluster.member(1).client.clone()]).connect().await?;
        alone.set("/a", "new").await?;
        alone.close().await?;
        eventually("the member publishes its peer address", async || {
            let status = admin::status(&cluster.member(1).client).await;
            status.is_ok_and(|status| status.members[0].peer_address == cluster.member(1).peer)
        })
        .await;
        let status = admin::status(&cluster.member(1).client).await.map_err(Failure::Broken)?;
        for id in [2, 3] {
            let before = contents(&cluster.member(id).data_dir);
            cluster.launch(id)?;
            expect_startup_failure(&mut cluster, id, &["restored from a backup", &status.cluster_id]).await?;
            assert_unchanged(&cluster.member(id).data_dir, &before, "a member of the old cluster");
        }
        Ok(())
    })
}

#[test]
fn a_restored_member_does_not_serve_beside_a_quorum_and_stops_no_healthy_member() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let backup = cluster.base_dir().join("backup").display().to_string();
        assert!(cluster.quorate(&["snapshot", "save", &backup]).await?.status.success());
        cluster.kill(3)?;
        cluster.wipe(3)?;
        let directory = cluster.member(3).data_dir.display().to_string();
        let restore = ["snapshot", "restore", "--data-dir", &directory, &backup, "--", "--member-id", "3"];
        assert!(cluster.quorate(&restore).await?.status.success());
        let before = contents(Path::new(&directory));
        cluster.launch(3)?;
        expect_startup_failure(&mut cluster, 3, &["still runs with a quorum"]).await?;
        assert_unchanged(Path::new(&directory), &before, "a restored member");

        cluster.kill(2)?;
        eventually("member 1 has lost its quorum", async || {
            admin::status(&cluster.member(1).client).await.is_ok_and(|status| !status.reaches_leader())
        })
        .await;
        cluster.restart(3).await?;
        assert!(cluster.member(3).log_tail(50).contains("cannot check a configured peer"));
        cluster.restart(2).await?;
        // The old cluster has its quorum again.
        expect_startup_failure(&mut cluster, 3, &["still runs with a quorum"]).await
    })
}

#[test]
fn of_members_that_are_all_restored_at_most_one_serves() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let backup = cluster.base_dir().join("backup").display().to_string();
        assert!(cluster.quorate(&["snapshot", "save", &backup]).await?.status.success());
        for id in 1..=3 {
            cluster.kill(id)?;
            cluster.wipe(id)?;
            let (directory, id) = (cluster.member(id).data_dir.display().to_string(), id.to_string());
            let restore =
                ["snapshot", "restore", "--data-dir", &directory, &backup, "--", "--member-id", &id];
            assert!(cluster.quorate(&restore).await?.status.success());
        }
        (1..=3).try_for_each(|id| cluster.launch(id))?;
        eventually("two members have refused to start", async || {
            (1..=3)
                .filter(|id| cluster.member(*id).log_tail(5).contains("Restore on one member only"))
                .count()
                >= 2
        })
        .await;
        Ok(())
    })
}

#[test]
fn recover_creates_a_cluster_from_the_last_surviving_member() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        client.create("/paid", "nothing").await?;
        for number in 0..200 {
            client.set("/paid", number.to_string()).await?;
        }
        client.create("/mine", "").mode(CreateMode::Ephemeral).await?;
        // Wait until member 3 has all acknowledged writes. It will be the only survivor.
        cluster.wait_digests_agree(TIMEOUT).await?;
        for id in 1..=3 {
            cluster.kill(id)?;
        }
        let left = cluster.member(3).data_dir.display().to_string();
        let moved = cluster.base_dir().join("left").display().to_string();
        std::fs::rename(&left, &moved).expect("the data directory can be moved");
        cluster.wipe(1)?;
        let new = cluster.member(1).data_dir.display().to_string();
        let recover = |further: &[&str]| {
            let program = Binaries::find().expect("the binaries are built").quorated;
            let output = Command::new(program)
                .args(["recover", "--from"])
                .args(further)
                .output()
                .expect("quorated can be started");
            let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            (output.status.success(), printed)
        };
        let (is_done, printed) = recover(&[&moved, "--dry-run"]);
        assert!(
            is_done && printed.contains("Member 3 of cluster") && printed.contains("UTC, transaction"),
            "{printed}"
        );
        let (is_done, printed) = recover(&[&new, "--dry-run"]);
        assert!(!is_done && printed.contains("not the data directory of a cluster member"), "{printed}");
        let into = ["--data-dir", &new, "--member-id", "1"];
        let (is_done, printed) = recover(&[&[&moved[..]][..], &into].concat());
        assert!(is_done && printed.contains("Writes that only the lost members had are gone"), "{printed}");
        let (is_done, printed) = recover(&[&[&moved[..]][..], &into].concat());
        assert!(!is_done && printed.contains("empty"), "nothing is overwritten: {printed}");

        cluster.restart(1).await?;
        let alone = Client::builder().endpoints([cluster.member(1).client.clone()]).connect().await?;
        assert_eq!(alone.get("/paid").await?.data.as_deref(), Some(&b"199"[..]));
        assert!(alone.exists("/mine").await?.is_none(), "recovery ends the sessions of the old cluster");
        alone.close().await?;
        // A member of the old cluster reappears and must be rejected.
        cluster.launch(2)?;
        expect_startup_failure(&mut cluster, 2, &["restored from a backup"]).await?;
        Ok(())
    })
}

#[test]
fn members_reconnect_after_all_addresses_change() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        client.create("/a", "kept").await?;
        client.close().await?;
        for id in 1..=3 {
            cluster.terminate(id, TIMEOUT).await?;
        }
        cluster.relocate(&[1, 2, 3]);
        for id in 1..=3 {
            cluster.launch(id)?;
        }
        cluster.wait_all_ready().await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        assert_eq!(client.get("/a").await?.data.as_deref(), Some(&b"kept"[..]));

        // Move a single member. It announces its new address to the others.
        cluster.terminate(3, TIMEOUT).await?;
        cluster.relocate(&[3]);
        cluster.restart(3).await?;
        let published = async {
            loop {
                let status = admin::status(&cluster.member(1).client).await.map_err(Failure::Broken)?;
                if status.members[2].client_address == cluster.member(3).client {
                    return Ok::<(), Failure>(());
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(TIMEOUT, published).await.expect("the membership contains the new address of member 3")?;
        client.set("/a", "again").await?;
        client.close().await?;
        cluster.wait_digests_agree(TIMEOUT).await?;
        Ok(())
    })
}
