//! Continuous backup under load, while the backup process and the leader are killed. Every sampled point in
//! time must be restorable and match the cluster's state at that point. Invalid backups and restores must
//! fail without overwriting anything.

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use jepsen_tests::cluster::admin::status;
use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::Client;
use tokio::time::{Instant, sleep};

const PATIENCE: Duration = Duration::from_secs(60);
const MOMENTS: u64 = 10;
/// The number of writes between two sampled restore points.
const WRITES: u64 = 100;

/// A `quorate backup run` process, which is killed on drop.
struct Archiver(Child);

impl Archiver {
    fn start(cluster: &Cluster, place: &str) -> Result<Archiver, Failure> {
        let endpoints = cluster.endpoints().join(",");
        let mut command = Command::new(Binaries::find()?.quorate);
        command.args(["--endpoints", &endpoints, "-o", "json"]);
        command.args(["backup", "run", "--to", place, "--every", "200ms"]);
        Ok(Archiver(command.stdout(Stdio::null()).spawn()?))
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn quorate(arguments: &[&str]) -> Result<Output, Failure> {
    Ok(Command::new(Binaries::find()?.quorate).args(arguments).output()?)
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// A point in the cluster's history: the last zxid and the state digest.
struct Moment {
    zxid: u64,
    digest: String,
}

async fn moment(cluster: &Cluster) -> Result<Moment, Failure> {
    let began = Instant::now();
    loop {
        let mut seen = Vec::new();
        for member in cluster.running() {
            if let Ok(own) = status(&cluster.member(member).client).await {
                let digest: String = own.digest.iter().map(|byte| format!("{byte:02x}")).collect();
                seen.push((own.zxid, digest));
            }
        }
        seen.dedup();
        if let ([(zxid, digest)], true) = (&seen[..], cluster.running().len() > 1) {
            return Ok(Moment { zxid: *zxid, digest: digest.clone() });
        }
        assert!(began.elapsed() < PATIENCE, "the members did not converge: {seen:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Waits for the backup's first snapshot. Every later point in time must be restorable.
async fn wait_for_snapshot(place: &Path) {
    let began = Instant::now();
    let is_there = || {
        let mut files = std::fs::read_dir(place).into_iter().flatten().flatten();
        files.any(|file| file.path().extension().is_some_and(|end| end == "qsnap"))
    };
    while !is_there() {
        assert!(began.elapsed() < PATIENCE, "the backup did not write a snapshot");
        sleep(Duration::from_millis(20)).await;
    }
}

async fn restored(place: &str, at: &str, file: &Path) -> Result<serde_json::Value, Failure> {
    let began = Instant::now();
    let file = file.display().to_string();
    loop {
        let output = quorate(&["backup", "restore", "--from", place, "--at", at, "--snapshot", &file])?;
        if output.status.success() {
            let shown = quorate(&["-o", "json", "snapshot", "inspect", &file])?;
            std::fs::remove_file(&file)?;
            return Ok(serde_json::from_slice(&shown.stdout).unwrap_or_else(|_| panic!("{}", said(&shown))));
        }
        // The latest changes may not have reached the backup yet.
        assert!(said(&output).contains("does not reach"), "{}", said(&output));
        assert!(began.elapsed() < PATIENCE, "{}", said(&output));
        sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn any_moment_can_be_restored_whoever_was_killed_meanwhile() -> Result<(), Failure> {
    run_local(async {
        let folder = tempfile::tempdir()?;
        let place = folder.path().join("backup").display().to_string();
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        client.create("/app", "").await?;
        let mut archiver = Archiver::start(&cluster, &place)?;
        wait_for_snapshot(Path::new(&place)).await;
        let mut moments = Vec::new();
        for round in 0..MOMENTS {
            let writes = (0..WRITES).map(|number| {
                let (path, data) = (format!("/app/{}", number % 7), format!("{round} {number}"));
                let client = client.clone();
                async move {
                    // The create may be rejected because the node exists. A rejected write also consumes a
                    // zxid.
                    let _ = client.create(&path, data.clone()).await;
                    let _ = client.set(&path, data).await;
                }
            });
            futures_util::future::join_all(writes).await;
            moments.push(moment(&cluster).await?);
            match round {
                2 | 6 => {
                    drop(archiver);
                    archiver = Archiver::start(&cluster, &place)?;
                }
                4 => {
                    let leader = cluster.leader().await?;
                    cluster.kill(leader)?;
                    cluster.leader().await?;
                    cluster.launch(leader)?;
                    cluster.wait_all_ready().await?;
                }
                _ => {}
            }
        }
        let file = folder.path().join("restored");
        for Moment { zxid, digest } in &moments {
            let found = restored(&place, &zxid.to_string(), &file).await?;
            assert_eq!(
                (found["zxid"].as_u64(), found["digest"].as_str()),
                (Some(*zxid), Some(digest.as_str()))
            );
        }

        // A second concurrent backup to the same location must fail without writing anything.
        let endpoints = cluster.endpoints().join(",");
        let second = quorate(&["--endpoints", &endpoints, "backup", "run", "--once", "--to", &place])?;
        assert!(second.status.code() == Some(4) && said(&second).contains("writes to"), "{}", said(&second));
        drop(archiver);
        let verified = quorate(&["backup", "verify", "--from", &place])?;
        assert!(verified.status.success() && said(&verified).starts_with("whole"), "{}", said(&verified));
        assert!(!said(&verified).contains("gaps"), "{}", said(&verified));

        // Restore one subtree into the running cluster.
        let before = moments[5].zxid.to_string();
        client.set("/app/3", "spoilt").await?;
        let back = ["backup", "restore", "--from", &place, "--at", &before, "--subtree", "/app"];
        let output = quorate(&[&["--endpoints", &endpoints][..], &back].concat())?;
        assert!(output.status.success(), "{}", said(&output));
        assert_eq!(client.get("/app/3").await?.data.as_deref(), Some(&b"5 94"[..]));
        client.close().await?;
        Ok(())
    })
}

#[test]
fn what_cannot_be_restored_is_said_in_a_line_and_nothing_is_overwritten() -> Result<(), Failure> {
    run_local(async {
        let folder = tempfile::tempdir()?;
        let place = folder.path().join("backup");
        let place = place.display().to_string();
        let cluster = Cluster::start(Options::members(1)).await?;
        let endpoints = cluster.endpoints().join(",");
        let run =
            |place: &str| quorate(&["--endpoints", &endpoints, "backup", "run", "--once", "--to", place]);
        for number in 0..3 {
            quorate(&["--endpoints", &endpoints, "create", &format!("/{number}")])?;
            let output = run(&place)?;
            assert!(output.status.success(), "{}", said(&output));
        }
        let restore =
            |further: &[&str]| quorate(&[&["backup", "restore", "--from", &place], further].concat());
        let full = folder.path().display().to_string();
        let new = folder.path().join("new").display().to_string();
        for (further, code, words) in [
            (["--data-dir", &full, "--at", "1"], 4, "is not empty"),
            (["--data-dir", &new, "--at", "2001-01-01 00:00:00"], 3, "does not reach back to"),
            (["--data-dir", &new, "--at", "99999999"], 3, "does not reach transaction"),
            (["--data-dir", &new, "--at", "tomorrow"], 2, "a time in UTC"),
        ] {
            let output = restore(&further)?;
            assert!(output.status.code() == Some(code) && said(&output).contains(words), "{}", said(&output));
        }
        let output = run(&full)?;
        assert!(
            output.status.code() == Some(4) && said(&output).contains("other files"),
            "{}",
            said(&output)
        );
        let other = Cluster::start(Options::members(1)).await?;
        let elsewhere = other.endpoints().join(",");
        let output = quorate(&["--endpoints", &elsewhere, "backup", "run", "--once", "--to", &place])?;
        assert!(output.status.code() == Some(4) && said(&output).contains("of cluster"), "{}", said(&output));

        // Restore the data directory of a new cluster's first member.
        let output = restore(&["--data-dir", &new, "--", "--member-id", "1"])?;
        assert!(output.status.success() && said(&output).contains("Restored"), "{}", said(&output));

        let mut files: Vec<_> = std::fs::read_dir(&place)?
            .map(|file| file.expect("the backup directory is readable").path())
            .collect();
        files.sort();
        let entries: Vec<_> =
            files.iter().filter(|file| file.extension().is_some_and(|end| end == "qlog")).collect();
        // The first run's log entries may precede the first snapshot and so be unneeded. The second run's
        // entries are needed.
        let [.., needed, _] = entries[..] else { panic!("expected log files from two runs: {files:?}") };
        let mut bytes = std::fs::read(needed)?;
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(needed, bytes)?;
        let output = quorate(&["backup", "verify", "--from", &place])?;
        assert!(output.status.code() == Some(1) && said(&output).contains("is damaged"), "{}", said(&output));
        std::fs::remove_file(needed)?;
        let output = restore(&["--snapshot", &new.replace("new", "file")])?;
        assert!(output.status.code() == Some(1) && said(&output).contains("a gap"), "{}", said(&output));
        Ok(())
    })
}

#[test]
fn a_backup_that_comes_too_late_for_the_log_begins_with_a_new_snapshot() -> Result<(), Failure> {
    run_local(async {
        let options = Options::members(1).flag("--checkpoint-seconds", 1).flag("--checkpoint-log-mb", 1);
        let cluster = Cluster::start(options).await?;
        let folder = tempfile::tempdir()?;
        let place = folder.path().join("backup").display().to_string();
        let back_up = || async {
            let output = cluster.quorate(&["backup", "run", "--once", "--to", &place]).await?;
            assert!(output.status.success(), "{}", said(&output));
            Ok::<(), Failure>(())
        };
        back_up().await?;
        let look = || async { status(&cluster.member(1).client).await.map_err(Failure::Broken) };
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        client.create("/large", "").await?;
        let (stored, began) = (look().await?.applied_index, Instant::now());
        while look().await?.purged_index <= stored {
            client.set("/large", vec![b'x'; 500_000]).await?;
            assert!(began.elapsed() < PATIENCE, "the log was not purged");
        }
        let late = client.create("/late", "").await?.stat.czxid;
        // Run the backup again after the log was purged, as a nightly job would.
        back_up().await?;
        back_up().await?;
        restored(&place, &late.0.to_string(), &folder.path().join("restored")).await?;
        Ok(())
    })
}
