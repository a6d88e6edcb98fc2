//! `quorate-bench age`: rewrites a constant amount of data many times, and measures what that costs a member.
//!
//! Each round writes all data once. Every third round deletes it first. One follower is down during the second
//! quarter of the rounds, and then needs a snapshot. A rejected write fails the run.
//!
//! After those rounds, one follower loads the tree from a snapshot and the other from its checkpoint. Most values are
//! then overwritten, and both followers' memory is compared with that of the leader, which has never restarted.

use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate::Client;
use tokio::time::{Instant, sleep, sleep_until};

use crate::backups::run_timed;
use crate::cluster::processes::{cpu_micros, dir_size_mib, disk_bytes, peak_resident_mib, resident_mib};
use crate::cluster::{Cluster, MEMBERS, Programs, tls};
use crate::failure::Outcome;
use crate::progress::{progress_bar, show_step};
use crate::targets::Protocol;

/// The approximate size of one transaction.
const TRANSACTION_BYTES: usize = 100_000;
const TRANSACTIONS_IN_FLIGHT: usize = 8;
/// What the manual's sizing advice counts for a node besides its value.
const NODE_BYTES: usize = 150;
/// How long the leader may take to purge the log that it has kept.
const PURGE_TIME: Duration = Duration::from_secs(5);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Options of the ageing benchmark, which starts a three-member cluster for each size.
#[derive(Args)]
pub struct Age {
    /// Amounts of data, in megabytes.
    #[arg(long, value_delimiter = ',', default_value = "100,1000")]
    megabytes: Vec<u16>,
    /// Sizes of a value, in bytes.
    #[arg(long, value_delimiter = ',', default_value = "1000,100000")]
    value_bytes: Vec<usize>,
    /// How often the data is written again.
    #[arg(long, default_value_t = 10)]
    rounds: u16,
    /// Megabytes of data that are written or deleted in a second. By default, as many as possible.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Duration of an idle period, in seconds. It should include a checkpoint.
    #[arg(long, default_value_t = 65, value_parser = clap::value_parser!(u16).range(1..))]
    idle_seconds: u16,
}

#[derive(Clone, Copy)]
enum Pass {
    Create,
    Overwrite,
    /// Leaves every tenth value, so that the others' memory cannot be freed in whole pages.
    OverwriteMost,
    Delete,
}

/// The nodes under test.
struct Data {
    client: Client,
    nodes: usize,
    value: Bytes,
    /// The time that each node adds to a pass, at least.
    pace: Duration,
}

/// The peak size of the members' data directories, in MiB.
struct DiskUsage {
    directories: Vec<PathBuf>,
    leader: usize,
    /// Whether the leader keeps its log for the follower that was down.
    is_catching_up: Cell<bool>,
    /// Without the leader's log while the follower catches up.
    peak: Cell<f64>,
    peak_with_kept_log: Cell<f64>,
}

impl DiskUsage {
    fn new(home: &Path, leader: usize) -> DiskUsage {
        let directories = (1..=MEMBERS).map(|id| home.join(format!("member-{id}"))).collect();
        let (is_catching_up, peak, peak_with_kept_log) = Default::default();
        DiskUsage { directories, leader, is_catching_up, peak, peak_with_kept_log }
    }

    fn sizes(&self) -> impl Iterator<Item = f64> {
        self.directories.iter().map(|directory| dir_size_mib(directory))
    }

    /// Records the peaks until it is cancelled.
    async fn sample(&self, follower: &str) {
        let measure = async {
            loop {
                let log = || dir_size_mib(&self.directories[self.leader].join("log"));
                for (member, size) in self.sizes().enumerate() {
                    let kept = if member == self.leader && self.is_catching_up.get() { log() } else { 0.0 };
                    self.peak.set(self.peak.get().max(size - kept));
                    self.peak_with_kept_log.set(self.peak_with_kept_log.get().max(size));
                }
                sleep(SAMPLE_INTERVAL).await;
            }
        };
        let follow = async {
            // A member accepts a session only once it has caught up.
            while !self.is_catching_up.get() || tls::client(&[follower.to_owned()]).connect().await.is_err() {
                sleep(SAMPLE_INTERVAL).await;
            }
            sleep(PURGE_TIME).await;
            self.is_catching_up.set(false);
        };
        tokio::join!(measure, follow);
    }
}

impl Age {
    /// Prints the measurements for each amount of data and size of a value.
    pub async fn run(self) -> Outcome<()> {
        let programs = Programs::find()?;
        for megabytes in &self.megabytes {
            for value_bytes in &self.value_bytes {
                println!("{megabytes} MB in values of {value_bytes} bytes, {} rounds", self.rounds);
                self.measure(&programs, usize::from(*megabytes) * 1_000_000, *value_bytes).await?;
            }
        }
        Ok(())
    }

    async fn measure(&self, programs: &Programs, bytes: usize, value_bytes: usize) -> Outcome<()> {
        let mut cluster = Cluster::start(Protocol::Quorate, programs).await?;
        let leader = cluster.leader().await?;
        let data = Data {
            client: tls::client(&[cluster.endpoint(leader).to_owned()]).connect().await?,
            nodes: bytes / (value_bytes + NODE_BYTES),
            value: std::iter::repeat_with(|| fastrand::u8(..)).take(value_bytes).collect(),
            pace: self.rate.map_or(Duration::ZERO, |rate| {
                Duration::from_micros((value_bytes + NODE_BYTES) as u64) / rate
            }),
        };
        let (pid, home) = (cluster.pids()[leader], cluster.directory().to_owned());
        let (follower, disk) = ((leader + 1) % MEMBERS, DiskUsage::new(&home, leader));
        let follower_endpoint = cluster.endpoint(follower).to_owned();
        tokio::select! {
            () = disk.sample(&follower_endpoint) => {}
            aged = self.rewrite(&mut cluster, &data, follower, &disk) => aged?,
        }
        println!("  snapshots          {}", snapshots_received(&cluster, follower)?);
        let (data_mib, idle) =
            (bytes as f64 / f64::from(1 << 20), Duration::from_secs(self.idle_seconds.into()));
        // The last checkpoint of the load can make the next one a compaction.
        sleep(2 * idle).await;
        let (io, cpu) = (disk_bytes(pid)?, cpu_micros(&[pid]));
        let sent = data.nodes * value_bytes * (usize::from(self.rounds) + 1);
        let (peak, with_log) = (disk.peak.get(), disk.peak_with_kept_log.get());
        println!(
            "  largest directory  {peak:.0} MiB, {:.1} × the data; {with_log:.0} MiB with the log kept for a snapshot",
            peak / data_mib
        );
        println!("  written            {:.2} bytes per byte of values", io[1] as f64 / sent as f64);
        let (highest, resident) =
            peak_resident_mib(pid).zip(resident_mib(&[pid])).ok_or("the member has exited")?;
        println!("  memory             {resident:.0} MiB at rest, {highest:.0} MiB at its peak");

        sleep(idle).await;
        let per_second = |amount: u64| amount as f64 / 1000.0 / idle.as_secs_f64();
        let ([read, written], cpu) = (disk_bytes(pid)?, per_second(cpu_micros(&[pid]) - cpu));
        let (read, written) = (per_second(read - io[0]), per_second(written - io[1]));
        println!("  idle, per second   {cpu:.1} ms of CPU, {read:.0} kB read, {written:.2} kB written");

        let mut save = Command::new(programs.quorated.with_file_name("quorate"));
        save.current_dir(&home).args(["--endpoints", cluster.endpoint(leader), "snapshot", "save", "saved"]);
        run_timed(save).await?;
        let mut restore = Command::new(&programs.quorated);
        restore.current_dir(&home).args([
            "restore",
            "--snapshot=saved",
            "--member-id=1",
            "--data-dir=restored",
        ]);
        println!("  restore            {:.0} MiB at its peak", run_timed(restore).await?.peak_mib);

        let restarted = (leader + 2) % MEMBERS;
        reload_followers(&mut cluster, &data, follower, restarted, idle).await?;
        sleep(2 * idle).await;
        let [never, after_snapshot, after_restart] = [leader, follower, restarted]
            .map(|member| resident_mib(&[cluster.pids()[member]]).unwrap_or(f64::NAN));
        println!(
            "  memory at rest     {never:.0} MiB without a restart; {:.2} × that after a snapshot, {:.2} × after a restart",
            after_snapshot / never,
            after_restart / never
        );

        data.write(Pass::Delete).await?;
        sleep(2 * idle).await;
        println!("  after deletion     {:.0} MiB on disk", disk.sizes().fold(0.0, f64::max));
        Ok(())
    }

    async fn rewrite(
        &self,
        cluster: &mut Cluster,
        data: &Data,
        follower: usize,
        disk: &DiskUsage,
    ) -> Outcome<()> {
        let bar = progress_bar(self.rounds.into());
        data.client.create("/age", "").await?;
        data.write(Pass::Create).await?;
        for round in 0..self.rounds {
            show_step(&bar, &format!("round {}", round + 1));
            if round == self.rounds / 4 {
                cluster.kill(follower);
            }
            if round == self.rounds / 2 {
                cluster.launch(follower)?;
                disk.is_catching_up.set(true);
            }
            if round % 3 == 2 {
                data.write(Pass::Delete).await?;
                data.write(Pass::Create).await?;
            } else {
                data.write(Pass::Overwrite).await?;
            }
            bar.inc(1);
        }
        bar.finish_and_clear();
        cluster.wait_ready(follower).await
    }
}

/// Has `lagging` load the tree from a snapshot and `restarted` from its checkpoint, and then overwrites most values.
async fn reload_followers(
    cluster: &mut Cluster,
    data: &Data,
    lagging: usize,
    restarted: usize,
    idle: Duration,
) -> Outcome<()> {
    let before = snapshots_received(cluster, lagging)?;
    cluster.kill(lagging);
    // The log is purged up to the last checkpoint but one.
    for _ in 0..2 {
        data.write(Pass::Overwrite).await?;
    }
    sleep(idle).await;
    cluster.launch(lagging)?;
    cluster.wait_ready(lagging).await?;
    if snapshots_received(cluster, lagging)? == before {
        println!(
            "  note               the follower needed no snapshot this time; use more data or a longer idle period"
        );
    }
    cluster.kill(restarted);
    cluster.launch(restarted)?;
    cluster.wait_ready(restarted).await?;
    data.write(Pass::OverwriteMost).await
}

fn snapshots_received(cluster: &Cluster, member: usize) -> Outcome<usize> {
    let log = fs::read_to_string(cluster.directory().join(format!("{}.log", member + 1)))?;
    Ok(log.matches("received a snapshot").count())
}

impl Data {
    async fn write(&self, pass: Pass) -> Outcome<()> {
        let step = TRANSACTION_BYTES.div_ceil(self.value.len() + NODE_BYTES);
        let began = Instant::now();
        let commit = |first: usize| async move {
            if !self.pace.is_zero() {
                sleep_until(began + self.pace.mul_f64(first as f64)).await;
            }
            let is_written = |node: &usize| !matches!(pass, Pass::OverwriteMost) || !node.is_multiple_of(10);
            let paths =
                (first..self.nodes.min(first + step)).filter(is_written).map(|node| format!("/age/{node}"));
            let transaction = paths.fold(self.client.transaction(), |transaction, path| match pass {
                Pass::Create => transaction.create(&path, self.value.clone()),
                Pass::Overwrite | Pass::OverwriteMost => transaction.set(&path, self.value.clone()),
                Pass::Delete => transaction.delete(&path),
            });
            transaction.send().await.map(drop)
        };
        let commits = stream::iter((0..self.nodes).step_by(step)).map(commit);
        Ok(commits.buffered(TRANSACTIONS_IN_FLIGHT).try_collect().await?)
    }
}
