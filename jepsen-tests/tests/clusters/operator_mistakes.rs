//! Commands and settings that are easy to get wrong must do what the operator means, or say that they cannot.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use jepsen_tests::cluster::admin::status;
use jepsen_tests::cluster::{Binaries, Cluster, Faults, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate_proto::v1::MemberRole;

use crate::backup::output_text;
use crate::backup_ownership::{expect, until_printed};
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
            let printed = expect(&cluster, 2, &format!("cluster replace {ids} {addresses}")).await;
            assert!(!printed.contains("Start member"), "{printed}");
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
fn a_named_cluster_wins_over_the_environment() -> Result<(), Failure> {
    run_local(async {
        let (named, exported) =
            (Cluster::start(Options::members(1)).await?, Cluster::start(Options::members(1)).await?);
        let config = tempfile::tempdir()?;
        std::fs::create_dir(config.path().join("quorate"))?;
        let file = format!("[clusters.test]\nendpoints = [\"{}\"]\n", named.member(1).client);
        std::fs::write(config.path().join("quorate/config.toml"), file)?;
        let quorate = Binaries::find()?.quorate;
        let endpoints = format!("--endpoints {} lock /lock --", named.member(1).client);
        for (prefix, path, written, untouched) in [
            ("--cluster test", "/meant", &named, &exported),
            ("--cluster test lock /lock --", "/locked", &named, &exported),
            ("--cluster test elect /election --", "/elected", &named, &exported),
            ("--cluster test service register web a --port 80 --", "/registered", &named, &exported),
            // Without `--cluster`, the nested command inherits the environment unchanged.
            (endpoints.as_str(), "/inherited", &exported, &named),
        ] {
            let mut command = Command::new(&quorate);
            command
                .env("XDG_CONFIG_HOME", config.path())
                .env("QUORATE_ENDPOINTS", &exported.member(1).client);
            command.args(prefix.split(' '));
            if prefix.ends_with("--") {
                command.arg(&quorate);
            }
            let output = command.args(["create", path]).output()?;
            assert!(output.status.success(), "{prefix}: {}", output_text(&output));
            expect(written, 0, &format!("get {path}")).await;
            expect(untouched, 3, &format!("get {path}")).await;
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
        assert_eq!(output.status.code(), Some(1), "{}", output_text(&output));
        assert!(output_text(&output).contains("nothing was saved"), "{}", output_text(&output));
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
        let text = output_text(&output);
        if !text.contains("injected a sync failure") {
            assert!(nth > 1 && output.status.success(), "{text}");
            break;
        }
        // sled's syncs at close cover only data that is already durable.
        assert!(matches!(output.status.code(), Some(0 | 1)), "sync {nth}: {text}");
    }
    Ok(())
}

#[test]
fn a_killed_restore_can_be_repeated_and_no_other_file_is_deleted() -> Result<(), Failure> {
    let snapshot = concat!(env!("CARGO_MANIFEST_DIR"), "/released/0.3.0/snapshot");
    let (directory, quorated) = (tempfile::tempdir()?, Binaries::find()?.quorated);
    let data = directory.path().join("missing/data");
    let restore = |snapshot: &str| {
        let mut command = Command::new(&quorated);
        command.args(["restore", "--snapshot", snapshot, "--member-id", "1", "--data-dir"]).arg(&data);
        command
    };
    let mut killed = restore("-").stdin(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    // This exceeds the pipe's buffer, so the restore has begun its copy when the write returns.
    killed.stdin.as_mut().expect("a pipe").write_all(&vec![0; 4 << 20])?;
    killed.kill()?;
    killed.wait()?;
    // A later kill also leaves a part of the checkpoint.
    std::fs::create_dir(data.join("checkpoint"))?;
    std::fs::write(data.join("checkpoint/db"), "partial")?;

    let is_rejected =
        || restore(snapshot).output().map(|output| output_text(&output).contains("is not empty"));
    std::fs::write(data.join("notes"), "")?;
    assert!(is_rejected()? && data.join("checkpoint/db").exists());
    std::fs::remove_file(data.join("notes"))?;
    let inside = data.join("checkpoint/snapshot");
    std::fs::copy(snapshot, &inside)?;
    assert!(!restore(&inside.to_string_lossy()).output()?.status.success() && inside.exists());
    let checked =
        Command::new(&quorated).args(["check", "--member-id", "1", "--data-dir"]).arg(&data).output()?;
    assert!(output_text(&checked).contains("run it again"), "{}", output_text(&checked));
    let output = restore(snapshot).output()?;
    assert!(output.status.success(), "{}", output_text(&output));
    assert!(is_rejected()?);
    std::fs::remove_file(data.join("founding"))?;
    assert!(is_rejected()?, "a member that has lost one file is not an unfinished restore");
    Ok(())
}

#[test]
fn restoring_the_root_leaves_revoked_access_revoked() -> Result<(), Failure> {
    run_local(async {
        let options = Options::members(1).flag("--super-identities", "ip:127.0.0.1");
        let (cluster, directory) = (Cluster::start(options).await?, tempfile::tempdir()?);
        let location = directory.path().display().to_string();
        expect(&cluster, 0, "role grant operator x509:CN=revoked").await;
        expect(&cluster, 0, "create /app before").await;
        expect(&cluster, 0, &format!("backup run --once --to {location}")).await;
        expect(&cluster, 0, "role revoke operator x509:CN=revoked").await;
        expect(&cluster, 0, "role grant reader x509:CN=granted").await;
        expect(&cluster, 0, "set /app after").await;
        let restore = format!("backup restore --from {location} --subtree");
        assert!(expect(&cluster, 0, &format!("{restore} / --delete")).await.contains("left as they are"));
        assert!(expect(&cluster, 0, "get /app").await.contains("before"));
        let roles = expect(&cluster, 0, "role list").await;
        assert!(roles.contains("CN=granted") && !roles.contains("CN=revoked"), "{roles}");
        expect(&cluster, 0, &format!("{restore} /quorate/roles")).await;
        assert!(expect(&cluster, 0, "role list").await.contains("CN=revoked"));
        Ok(())
    })
}

#[test]
fn a_denied_backup_names_the_role_that_it_needs() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1).flag("--admin-access", "roles")).await?;
        let back_up = format!("backup run --once --to {}/backup", cluster.base_dir().display());
        assert!(expect(&cluster, 6, &back_up).await.contains("role grant operator"));
        Ok(())
    })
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
            command.args(further).output().map(|output| output_text(&output))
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
