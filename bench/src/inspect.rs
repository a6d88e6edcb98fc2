//! `quorate-bench inspect`: measures the CLI's commands on large trees, and what `quorate top` costs a busy cluster.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::backups::{Process, run_timed};
use crate::cluster::tls::client;
use crate::cluster::{Cluster, Programs};
use crate::failure::Outcome;
use crate::targets::Protocol;
use crate::workloads::{self, Params, TargetCluster, Workload};

/// The measured commands, in the order in which they run.
const COMMANDS: [&str; 9] = [
    "snapshot save saved",
    "du /t",
    "ls -R /t",
    "tree /t",
    "find /t --value nothing",
    "export file exported --path /t",
    "diff @exported /t",
    "cp /t /copy",
    "delete --recursive /copy",
];
const NODES_PER_TRANSACTION: usize = 100;

/// Options of the inspection benchmark, which starts a three-member cluster for each tree.
#[derive(Args)]
pub struct Inspect {
    /// Numbers of nodes.
    #[arg(long, value_delimiter = ',', default_value = "100000,1000000")]
    nodes: Vec<usize>,
    /// Shapes of the tree.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "wide,deep")]
    shapes: Vec<Shape>,
    /// Number of pairs of one-second runs of gets, without and with `top`.
    #[arg(long, default_value_t = 15)]
    top_rounds: usize,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Shape {
    /// All nodes are children of one.
    Wide,
    /// Each parent has ten children.
    Deep,
}

impl Shape {
    /// Returns the path of a node. Its parent has a lower number.
    fn path(self, number: usize) -> String {
        match self {
            _ if number == 0 => "/t".into(),
            Shape::Wide => format!("/t/{number}"),
            Shape::Deep => format!("{}/{}", self.path(number / 10), number % 10),
        }
    }
}

impl Inspect {
    /// Prints the measurements.
    pub async fn run(self) -> Outcome<()> {
        let programs = Programs::find()?;
        for shape in &self.shapes {
            for nodes in &self.nodes {
                println!("{shape:?}, {nodes} nodes of 100 bytes");
                measure_commands(&programs, *shape, *nodes).await?;
            }
        }
        measure_top(&programs, self.top_rounds).await
    }
}

fn quorate(programs: &Programs, cluster: &Cluster, line: &str) -> Command {
    let mut command = Command::new(programs.quorated.with_file_name("quorate"));
    command.current_dir(cluster.directory()).args(["--endpoints", &cluster.endpoints().join(",")]);
    command.args(line.split(' '));
    command
}

async fn measure_commands(programs: &Programs, shape: Shape, nodes: usize) -> Outcome<()> {
    let cluster = Cluster::start(Protocol::Quorate, programs).await?;
    let (session, value) = (cluster.connect(cluster.leader().await?).await?, Bytes::from(vec![b'x'; 100]));
    let create = |first: usize| {
        let paths: Vec<String> =
            (first..nodes.min(first + NODES_PER_TRANSACTION)).map(|number| shape.path(number)).collect();
        session.create_many(&paths, &value)
    };
    let began = Instant::now();
    stream::iter((0..nodes).step_by(NODES_PER_TRANSACTION))
        .map(create)
        .buffered(8)
        .try_collect::<()>()
        .await?;
    report_baseline("creates", began);
    TargetCluster::of(&cluster).settle().await;
    let term = cluster.term().await?;
    for line in COMMANDS {
        let timing = run_timed(quorate(programs, &cluster, line)).await?;
        println!("  {line:32} {timing}, {:.0} MiB", timing.peak_mib);
    }
    println!("  elections                        {}", cluster.term().await? - term);
    let session = client(&[cluster.endpoint(cluster.leader().await?).to_owned()]).connect().await?;
    let delete = |first: usize| {
        let numbers = (first..nodes.min(first + NODES_PER_TRANSACTION)).rev();
        numbers
            .fold(session.transaction(), |transaction, number| transaction.delete(&shape.path(number)))
            .send()
    };
    let began = Instant::now();
    let deletes = stream::iter((0..nodes).step_by(NODES_PER_TRANSACTION).rev()).map(delete).buffered(8);
    deletes.map_ok(drop).try_collect::<()>().await?;
    report_baseline("deletes", began);
    Ok(())
}

fn report_baseline(writes: &str, began: Instant) {
    let label = format!("{writes}, {NODES_PER_TRANSACTION} in a transaction");
    println!("  {label:32} {:.1} s", began.elapsed().as_secs_f64());
}

async fn measure_top(programs: &Programs, rounds: usize) -> Outcome<()> {
    let cluster = Cluster::start(Protocol::Quorate, programs).await?;
    let (target, params) = (TargetCluster::of(&cluster), Params::of(Workload::Get, Duration::from_secs(1)));
    let gets = async || -> Outcome<f64> {
        let rows = workloads::run_steady(Workload::Get, &target, &params).await?;
        Ok(rows.first().and_then(|row| row.throughput).ok_or("the gets were not measured")?)
    };
    let mut ratios = Vec::new();
    for _ in 0..rounds {
        let without = gets().await?;
        // A run begins with a pause, in which `top` starts to count.
        let mut top =
            Process(quorate(programs, &cluster, "top --duration 5s").stdout(Stdio::null()).spawn()?);
        ratios.push(gets().await? / without);
        if top.0.try_wait()?.is_some() {
            return Err("`top` ended before the gets".into());
        }
        // Other members would count on if it were killed.
        top.0.wait()?;
    }
    ratios.sort_by(f64::total_cmp);
    if let Some(median) = ratios.get(rounds / 2) {
        println!(
            "gets during `top`: {median:.3} × the throughput without it ({:.2} to {:.2})",
            ratios[0],
            ratios[rounds - 1]
        );
    }
    Ok(())
}
