//! `quorate-bench backup`: measures the time to back up and restore a large tree, and the overhead of a
//! continuous backup under write load.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use crate::cluster::processes::cpu_micros;
use crate::cluster::{Cluster, Programs};
use crate::failure::Outcome;
use crate::targets::Protocol;
use crate::workloads::{self, Figures, Shape, Subject, Workload, tree};

/// Interval between polls of a running child process.
const LOOK: Duration = Duration::from_millis(20);
/// Interval at which a continuous backup uploads changes (the default of `quorate backup run`).
const EVERY: Duration = Duration::from_secs(10);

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

/// Wall-clock and CPU time used by a child process.
struct Took {
    time: Duration,
    cpu: Duration,
}

impl Backups {
    /// Populates a cluster, backs it up, restores it, and prints the measurements.
    pub async fn run(self) -> Outcome<()> {
        let programs = Programs::find()?;
        let quorate = programs.quorated.with_file_name("quorate");
        let cluster = Cluster::start(Protocol::Quorate, &programs).await?;
        let folder = tempfile::Builder::new().prefix("quorate-bench-backup-").tempdir()?;
        let store = folder.path().join("backup");
        let shape = Shape {
            connections: 8,
            in_flight: 32,
            value_bytes: self.value_bytes,
            duration: Duration::from_secs_f64(self.seconds.clamp(0.1, 3600.0)),
            nodes: self.nodes.max(1),
            kills: 1,
        };
        tree::fill(&cluster, &shape, 0, shape.nodes).await?;
        println!("{} nodes of {} bytes", shape.nodes, self.value_bytes);

        let archive = |further: &[&str]| {
            let mut command = Command::new(&quorate);
            command
                .args(["--endpoints", &cluster.endpoints().join(","), "backup", "run", "--to"])
                .arg(&store);
            command.args(further);
            command
        };
        let first = finish(archive(&["--once"])).await?;
        println!("backup   {first}, {:.1} MiB on disk", mib(&store)?);
        let mut restore = Command::new(&quorate);
        restore
            .args(["backup", "restore", "--from"])
            .arg(&store)
            .arg("--data-dir")
            .arg(folder.path().join("restored"))
            .args(["--", "--member-id", "1"]);
        println!("restore  {}", finish(restore).await?);

        let subject = Subject::of(&cluster);
        let load = async || -> Outcome<Figures> {
            let figures = workloads::run_steady(Workload::Set, &subject, &shape).await?;
            figures.into_iter().next().ok_or_else(|| "the set workload returned no measurements".into())
        };
        println!("sets     {}", told(&load().await?));
        // Catch up first, so that the continuous backup stores only the writes of the next run.
        finish(archive(&["--once"])).await?;
        let before = mib(&store)?;
        let mut archiver = Process(archive(&[]).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        let cpu = cpu_micros(&[archiver.0.id()]);
        let figures = load().await?;
        let sets = figures.throughput.unwrap_or_default() * shape.duration.as_secs_f64();
        // Wait one more interval, so that the backup includes the last writes.
        sleep(EVERY).await;
        let cpu = cpu_micros(&[archiver.0.id()]) - cpu;
        archiver.stop()?;
        let bytes = (mib(&store)? - before) * f64::from(1 << 20);
        println!("  during a backup, {}", told(&figures));
        println!("  the backup uses {:.1} µs of CPU and {:.0} bytes per set", cpu as f64 / sets, bytes / sets);
        Ok(())
    }
}

fn told(figures: &Figures) -> String {
    let (throughput, cpu) = (figures.throughput.unwrap_or_default(), figures.server_cpu.unwrap_or_default());
    format!("{throughput:.0}/s, {cpu:.1} µs of server CPU per set")
}

impl std::fmt::Display for Took {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.1} s, {:.1} s of CPU", self.time.as_secs_f64(), self.cpu.as_secs_f64())
    }
}

/// A child process that is killed on drop.
struct Process(Child);

impl Process {
    fn stop(&mut self) -> Outcome<()> {
        self.0.kill()?;
        self.0.wait()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.stop();
    }
}

async fn finish(mut command: Command) -> Outcome<Took> {
    let began = Instant::now();
    let mut process = Process(command.stdout(Stdio::null()).spawn()?);
    let mut cpu = 0;
    loop {
        cpu = cpu.max(cpu_micros(&[process.0.id()]));
        match process.0.try_wait()? {
            None => sleep(LOOK).await,
            Some(status) if status.success() => {
                return Ok(Took { time: began.elapsed(), cpu: Duration::from_micros(cpu) });
            }
            Some(status) => return Err(format!("{command:?} failed: {status}").into()),
        }
    }
}

/// Returns the total size of the files under a directory, in MiB.
fn mib(folder: &Path) -> Outcome<f64> {
    let mut bytes = 0;
    let mut folders: Vec<PathBuf> = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => folders.push(entry.path()),
                false => bytes += entry.metadata()?.len(),
            }
        }
    }
    Ok(bytes as f64 / f64::from(1 << 20))
}
