//! The soak test: runs random workloads for hours, each under several random nemeses, on three or five
//! members. Keeps the output of failed runs, and prints the command that repeats them.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::cluster::ClusterError;
use crate::run::Plan;
use crate::{nemesis, workloads};

/// The command-line arguments of `soak`.
#[derive(clap::Args, Clone, Debug)]
pub struct Arguments {
    /// Total duration in hours. Fractions are allowed.
    #[arg(long)]
    hours: f64,
    /// Duration of each run.
    #[arg(long, default_value = "60s", value_parser = crate::parse_duration)]
    time: Duration,
    /// Seed of the first run. It is incremented for each further run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Maximum operations per second, across all clients of a run.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Output directory for failed runs.
    #[arg(long = "folder")]
    dir: Option<PathBuf>,
}

/// Runs random combinations of workloads and faults for the requested number of hours. Returns whether all
/// runs passed their checks.
///
/// # Errors
/// Returns [`ClusterError::NoReleased`] if the directory given by `--released` or `QUORATE_RELEASED` does not
/// contain the binaries of the earlier release.
pub fn run(arguments: &Arguments) -> Result<bool, ClusterError> {
    let nemeses = nemesis::available()?;
    let nemeses: Vec<&'static str> = nemeses.iter().map(|nemesis| nemesis.name()).collect();
    let dir = super::runs_dir(arguments.dir.clone(), "soak");
    let started = Instant::now();
    let (mut runs, mut failed) = (0, 0);
    for seed in arguments.seed.. {
        if started.elapsed().as_secs_f64() > arguments.hours * 3600.0 {
            break;
        }
        let plan = draw(seed, arguments.time, arguments.rate, nemeses.clone());
        let run_dir = dir.join(format!("{}-{}-{seed}", plan.workload, plan.nemesis.join("+")));
        let verdict = super::verdict(&plan, &super::run_in_subprocess(&plan, &run_dir));
        println!(
            "{seed:5} {:13} {} members {:40} {verdict}",
            plan.workload,
            plan.members,
            plan.nemesis.join(",")
        );
        runs += 1;
        if verdict == "valid" {
            if let Err(error) = std::fs::remove_dir_all(&run_dir) {
                eprintln!("{}: {error}", run_dir.display());
            }
        } else {
            failed += 1;
            println!("      {}\n      {}", run_dir.display(), plan.command());
        }
    }
    println!("{runs} runs, {failed} not valid, in {:.1} h", started.elapsed().as_secs_f64() / 3600.0);
    Ok(failed == 0)
}

/// Generates the plan for a seed: a random workload under a random subset of these nemeses.
fn draw(seed: u64, time: Duration, rate: u32, mut nemeses: Vec<&'static str>) -> Plan {
    let mut random = fastrand::Rng::with_seed(seed ^ 0x736f_616b);
    let mut workloads = workloads::all();
    // Exclude the `probes` workload. Its time limits assume a single faulty member, and most nemeses can
    // affect several.
    workloads.retain(|workload| !workload.checks_during_faults());
    random.shuffle(&mut nemeses);
    nemeses.truncate(random.usize(1..5));
    // Remove the `none` nemesis if others were chosen. Otherwise the schedule could pick it for every fault,
    // and the run would inject nothing.
    if nemeses.len() > 1 {
        nemeses.retain(|name| *name != "none");
    }
    let workload = workloads[random.usize(..workloads.len())].name();
    let members = if random.u32(..4) == 0 { 5 } else { 3 };
    Plan { members, seed, workers: 6, rate, ..Plan::new(workload, &nemeses, time.as_millis() as u64) }
}
