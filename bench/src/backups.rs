//! `quorate-bench backup`: measures the time to back up and restore a large tree, and the overhead of a
//! continuous backup under write load.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use crate::cluster::processes::{cpu_micros, dir_size_mib, peak_resident_mib};
use crate::cluster::{Cluster, Programs};
use crate::failure::Outcome;
use crate::targets::Protocol;
use crate::workloads::{self, Params, Stats, TargetCluster, Workload, tree};

/// Interval between polls of a running child process.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval at which a continuous backup uploads changes (the default of `quorate backup run`).
const BACKUP_INTERVAL: Duration = Duration::from_secs(10);

/// Options of the backup benchmark, which starts its own three-member cluster.
#[derive(Args)]
pub struct Backups {
    /// Number of znodes in the tree.
    #[arg(long, default_value_t = 1_000_000)]
    nodes: u64,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 1000)]
    value_bytes: usize,
    /// Duration of each write phase (without and with a backup), in seconds.
    #[arg(long, default_value_t = 30.0)]
    seconds: f64,
}

/// The time and memory that a child process has used.
pub struct Timing {
    time: Duration,
    cpu: Duration,
    /// The peak resident set size.
    pub peak_mib: f64,
}

impl Backups {
    /// Populates a cluster, backs it up, restores it, and prints the measurements.
    pub async fn run(self) -> Outcome<()> {
        let programs = Programs::find()?;
        let quorate = programs.quorated.with_file_name("quorate");
        let cluster = Cluster::start(Protocol::Quorate, &programs).await?;
        let dir = tempfile::Builder::new().prefix("quorate-bench-backup-").tempdir()?;
        let store = dir.path().join("backup");
        let params = Params {
            connections: 8,
            in_flight: 32,
            value_bytes: self.value_bytes,
            duration: Duration::from_secs_f64(self.seconds.clamp(0.1, 3600.0)),
            nodes: self.nodes.max(1),
            kills: 1,
        };
        tree::fill(&cluster, &params, 0, params.nodes).await?;
        println!("{} nodes of {} bytes", params.nodes, self.value_bytes);

        let archive = |extra_args: &[&str]| {
            let mut command = Command::new(&quorate);
            command
                .args(["--endpoints", &cluster.endpoints().join(","), "backup", "run", "--to"])
                .arg(&store);
            command.args(extra_args);
            command
        };
        let first = run_timed(archive(&["--once"])).await?;
        println!("backup   {first}, {:.1} MiB on disk", dir_size_mib(&store));
        let mut restore = Command::new(&quorate);
        restore
            .args(["backup", "restore", "--from"])
            .arg(&store)
            .arg("--data-dir")
            .arg(dir.path().join("restored"))
            .args(["--", "--member-id", "1"]);
        println!("restore  {}", run_timed(restore).await?);

        let cluster_info = TargetCluster::of(&cluster);
        let load = async || -> Outcome<Stats> {
            let stats = workloads::run_steady(Workload::Set, &cluster_info, &params).await?;
            stats.into_iter().next().ok_or_else(|| {
                "cannot measure the backup's overhead: the set workload returned no measurements".into()
            })
        };
        println!("sets     {}", summary(&load().await?));
        // Back up all earlier writes first, so that the continuous backup started below stores only the
        // writes of the measured load.
        run_timed(archive(&["--once"])).await?;
        let before = dir_size_mib(&store);
        let mut archiver = Process(archive(&[]).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        let cpu = cpu_micros(&[archiver.0.id()]);
        let stats = load().await?;
        let sets = stats.throughput.unwrap_or_default() * params.duration.as_secs_f64();
        // Wait one more upload interval, so that the continuous backup has stored the last writes of the
        // load.
        sleep(BACKUP_INTERVAL).await;
        let cpu = cpu_micros(&[archiver.0.id()]) - cpu;
        archiver.stop()?;
        let bytes = (dir_size_mib(&store) - before) * f64::from(1 << 20);
        println!("  during a backup, {}", summary(&stats));
        println!(
            "  the backup uses {:.1} µs of CPU and {:.0} bytes per set",
            cpu as f64 / sets,
            bytes / sets
        );
        Ok(())
    }
}

fn summary(stats: &Stats) -> String {
    let (throughput, cpu) = (stats.throughput.unwrap_or_default(), stats.server_cpu.unwrap_or_default());
    format!("{throughput:.0}/s, {cpu:.1} µs of server CPU per set")
}

impl std::fmt::Display for Timing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.1} s, {:.1} s of CPU", self.time.as_secs_f64(), self.cpu.as_secs_f64())
    }
}

/// A child process that is killed on drop.
pub struct Process(pub Child);

impl Process {
    fn stop(&mut self) -> Outcome<()> {
        self.0.kill()?;
        self.0.wait()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore the error: the child process may already have exited.
        let _ = self.stop();
    }
}

/// Runs a command, which must succeed.
pub async fn run_timed(mut command: Command) -> Outcome<Timing> {
    let began = Instant::now();
    let mut process = Process(command.stdout(Stdio::null()).spawn()?);
    let (mut cpu, mut peak_mib) = (0, 0.0);
    loop {
        cpu = cpu.max(cpu_micros(&[process.0.id()]));
        peak_mib = peak_resident_mib(process.0.id()).unwrap_or(peak_mib);
        match process.0.try_wait()? {
            None => sleep(POLL_INTERVAL).await,
            Some(status) if status.success() => {
                return Ok(Timing { time: began.elapsed(), cpu: Duration::from_micros(cpu), peak_mib });
            }
            Some(status) => return Err(format!("{command:?} failed: {status}").into()),
        }
    }
}
