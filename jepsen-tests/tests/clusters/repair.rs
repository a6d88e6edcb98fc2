//! Members with damaged files repair themselves from memory or from their peers.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jepsen_tests::cluster::admin::{http_get, metric, status};
use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;

use crate::cli::output;
use crate::fencing::copy_directory;
use crate::support::wait_until;

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const SEGMENT: &str = "log/log-0000000000000001.seg";

pub async fn start(options: Options) -> Result<Cluster, Failure> {
    let cluster = Cluster::start(options).await?;
    let has_generation =
        |id| fs::read_to_string(file(&cluster, id, "founding")).is_ok_and(|text| text.contains("generation"));
    wait_until("repairs are enabled", async || cluster.ids().into_iter().all(has_generation)).await;
    Ok(cluster)
}

pub fn file(cluster: &Cluster, id: u64, name: &str) -> PathBuf {
    cluster.member(id).data_dir.join(name)
}

/// Overwrites the start of a file, which a member may have open.
pub fn corrupt(path: &Path) -> std::io::Result<()> {
    fs::File::options().write(true).open(path)?.write_all_at(b"garbage", 8)
}

/// Returns the offset of `text` in member 1's log.
pub fn offset_in_log(cluster: &Cluster, text: &[u8]) -> std::io::Result<u64> {
    let log = fs::read(file(cluster, 1, SEGMENT))?;
    Ok(log.windows(text.len()).position(|bytes| bytes == text).expect("it is in the log") as u64)
}

/// Overwrites the entry in member 1's log that contains `text`.
pub fn corrupt_entry(cluster: &Cluster, text: &[u8]) -> std::io::Result<()> {
    fs::File::options()
        .write(true)
        .open(file(cluster, 1, SEGMENT))?
        .write_all_at(b"?", offset_in_log(cluster, text)?)
}

/// Writes until member `id` cannot rebuild its checkpoint from its log.
pub async fn write_until_purged(cluster: &Cluster, id: u64) {
    wait_until("the log is purged", async || {
        output(cluster, &["set", "/", "value"]).await;
        status(&cluster.member(id).client).await.is_ok_and(|status| status.purged_index > 0)
    })
    .await;
}

/// Waits until a member's readiness probe fails with a reason that is about a repair, and contains `text`.
pub async fn wait_for_status(cluster: &Cluster, id: u64, text: &str) {
    wait_until(&format!("member {id} reports {text:?}"), async || {
        let response = http_get(&cluster.member(id).http, "/readyz").await;
        response.is_ok_and(|(code, reason)| code == 503 && reason.contains("repair") && reason.contains(text))
    })
    .await;
}

/// Starts a member that must refuse to run, and returns its last words.
pub async fn refusal(cluster: &mut Cluster, id: u64) -> Result<String, Failure> {
    cluster.launch(id)?;
    assert_eq!(cluster.reap(id, TIMEOUT).await?.code(), Some(1));
    Ok(cluster.member(id).log_tail(2))
}

#[test]
fn a_member_with_a_shortened_log_waits_for_the_one_that_has_its_writes() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = start(Options::members(3)).await?;
        // Member 2 will take the damaged member for its leader, and must not conclude that it was removed.
        output(&cluster, &["cluster", "transfer", "3"]).await;
        cluster.wait_digests_agree(TIMEOUT).await?;
        cluster.terminate(2, TIMEOUT).await?;
        output(&cluster, &["create", "/early"]).await;
        output(&cluster, &["create", "/acknowledged", &"x".repeat(20_000)]).await;
        cluster.terminate(3, TIMEOUT).await?;
        cluster.kill(1)?;
        fs::File::options().write(true).open(file(&cluster, 3, SEGMENT))?.set_len(16_384)?;
        cluster.launch(2)?;
        for _restart in 0..2 {
            cluster.launch(3)?;
            let check = ["cluster", "check"];
            wait_until("the repair is reported", async || {
                let report = output(&cluster, &check).await;
                report.contains("member 3 is repairing")
                    && report.contains("there is no leader")
                    && report.contains("too few voters have intact files")
            })
            .await;
            let (code, reason) = http_get(&cluster.member(3).http, "/readyz").await.expect("it responds");
            assert!(code == 503 && reason.contains("waits for a leader"), "{reason}");
            assert!(!reason.contains("not part of its cluster"), "{reason}");
            cluster.kill(3)?;
        }

        // The remedy for a lost quorum reads the damaged log.
        let mut recover = std::process::Command::new(Binaries::find()?.quorated);
        let recovered =
            recover.args(["recover", "--dry-run", "--from"]).arg(file(&cluster, 3, "")).output()?;
        assert!(String::from_utf8_lossy(&recovered.stdout).contains("was damaged"), "{recovered:?}");

        cluster.launch(3)?;
        cluster.launch(1)?;
        cluster.wait_all_ready().await?;
        cluster.wait_digests_agree(TIMEOUT).await?;
        assert!(output(&cluster, &["cluster", "check"]).await.contains("member 3 needed a repair"));
        cluster.kill(1)?;
        assert!(output(&cluster, &["ls", "/"]).await.contains("acknowledged"), "member 3 votes again");
        Ok(())
    })
}

#[test]
fn a_member_whose_intact_log_lacks_acknowledged_entries_is_repaired() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = start(Options::members(3)).await?;
        output(&cluster, &["cluster", "transfer", "1"]).await;
        cluster.wait_digests_agree(TIMEOUT).await?;
        let (data, copy) = (cluster.member(3).data_dir.clone(), cluster.base_dir().join("copy"));
        cluster.pause(3)?;
        copy_directory(&data, &copy);
        cluster.resume(3)?;
        output(&cluster, &["create", "/acknowledged"]).await;
        cluster.wait_digests_agree(TIMEOUT).await?;
        cluster.kill(3)?;
        fs::remove_dir_all(&data)?;
        fs::rename(&copy, &data)?;
        cluster.restart(3).await?;
        cluster.wait_digests_agree(TIMEOUT).await?;
        assert!(output(&cluster, &["cluster", "check"]).await.contains("older copy of its disk"));
        cluster.kill(1)?;
        assert!(output(&cluster, &["ls", "/"]).await.contains("acknowledged"), "member 3 votes again");
        Ok(())
    })
}

#[test]
fn a_member_repairs_itself_three_times_and_only_with_its_vote() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = start(Options::members(3).flag("--checkpoint-seconds", 1)).await?;
        write_until_purged(&cluster, 3).await;
        for name in ["checkpoint/CURRENT", SEGMENT, "log.synced"] {
            cluster.kill(3)?;
            corrupt(&file(&cluster, 3, name))?;
            cluster.restart(3).await?;
            cluster.wait_digests_agree(TIMEOUT).await?;
            assert_eq!(metric(&cluster.member(3).http, "quorate_repairs_total").await, Some(1), "{name}");
        }
        assert!(file(&cluster, 3, "checkpoint/damaged-1/CURRENT").exists());
        cluster.kill(3)?;
        corrupt(&file(&cluster, 3, SEGMENT))?;
        assert!(refusal(&mut cluster, 3).await?.contains("has damaged files 4 times"));
        fs::remove_file(file(&cluster, 3, "repairs"))?;
        cluster.restart(3).await?;

        cluster.kill(3)?;
        [SEGMENT, "log.vote"].iter().try_for_each(|name| corrupt(&file(&cluster, 3, name)))?;
        assert!(refusal(&mut cluster, 3).await?.contains("quorate cluster replace"));
        Ok(())
    })
}

#[test]
fn a_running_member_without_peers_rewrites_damaged_files_from_memory() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1).flag("--checkpoint-seconds", 1)).await?;
        output(&cluster, &["create", "/kept"]).await;
        write_until_purged(&cluster, 1).await;
        for (count, name) in (1..).zip(["checkpoint/checkpoint-0000000001/conf", SEGMENT, "founding"]) {
            corrupt(&file(&cluster, 1, name))?;
            let repairs = async || metric(&cluster.member(1).http, "quorate_repairs_total").await;
            wait_until(&format!("{name} is repaired"), async || repairs().await == Some(count)).await;
        }
        cluster.kill(1)?;
        cluster.restart(1).await?;
        assert!(output(&cluster, &["ls", "/"]).await.contains("kept"));
        Ok(())
    })
}

#[test]
fn a_leader_that_cannot_read_its_log_sends_a_snapshot_from_memory() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = start(Options::members(3).flag("--checkpoint-seconds", 3600)).await?;
        cluster.kill(3)?;
        output(&cluster, &["create", "/unreadable"]).await;
        // The restart empties the cache of entries.
        cluster.kill(1)?;
        cluster.restart(1).await?;
        output(&cluster, &["cluster", "transfer", "1"]).await;
        corrupt_entry(&cluster, b"/unreadable")?;
        cluster.kill(2)?;
        cluster.restart(3).await?;
        assert!(output(&cluster, &["ls", "/"]).await.contains("unreadable"));
        Ok(())
    })
}

#[test]
fn recovery_skips_damage_that_the_checkpoint_covers_and_ends_at_later_damage() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1).flag("--checkpoint-seconds", 3600)).await?;
        output(&cluster, &["create", "/covered"]).await;
        // Saving a snapshot writes a checkpoint.
        output(&cluster, &["snapshot", "save", "-"]).await;
        for path in ["/intact", "/damaged", "/later"] {
            output(&cluster, &["create", path]).await;
        }
        cluster.kill(1)?;
        [b"/covered", b"/damaged"].iter().try_for_each(|path| corrupt_entry(&cluster, *path))?;
        assert!(refusal(&mut cluster, 1).await?.contains("quorated recover"));
        let (new, old) = (cluster.member(1).data_dir.clone(), cluster.base_dir().join("old"));
        fs::rename(&new, &old)?;
        let mut recover = std::process::Command::new(Binaries::find()?.quorated);
        let recovered = recover
            .args(["recover", "--member-id=1", "--from"])
            .arg(old)
            .arg("--data-dir")
            .arg(new)
            .output()?;
        assert!(recovered.status.success(), "{recovered:?}");
        cluster.restart(1).await?;
        let names = output(&cluster, &["ls", "/"]).await;
        assert_eq!(
            ["covered", "intact", "damaged", "later"].map(|name| names.contains(name)),
            [true, true, false, false]
        );
        Ok(())
    })
}
