//! `quorated verify` names the damage of a stopped member, and `quorated recover` saves what is left.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use jepsen_tests::cluster::{Binaries, Cluster, Faults, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use serde_json::Value;

use crate::cli::output;
use crate::refused_starts::{assert_unchanged, contents, sled_file};
use crate::repair::{SEGMENT, corrupt, corrupt_entry, file, offset_in_log, start, write_until_purged};

pub fn quorated(arguments: &[&str], directory: &Path) -> Result<Command, Failure> {
    let mut command = Command::new(Binaries::find()?.quorated);
    command.args(arguments).arg(directory);
    Ok(command)
}

fn verify(cluster: &Cluster) -> Result<Command, Failure> {
    quorated(&["verify", "--json", "--data-dir"], &cluster.member(1).data_dir)
}

fn dry_run(cluster: &Cluster) -> Result<Command, Failure> {
    quorated(&["recover", "--dry-run", "--json", "--from"], &cluster.member(1).data_dir)
}

fn report(mut command: Command, code: i32) -> Value {
    let output = command.output().expect("it runs");
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Returns the finding whose range has the byte at `offset` of a file whose name ends with `ending`.
fn finding_at<'a>(report: &'a Value, ending: &str, offset: u64) -> &'a Value {
    let has_byte = |finding: &&Value| {
        let range = finding["offset"].as_u64().zip(finding["length"].as_u64());
        finding["file"].as_str().is_some_and(|name| name.ends_with(ending))
            && range.is_some_and(|(start, length)| (start..start + length).contains(&offset))
    };
    let found = report["findings"].as_array().expect("a list").iter().find(has_byte);
    found.unwrap_or_else(|| panic!("no finding at {offset} of {ending}: {report:#}"))
}

/// Kills a single member whose checkpoint has `/covered`, and whose log also has `/intact`, `/damaged` and `/later`.
async fn stopped_member() -> Result<Cluster, Failure> {
    let mut cluster = Cluster::start(Options::members(1).flag("--checkpoint-seconds", 3600)).await?;
    let value = "x".repeat(20_000);
    output(&cluster, &["create", "/covered", &value]).await;
    // Saving a snapshot writes a checkpoint.
    output(&cluster, &["snapshot", "save", "-"]).await;
    for path in ["/intact", "/damaged", "/later"] {
        output(&cluster, &["create", path, &value]).await;
    }
    let running = verify(&cluster)?.output()?;
    assert!(String::from_utf8_lossy(&running.stderr).contains("is in use"), "{running:?}");
    cluster.kill(1)?;
    Ok(cluster)
}

#[test]
fn each_damaged_range_of_the_log_is_named_with_its_impact() -> Result<(), Failure> {
    run_local(async {
        let cluster = stopped_member().await?;
        let intact = report(verify(&cluster)?, 0);
        let covered = offset_in_log(&cluster, b"/covered")?;
        let damaged = offset_in_log(&cluster, b"/damaged")?;

        corrupt_entry(&cluster, b"/covered")?;
        let harmless = report(verify(&cluster)?, 3);
        assert_eq!(harmless["acknowledged_data"], "intact");
        assert_eq!(harmless["last_log_index"], intact["last_log_index"]);

        corrupt_entry(&cluster, b"/damaged")?;
        let found = report(verify(&cluster)?, 3);
        assert_eq!(finding_at(&found, SEGMENT, covered)["acknowledged_data"], "intact");
        assert_eq!(finding_at(&found, SEGMENT, damaged)["acknowledged_data"], "affected");
        assert_eq!(found["next_start"], "needs_operator", "it has no peers");
        assert_eq!(found["last_log_index"], report(dry_run(&cluster)?, 0)["last_log_index"]);
        Ok(())
    })
}

#[test]
fn an_unreadable_block_costs_no_more_than_wrong_bytes() -> Result<(), Failure> {
    run_local(async {
        let cluster = stopped_member().await?;
        let whole = report(dry_run(&cluster)?, 0);
        let with_bad_block = |mut command: Command, path: &Path, offset, code| {
            Faults::fail_reads(&mut command, path, offset, cluster.base_dir()).expect("the shim is written");
            report(command, code)
        };
        let segment = file(&cluster, 1, SEGMENT);
        let database = sled_file(&file(&cluster, 1, ""), "db")?;
        let covered = offset_in_log(&cluster, b"/covered")? + 10_000;
        let unwritten = segment.metadata()?.len() - 1;
        for (path, ending, offset) in
            [(&segment, SEGMENT, covered), (&segment, SEGMENT, unwritten), (&database, "db", 100)]
        {
            assert_eq!(with_bad_block(dry_run(&cluster)?, path, offset, 0)["zxid"], whole["zxid"]);
            let found = with_bad_block(verify(&cluster)?, path, offset, 3);
            assert_eq!(finding_at(&found, ending, offset)["acknowledged_data"], "intact");
        }

        let damaged = offset_in_log(&cluster, b"/damaged")? + 10_000;
        let found = with_bad_block(verify(&cluster)?, &segment, damaged, 3);
        assert_eq!(finding_at(&found, SEGMENT, damaged)["acknowledged_data"], "affected");
        let saved = with_bad_block(dry_run(&cluster)?, &segment, damaged, 0);
        corrupt_entry(&cluster, b"/damaged")?;
        assert_eq!(saved, report(dry_run(&cluster)?, 0));
        Ok(())
    })
}

#[test]
fn each_damaged_chunk_of_a_snapshot_file_is_named() -> Result<(), Failure> {
    run_local(async {
        let cluster = stopped_member().await?;
        let path = fs::read_dir(file(&cluster, 1, "snapshots"))?.next().expect("a snapshot")?.path();
        let offsets = [0, path.metadata()?.len() - 20];
        for offset in offsets {
            fs::File::options().write(true).open(&path)?.write_all_at(b"?", offset)?;
        }
        let found = report(verify(&cluster)?, 3);
        let [header, footer] = offsets.map(|offset| finding_at(&found, ".qsnap", offset));
        assert_ne!(header, footer);
        assert_eq!(found["next_start"], "starts");
        Ok(())
    })
}

#[test]
fn a_member_that_has_lost_its_identity_can_be_recovered() -> Result<(), Failure> {
    run_local(async {
        let cluster = stopped_member().await?;
        let mut expected = report(dry_run(&cluster)?, 0);
        expected["damaged"] = true.into();
        fs::remove_file(file(&cluster, 1, "founding"))?;
        assert_eq!(report(dry_run(&cluster)?, 0), expected);
        Ok(())
    })
}

#[test]
fn a_failed_recovery_changes_nothing_and_the_reported_remedy_works() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = start(Options::members(3).flag("--checkpoint-seconds", 1)).await?;
        write_until_purged(&cluster, 1).await;
        cluster.kill(1)?;
        let data = cluster.member(1).data_dir.clone();
        corrupt(&data.join("log.vote"))?;
        assert_eq!(report(verify(&cluster)?, 3)["next_start"], "repairs_itself");
        cluster.restart(1).await?;
        cluster.kill(1)?;

        corrupt(&data.join("checkpoint/CURRENT"))?;
        fs::write(data.join(SEGMENT), "")?;
        let before = contents(&data);
        let new = cluster.base_dir().join("new");
        let failed =
            quorated(&["recover", "--member-id=1", "--from"], &data)?.arg("--data-dir").arg(&new).output()?;
        assert!(!failed.status.success() && !new.exists(), "{failed:?}");
        let found = report(verify(&cluster)?, 3);
        assert_eq!([&found["next_start"], &found["acknowledged_data"]], ["needs_peers", "affected"]);
        assert_unchanged(&data, &before, "recover and verify");

        cluster.restart(1).await?;
        cluster.kill(1)?;
        assert_eq!(report(verify(&cluster)?, 0)["intact"], true);
        Ok(())
    })
}
