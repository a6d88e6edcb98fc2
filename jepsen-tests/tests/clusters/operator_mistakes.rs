//! Changes of membership that are easy to get wrong, and commands that meet a failing or a damaged disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use jepsen_tests::cluster::admin::status;
use jepsen_tests::cluster::{Binaries, Cluster, Faults, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate_proto::v1::MemberRole;

use crate::cli::{expect, printed, until_printed};
use crate::stale_member::eventually;

#[test]
fn a_member_whose_configuration_contradicts_its_membership_is_unhealthy() -> Result<(), Failure> {
    run_local(async {
        // Member 1 bootstraps alone, and is then restarted with an `initial_cluster` of two.
        let mut cluster = Cluster::prepare(Options::members(2))?;
        let mut alone = Cluster::start(Options::members(1)).await?;
        alone.kill(1)?;
        std::fs::rename(&alone.member(1).data_dir, &cluster.member(1).data_dir)?;
        cluster.restart(1).await?;
        assert!(expect(&cluster, 1, "cluster check").await.contains("bootstrapped a cluster of one"));
        eventually("the conflict is logged", async || {
            cluster.member(1).log_tail(100).contains("contradicts the stored membership")
        })
        .await;

        // Adding the missing member resolves the conflict.
        cluster.launch(2)?;
        let (peer, client) = (&cluster.member(2).peer, &cluster.member(2).client);
        expect(&cluster, 0, &format!("cluster add 2 --peer {peer} --client {client}")).await;
        until_printed(&cluster, "cluster check", "healthy: 2 of 2").await;
        Ok(())
    })
}

#[test]
fn a_replacement_keeps_the_role_and_prints_no_steps_if_rejected() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1)).await?;
        let new = cluster.add_slot(3, true)?;
        let addresses = format!("--peer {} --client {}", new.peer, new.client);
        // Member 2 has its own ports, but is never started.
        let lost = cluster.add_slot(2, true)?;
        let add = format!("cluster add 2 --peer {} --client {}", lost.peer, lost.client);
        expect(&cluster, 0, &add).await;
        let running = cluster.member(1);
        let add = format!("cluster add 4 --peer {} --client {}", running.peer, running.client);
        assert!(expect(&cluster, 2, &add).await.contains("member 1 is running at"));
        for ids in ["9 3", "2 1", "2 2"] {
            let text = expect(&cluster, 2, &format!("cluster replace {ids} {addresses}")).await;
            assert!(!text.contains("Start member"), "{text}");
        }
        cluster.launch(3)?;
        // The second command repeats a completed replacement, as a client does after a timeout.
        for _ in 0..2 {
            assert!(
                expect(&cluster, 0, &format!("cluster replace 2 3 {addresses}"))
                    .await
                    .contains("is an observer")
            );
            let members = status(&cluster.member(1).client).await.map_err(Failure::Broken)?.members;
            let roles: Vec<_> = members.iter().map(|member| (member.id, member.role())).collect();
            assert_eq!(roles, [(1, MemberRole::Voter), (3, MemberRole::Learner)]);
        }
        Ok(())
    })
}

#[test]
fn a_backup_file_is_not_published_after_a_failed_sync() -> Result<(), Failure> {
    run_local(async {
        let (cluster, directory) = (Cluster::start(Options::members(1)).await?, tempfile::tempdir()?);
        let location = directory.path().join("backup");
        let mut command = Command::new(Binaries::find()?.quorate);
        Faults::fail_nth_sync(&mut command, 1, directory.path())?;
        command.env("QUORATE_ENDPOINTS", &cluster.member(1).client);
        let output = command.args(["backup", "run", "--once", "--to"]).arg(&location).output()?;
        assert_eq!(output.status.code(), Some(1), "{}", printed(&output));
        assert!(printed(&output).contains("nothing was saved"), "{}", printed(&output));
        assert_eq!(std::fs::read_dir(&location)?.count(), 0);
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn a_restore_does_not_crash_whichever_sync_fails() -> Result<(), Failure> {
    let snapshot = concat!(env!("CARGO_MANIFEST_DIR"), "/released/0.3.0/snapshot");
    for nth in 1.. {
        let directory = tempfile::tempdir()?;
        let mut command = Command::new(Binaries::find()?.quorated);
        Faults::fail_nth_sync(&mut command, nth, directory.path())?;
        command.args(["restore", "--snapshot", snapshot, "--member-id", "1", "--data-dir"]);
        let output = command.arg(directory.path().join("data")).output()?;
        let text = printed(&output);
        if !text.contains("injected a sync failure") {
            assert!(nth > 1 && output.status.success(), "{text}");
            break;
        }
        // sled's syncs at close cover only data that is already durable.
        assert!(matches!(output.status.code(), Some(0 | 1)), "sync {nth}: {text}");
    }
    Ok(())
}

/// Returns the modification time of everything below `path`.
fn modification_times(path: &Path) -> std::io::Result<BTreeMap<PathBuf, SystemTime>> {
    let mut times = BTreeMap::from([(path.to_owned(), path.metadata()?.modified()?)]);
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            times.extend(modification_times(&entry?.path())?);
        }
    }
    Ok(times)
}

#[test]
fn recover_does_not_write_to_the_surviving_directory() -> Result<(), Failure> {
    run_local(async {
        let (mut cluster, scratch) = (Cluster::start(Options::members(1)).await?, tempfile::tempdir()?);
        let (old, quorated) = (cluster.member(1).data_dir.clone(), Binaries::find()?.quorated);
        let recover = |further: &[&str]| {
            let mut command = Command::new(&quorated);
            command.env("TMPDIR", scratch.path()).current_dir(&scratch).args(["recover", "--from"]).arg(&old);
            command.args(further).output().map(|output| printed(&output))
        };
        assert!(recover(&["--dry-run"])?.contains("is in use by process"));
        cluster.kill(1)?;
        let before = modification_times(&old)?;
        assert!(recover(&["--dry-run"])?.contains("has data up to"));
        assert_eq!(std::fs::read_dir(&scratch)?.count(), 0, "the temporary copy is removed");
        assert!(recover(&["--member-id", "1", "--data-dir", "new"])?.contains("Recovered"));
        assert_eq!(modification_times(&old)?, before);
        Ok(())
    })
}
