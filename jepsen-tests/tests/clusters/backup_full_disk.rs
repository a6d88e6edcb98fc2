//! Tests backups and restores when the destination disk is full, or when a member has less free disk space
//! than its configured reserve.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;

use crate::backup::output_text;
use crate::backup_ownership::{expect, until_printed};
use crate::quotas::administer;

/// Runs `quorate` with a file size limit of `kib` KiB, and checks that the limit makes it fail. The limit
/// simulates a full disk without requiring privileges.
fn fail_to_write(cluster: &Cluster, kib: u64, line: &str) -> Result<(), Failure> {
    let script = format!("trap '' XFSZ; ulimit -f {} && exec \"$0\" \"$@\"", 2 * kib);
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).arg(Binaries::find()?.quorate);
    let output = shell.args(["--endpoints", &cluster.member(1).client]).args(line.split(' ')).output()?;
    let text = output_text(&output);
    assert!(output.status.code() == Some(1) && text.contains("File too large"), "{line}: {text}");
    Ok(())
}

fn names(directory: &Path) -> std::io::Result<BTreeSet<String>> {
    std::fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

#[test]
fn a_failed_write_leaves_no_partial_file_and_the_command_can_be_repeated() -> Result<(), Failure> {
    run_local(async {
        let (cluster, directory) = (Cluster::start(Options::members(1)).await?, tempfile::tempdir()?);
        let (base, backup) = (directory.path().display(), directory.path().join("backup"));
        let back_up = format!("backup run --once --to {base}/backup");
        // The first backup fails in its snapshot, and the second in a log segment.
        for path in ["/in-snapshot", "/in-log"] {
            expect(&cluster, 0, &format!("create {path} {}", "x".repeat(10_000))).await;
            fail_to_write(&cluster, 4, &back_up)?;
            assert!(names(&backup)?.iter().all(|name| !name.ends_with(".partial")));
            // A killed backup leaves such a file.
            let unfinished = backup.join("snapshot.1.partial");
            std::fs::write(&unfinished, "")?;
            expect(&cluster, 0, &back_up).await;
            assert!(!unfinished.exists());
            expect(&cluster, 0, &format!("backup verify --from {base}/backup --name main")).await;
        }

        let restore = format!("backup restore --from {base}/backup");
        let into_directory = format!("{restore} --data-dir {base}/data -- --member-id 1");
        fail_to_write(&cluster, 4, &format!("snapshot save {base}/saved"))?;
        fail_to_write(&cluster, 4, &format!("{restore} --snapshot {base}/restored"))?;
        assert_eq!(Vec::from_iter(names(directory.path())?), ["backup"]);
        // The temporary snapshot fits within the second limit, but the member's files do not.
        for (kib, left) in [(4, vec![]), (250, vec!["LOCK"])] {
            fail_to_write(&cluster, kib, &into_directory)?;
            assert_eq!(Vec::from_iter(names(directory.path())?), ["backup", "data"]);
            assert_eq!(Vec::from_iter(names(&directory.path().join("data"))?), left);
        }
        // The parent of a mounted volume may be small or read-only, so no file is created there.
        let modified = || directory.path().metadata()?.modified();
        let before = modified()?;
        expect(&cluster, 0, &into_directory).await;
        assert_eq!(modified()?, before);
        Ok(())
    })
}

#[test]
fn old_files_are_deleted_before_a_backup_writes_to_its_full_disk() -> Result<(), Failure> {
    run_local(async {
        let (cluster, directory) = (Cluster::start(Options::members(1)).await?, tempfile::tempdir()?);
        let back_up = format!("backup run --once --to {}", directory.path().display());
        expect(&cluster, 0, &back_up).await;
        let intact = names(directory.path())?.pop_last().expect("the snapshot's name sorts last");
        // By their names, the older of these two snapshots is needed for no recent point.
        let [obsolete, needed] =
            [0, 1].map(|index| directory.path().join(format!("snapshot-{index:020}-0-{index}.qsnap")));
        std::fs::write(&obsolete, "")?;
        std::fs::copy(directory.path().join(intact), &needed)?;
        expect(&cluster, 0, &format!("create /large {}", "x".repeat(10_000))).await;
        fail_to_write(&cluster, 4, &format!("{back_up} --keep 1d"))?;
        assert!(!obsolete.exists() && needed.exists());
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn below_the_reserve_backups_and_repairs_work_and_a_restore_says_how_far_it_came() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1).flag("--disk-reserve-mb", 0)).await?;
        let base = cluster.base_dir().display().to_string();
        let snapshots = cluster.member(1).data_dir.join("snapshots");
        let disk = rustix::fs::statvfs(cluster.base_dir()).expect("a file system");
        expect(&cluster, 0, "create --parents /app/child").await;
        expect(&cluster, 0, "create /probe").await;
        administer(&cluster, &["role grant reader x509:CN=ann"])?;
        // With twice the free space as its reserve, the member stays above a quarter of the reserve.
        cluster.kill(1)?;
        cluster.set_flag("--disk-reserve-mb", (disk.f_bavail * disk.f_frsize) >> 19);
        cluster.restart(1).await?;
        until_printed(&cluster, "--timeout 2s set /probe x", "disk_reserve_mb").await;

        let printed = expect(&cluster, 0, &format!("backup run --once --to {base}/backup")).await;
        assert!(printed.contains("the backup is stored") && printed.contains("disk_reserve_mb"), "{printed}");
        expect(&cluster, 0, &format!("snapshot save {base}/saved")).await;
        assert_eq!(names(&snapshots)?, BTreeSet::new(), "no snapshot file stays below the reserve");
        // Only an admin may set an ACL or a quota.
        let printed = expect(&cluster, 5, "acl set /app world:anyone:cdrw").await;
        assert!(printed.contains("disk_reserve_mb"), "{printed}");
        administer(&cluster, &["acl set /app world:anyone:cdrw", "quota set /probe --nodes 5 --watches 5"])?;
        expect(&cluster, 0, "delete -r /app").await;
        administer(&cluster, &["role revoke reader x509:CN=ann"])?;
        let restore = format!("backup restore --from {base}/backup --subtree /app");
        let printed = expect(&cluster, 5, &restore).await;
        assert!(printed.contains("after 0 of 2 writes") && printed.contains("disk_reserve_mb"), "{printed}");

        // Between a quarter and a third of the reserve, the member still serves but exports no snapshot.
        cluster.kill(1)?;
        let disk = rustix::fs::statvfs(cluster.base_dir()).expect("a file system");
        cluster.set_flag("--disk-reserve-mb", (7 * disk.f_bavail * disk.f_frsize) >> 21);
        cluster.restart(1).await?;
        let printed = expect(&cluster, 5, &format!("snapshot save {base}/rejected")).await;
        assert!(printed.contains("for a snapshot file") && printed.contains("disk_reserve_mb"), "{printed}");
        assert_eq!(names(&snapshots)?, BTreeSet::new());

        cluster.kill(1)?;
        cluster.set_flag("--disk-reserve-mb", 0);
        cluster.restart(1).await?;
        expect(&cluster, 0, &restore).await;
        expect(&cluster, 0, "get /app/child").await;
        Ok(())
    })
}
