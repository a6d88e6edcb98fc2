//! Runs the test matrix: each supported combination of workload and nemesis.
//!
//! Each result is a line of results.jsonl in the output directory. Pairs that already have a valid result
//! there are skipped, so an interrupted matrix resumes. Use a new directory for a new build.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::cluster::Profile;
use crate::nemesis::Nemesis;
use crate::run::{Plan, RunError, find_nemesis, find_workload};
use crate::workloads::Workload;
use crate::{nemesis, workloads};

const RESULTS_FILE: &str = "results.jsonl";
/// The name of the workload that checks for lost or duplicated writes during long faults. A fault is long if
/// it outlasts a session timeout.
const SAFETY_WORKLOAD: &str = "exactly-once";

/// The command-line arguments of `matrix`.
#[derive(clap::Args, Clone, Debug)]
pub struct Arguments {
    /// Duration of each run. Existing results of shorter runs are not reused.
    #[arg(long, default_value = "60s", value_parser = crate::parse_duration)]
    time: Duration,
    /// Number of members.
    #[arg(long, default_value_t = 3)]
    members: u64,
    /// Random seed for every run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Maximum operations per second, across all clients of a run. Existing results with another rate are not
    /// reused.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Run only these workloads (comma-separated).
    #[arg(long, value_delimiter = ',')]
    workload: Vec<String>,
    /// Run only these nemeses (comma-separated).
    #[arg(long, value_delimiter = ',')]
    nemesis: Vec<String>,
    /// Maximum number of runs.
    #[arg(long)]
    runs: Option<usize>,
    /// Number of parallel runs, each with its own cluster.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Output directory for results and failed runs. Pass an existing one to resume. By default a new one is
    /// created.
    #[arg(long = "folder")]
    dir: Option<PathBuf>,
}

/// The result of one run, stored as a line of results.jsonl.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Row {
    workload: String,
    nemesis: String,
    members: u64,
    seed: u64,
    time_ms: u64,
    /// The maximum number of operations per second.
    rate: u32,
    profile: Option<String>,
    /// A description of the network between the members.
    #[serde(rename = "wires")]
    network_description: String,
    /// The start of the run, in seconds since the Unix epoch.
    at: u64,
    operations: u64,
    faults: u64,
    /// The run's verdict: "valid", the names of the checkers that did not pass, or the reason why the run
    /// reached no verdict.
    verdict: String,
}

/// Runs each (workload, nemesis) pair that has no valid result yet. Returns whether all of these runs were
/// valid.
///
/// # Errors
/// Fails if a name is unknown, or the results cannot be read or written.
pub fn run(arguments: Arguments) -> Result<bool, String> {
    // Reject unknown names. Otherwise a typo would select no runs and pass.
    let workloads = arguments.workload.iter().map(|name| find_workload(name).map(drop));
    let nemeses = arguments.nemesis.iter().map(|name| find_nemesis(name).map(drop));
    workloads.chain(nemeses).collect::<Result<(), RunError>>().map_err(|error| error.to_string())?;
    let dir = super::runs_dir(arguments.dir.clone(), &format!("matrix-{}", now()));
    std::fs::create_dir_all(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let results = dir.join(RESULTS_FILE);
    println!("results: {}", results.display());
    let available = nemesis::available().map_err(|error| error.to_string())?;
    let available = available.iter().map(|nemesis| nemesis.name()).collect();
    let progress =
        Progress { left: arguments.runs.unwrap_or(usize::MAX), started: Vec::new(), all_valid: true };
    let matrix = Matrix { available, results, dir, arguments, progress: Mutex::new(progress) };
    std::thread::scope(|scope| {
        let workers: Vec<_> =
            (0..matrix.arguments.jobs.max(1)).map(|_| scope.spawn(|| matrix.work())).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().unwrap_or_else(|_| Err("a worker panicked".into())))
    })?;
    let left = missing(&read(&matrix.results)?, &matrix.arguments).len();
    println!("{left} pairs have no valid result");
    Ok(matrix.progress().all_valid)
}

/// The state that the worker threads of one `matrix` invocation share.
struct Matrix {
    arguments: Arguments,
    /// The names of the nemeses that can run on this machine.
    available: Vec<&'static str>,
    results: PathBuf,
    dir: PathBuf,
    /// The workers' shared progress. Its lock also serializes access to the results file.
    progress: Mutex<Progress>,
}

struct Progress {
    /// How many more runs may be started.
    left: usize,
    /// The (workload, nemesis) pairs that this process has started.
    started: Vec<(String, String)>,
    all_valid: bool,
}

impl Matrix {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    /// Runs (workload, nemesis) pairs that have no valid result, one at a time, until none is left.
    fn work(&self) -> Result<(), String> {
        while let Some((workload, nemesis)) = self.take()? {
            self.put(&self.one(workload, nemesis))?;
        }
        Ok(())
    }

    fn one(&self, workload: String, nemesis: String) -> Row {
        let (arguments, at) = (&self.arguments, now());
        let plan = Plan {
            members: arguments.members,
            seed: arguments.seed,
            workers: 6,
            rate: arguments.rate,
            ..Plan::new(&workload, &[&nemesis], arguments.time.as_millis() as u64)
        };
        let dir = self.dir.join(format!("{}-{}-{}-{at}", plan.workload, plan.nemesis[0], plan.seed));
        let outcome = super::run_in_subprocess(&plan, &dir);
        let verdict = super::verdict(&plan, &outcome);
        if verdict == "valid"
            && let Err(error) = std::fs::remove_dir_all(&dir)
        {
            eprintln!("{}: {error}", dir.display());
        }
        let (operations, faults, network_description) = outcome
            .map_or((0, 0, String::new()), |one| (one.operations, one.faults, one.network_description));
        Row {
            workload: plan.workload,
            nemesis: plan.nemesis.concat(),
            members: plan.members,
            seed: plan.seed,
            time_ms: plan.time_ms,
            rate: plan.rate,
            profile: Profile::selected().map(Profile::name),
            network_description,
            at,
            operations,
            faults,
            verdict,
        }
    }

    fn take(&self) -> Result<Option<(String, String)>, String> {
        let mut progress = self.progress();
        // Reread the results each time, because another process may be working on the same matrix.
        let rows = read(&self.results)?;
        let mut missing = missing(&rows, &self.arguments);
        missing.retain(|pair| self.available.contains(&pair.1.as_str()) && !progress.started.contains(pair));
        if progress.left == 0 || missing.is_empty() {
            return Ok(None);
        }
        progress.left -= 1;
        let pair = missing.remove(0);
        progress.started.push(pair.clone());
        Ok(Some(pair))
    }

    fn put(&self, row: &Row) -> Result<(), String> {
        let mut progress = self.progress();
        println!(
            "{:13} {:18} {:6} operations {:3} faults  {}",
            row.workload, row.nemesis, row.operations, row.faults, row.verdict
        );
        progress.all_valid &= row.verdict == "valid";
        append(&self.results, row)
    }
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// Returns whether the matrix includes this combination of workload and nemesis. All are included, except:
///
/// - The `probes` workload, which monitors the cluster during a fault, runs only without faults or under long
///   faults (those that outlast a session timeout).
/// - The only other workload that runs under long faults is [`SAFETY_WORKLOAD`].
fn is_paired(workload: &dyn Workload, nemesis: &dyn Nemesis) -> bool {
    if workload.checks_during_faults() {
        return nemesis.is_long() || nemesis.name() == "none";
    }
    !nemesis.is_long() || workload.name() == SAFETY_WORKLOAD
}

/// Returns the (workload, nemesis) pairs that have no valid result. Pairs with the fewest earlier attempts
/// come first.
fn missing(rows: &[Row], arguments: &Arguments) -> Vec<(String, String)> {
    let is_selected =
        |selected: &[String], name: &str| selected.is_empty() || selected.iter().any(|one| one == name);
    let mut missing: Vec<(usize, String, String)> = Vec::new();
    for nemesis in nemesis::all().iter().filter(|one| is_selected(&arguments.nemesis, one.name())) {
        let workloads = workloads::all().into_iter().filter(|one| is_paired(one.as_ref(), nemesis.as_ref()));
        for workload in workloads.filter(|one| is_selected(&arguments.workload, one.name())) {
            let here = || {
                rows.iter().filter(|row| {
                    row.workload == workload.name()
                        && row.nemesis == nemesis.name()
                        && row.members == arguments.members
                        && row.profile == Profile::selected().map(Profile::name)
                })
            };
            let is_done = |row: &Row| {
                row.verdict == "valid"
                    && row.time_ms >= arguments.time.as_millis() as u64
                    && row.rate == arguments.rate
                    && row.seed == arguments.seed
            };
            if !here().any(is_done) {
                missing.push((here().count(), workload.name().into(), nemesis.name().into()));
            }
        }
    }
    missing.sort_by_key(|(count, ..)| *count);
    missing.into_iter().map(|(_, workload, nemesis)| (workload, nemesis)).collect()
}

fn read(path: &Path) -> Result<Vec<Row>, String> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        other => other.map_err(|error| format!("{}: {error}", path.display()))?,
    };
    let rows = text.lines().enumerate().map(|(index, line)| {
        serde_json::from_str(line).map_err(|error| format!("{}:{}: {error}", path.display(), index + 1))
    });
    rows.collect()
}

fn append(path: &Path, row: &Row) -> Result<(), String> {
    let line = serde_json::to_string(row).map_err(|error| error.to_string())?;
    let opened = std::fs::File::options().create(true).append(true).open(path);
    let written = opened.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
    written.map_err(|error| format!("{}: {error}", path.display()))
}
