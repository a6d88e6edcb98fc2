//! `jepsen-tests`: reads the command line, runs tests and shows the results.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use jepsen_tests::checkers::{Finding, Verdict, judge};
use jepsen_tests::cluster::{self, Release, Released};
use jepsen_tests::history::History;
use jepsen_tests::run::{self, LongFaults, Outcome, Plan, RunError};
use jepsen_tests::scenarios::{self, Failure, Measured, many_services};
use jepsen_tests::workloads::Door;
use jepsen_tests::zookeeper::calibrate;
use jepsen_tests::{differential, nemesis, parse_duration, run_local, series, simulation, workloads};

/// Tests a cluster under faults: kills real members, and checks what clients saw.
#[derive(Parser)]
#[command(name = "jepsen-tests", version, max_term_width = 100)]
struct Arguments {
    /// A folder with the last release's quorated and quorate, or the archive of both: for the nemesis versions and
    /// the scenario rolling-upgrade.
    #[arg(long, global = true, env = cluster::RELEASED)]
    released: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a workload under faults and judge its history.
    Run {
        /// The workload; `list` shows all.
        #[arg(long)]
        workload: String,
        /// The faults, comma-separated; they take turns. `list` shows all.
        #[arg(long, value_delimiter = ',', default_value = "none")]
        nemesis: Vec<String>,
        /// How many members.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
        members: u64,
        /// How long the run lasts.
        #[arg(long, default_value = "60s", value_parser = parse_duration)]
        time: Duration,
        /// The seed. The same seed gives the same operations and faults. By default a random one, which is
        /// printed.
        #[arg(long)]
        seed: Option<u64>,
        /// How many clients.
        #[arg(long, default_value_t = 6)]
        workers: u32,
        /// Most operations a second, all clients together.
        #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
        rate: u32,
        /// The protocol of the clients: grpc or zookeeper.
        #[arg(long, default_value = "grpc", value_parser = parse_door)]
        door: Door,
        /// The minimum duration of each long fault.
        #[arg(long, default_value = "15s", value_parser = parse_duration)]
        fault_time: Duration,
        /// One bound for all checks during a fault. By default the product's targets apply.
        #[arg(long, value_parser = parse_duration)]
        bound: Option<Duration>,
        /// Where to keep the history, the report and the members' logs.
        #[arg(long)]
        folder: Option<PathBuf>,
    },
    /// Show the workloads, nemeses and scenarios.
    List,
    /// Judge a history again: that of a run, with its run.json beside it, or one of your own.
    Check {
        /// history.jsonl.
        history: PathBuf,
        /// For a history of your own: use the checkers of this workload, except digest and availability.
        #[arg(long)]
        workload: Option<String>,
    },
    /// Judge a run's folder again and write its report.html.
    Report {
        /// The folder.
        folder: PathBuf,
    },
    /// Run the workloads under the nemeses, pair by pair.
    Matrix(series::matrix::Arguments),
    /// Check the harness: it must find the stale reads and the locks without tokens of a real ZooKeeper.
    Calibrate {
        /// How long each of the two runs lasts.
        #[arg(long, default_value = "20s", value_parser = parse_duration)]
        time: Duration,
        /// Where the histories are kept.
        #[arg(long)]
        folder: Option<PathBuf>,
    },
    /// Run workloads under faults drawn from seeds, for hours.
    Soak(series::soak::Arguments),
    /// Simulate clusters under faults: the real server code on simulated time, one cluster for each seed.
    Simulate {
        /// Which seeds: 0..1000, 7, or 1,2,3.
        #[arg(long, value_parser = parse_seed_list, default_value = "0..100", conflicts_with = "seed")]
        seeds: std::sync::Arc<Vec<u64>>,
        /// Run one seed in this process, and print the end of its trace if it fails.
        #[arg(long)]
        seed: Option<u64>,
        /// How many processes run at once.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Simulated time with faults for each seed, before healing.
        #[arg(long, default_value = "20s", value_parser = parse_duration)]
        time: Duration,
        /// Run each seed in two processes and compare the traces.
        #[arg(long)]
        twice: bool,
        /// Stop at the first seed that fails.
        #[arg(long)]
        fail_fast: bool,
        /// With --seed: write the whole trace here.
        #[arg(long)]
        trace: Option<PathBuf>,
        /// With --seed: print the outcome as one line of JSON.
        #[arg(long)]
        json: bool,
        /// With --seed: print the members' log lines to standard error.
        #[arg(long)]
        log: bool,
    },
    /// Build members with bugs on purpose, and show which seed finds each.
    Breaks {
        /// The seeds to try for each.
        #[arg(long, value_parser = parse_seed_list, default_value = "0..2000")]
        seeds: std::sync::Arc<Vec<u64>>,
        /// How many processes run at once.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Simulated time with faults, per seed.
        #[arg(long, default_value = "20s", value_parser = parse_duration)]
        time: Duration,
        /// A program that was already built with bugs.
        #[arg(long)]
        program: Option<PathBuf>,
    },
    /// Send the same random requests to a real ZooKeeper and to Quorate, and show differences.
    Differential(differential::Plan),
    /// Run a scenario. The tests run short forms.
    Scenario {
        /// Which.
        name: Scenario,
        /// The size of the scenario: kills (failover, crash-recovery), idle connections (bad-input),
        /// seconds (overload, high-latency), instances (many-services), orders
        /// (rolling-upgrade), or cuts (linked).
        #[arg(long)]
        times: Option<u32>,
        /// The seed, for crash-recovery, and the first order of rolling-upgrade.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    /// The leader is killed again and again under a write load.
    Failover,
    /// A member is killed at random moments while it writes.
    CrashRecovery,
    /// A session outlives its member.
    SessionMove,
    /// A member that lost its disk is refused and replaced.
    LostDisk,
    /// A lagging member installs a snapshot under its clients.
    LaggingMember,
    /// Far more writes than the members can do.
    Overload,
    /// 100 ms between members: no election and no disconnect.
    HighLatency,
    /// Malformed, oversized, too many and too deep requests.
    BadInput,
    /// Thousands of instances and followers, through a rolling restart.
    ManyServices,
    /// Members of the last release become today's in random order, go back, and are raised.
    RollingUpgrade,
    /// Three linked clusters, whose ways are cut again and again.
    Linked,
    /// A lagging member of either build takes a snapshot from a leader of the other.
    MixedSnapshots,
}

fn main() -> ExitCode {
    if let Some(compiled) = simulation::breaks::compile_if_asked() {
        return compiled;
    }
    let Arguments { released, command } = Arguments::parse();
    if let Some(folder) = released {
        Released::name_folder(folder);
    }
    let result = match command {
        Command::Run {
            workload,
            nemesis,
            members,
            time,
            seed,
            workers,
            rate,
            door,
            fault_time,
            bound,
            folder,
        } => {
            let seed = seed.unwrap_or_else(|| fastrand::u64(..1 << 32));
            let time_ms = time.as_millis() as u64;
            let bound_ms = bound.map(|bound| bound.as_millis() as u64);
            let long = LongFaults { fault_ms: fault_time.as_millis() as u64, bound_ms };
            let plan = Plan { workload, nemesis, members, time_ms, seed, workers, rate, door, long };
            start(&plan, folder)
        }
        Command::List => {
            list();
            Ok(true)
        }
        Command::Check { history, workload: Some(workload) } => of_ones_own(&history, &workload),
        Command::Check { history, workload: None } => again(&history, false),
        Command::Report { folder } => again(&folder.join(run::HISTORY_FILE), true),
        Command::Matrix(arguments) => match series::matrix::run(arguments) {
            Ok(is_valid) => Ok(is_valid),
            Err(reason) => {
                eprintln!("jepsen-tests: {reason}");
                return ExitCode::from(2);
            }
        },
        Command::Calibrate { time, folder } => calibrate(time, folder),
        Command::Soak(arguments) => series::soak::run(&arguments).map_err(RunError::from),
        Command::Simulate { seed: Some(seed), time, trace, json, log, .. } => {
            return simulation::main::one(seed, time, trace.as_deref(), json, log);
        }
        Command::Simulate { seeds, jobs, time, twice, fail_fast, .. } => {
            return simulation::main::many(&seeds, jobs, time, twice, fail_fast);
        }
        Command::Breaks { seeds, jobs, time, program } => {
            return simulation::breaks::show(&seeds, jobs, time, program);
        }
        Command::Differential(plan) => return differential::main(&plan),
        Command::Scenario { name, times, seed } => return scenario(name, times, seed),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("jepsen-tests: {error}");
            ExitCode::from(2)
        }
    }
}

fn start(plan: &Plan, folder: Option<PathBuf>) -> Result<bool, RunError> {
    let folder = folder.unwrap_or_else(|| {
        let runs = std::env::temp_dir().join("quorate-jepsen-runs");
        let name = format!("{}-{}-{}", plan.workload, plan.nemesis.join("+"), plan.seed);
        let again = (1..).map(|count| runs.join(format!("{name}.{count}")));
        std::iter::once(runs.join(&name)).chain(again).find(|folder| !folder.exists()).unwrap_or(runs)
    });
    println!("{}", plan.command());
    let outcome = run_local(run::run(plan, &folder))?;
    show(&outcome, &folder);
    Ok(outcome.is_valid())
}

fn calibrate(time: Duration, folder: Option<PathBuf>) -> Result<bool, RunError> {
    let name = format!("calibrate-{}", std::process::id());
    let folder = folder.unwrap_or_else(|| std::env::temp_dir().join("quorate-jepsen-runs").join(name));
    let found = run_local(calibrate::run(time, &folder))?;
    for (checker, verdict) in [("linearizable", &found.stale_reads), ("fencing", &found.unfenced_lock)] {
        show_finding(&Finding { checker: checker.into(), verdict: verdict.clone() });
    }
    let word = if found.is_passed() { "both found" } else { "NOT BOTH FOUND" };
    println!("ZooKeeper's stale reads and its lock without tokens: {word}; {}", folder.display());
    Ok(found.is_passed())
}

fn show(outcome: &Outcome, folder: &Path) {
    println!("network: {}", outcome.wires);
    outcome.findings.iter().for_each(show_finding);
    for panic in &outcome.panics {
        println!("  members        INVALID  {panic}");
    }
    let verdict = if outcome.is_valid() { "valid" } else { "NOT VALID" };
    println!("{verdict}; {}", folder.join("report.html").display());
}

fn show_finding(finding: &Finding) {
    let (word, text) = match &finding.verdict {
        Verdict::Valid { summary } => ("valid", summary.clone()),
        Verdict::Unknown { reason } => ("UNKNOWN", reason.clone()),
        Verdict::Invalid { anomalies } => {
            let first: Vec<&str> = anomalies.iter().take(3).map(|anomaly| anomaly.what.as_str()).collect();
            ("INVALID", format!("{} anomalies: {}", anomalies.len(), first.join("; ")))
        }
    };
    println!("  {:21} {word:8} {text}", finding.checker);
}

/// Judges a history of which only the workload is known.
fn of_ones_own(path: &Path, workload: &str) -> Result<bool, RunError> {
    let findings = run::judge_alone(workload, &History::read(path)?)?;
    findings.iter().for_each(show_finding);
    Ok(findings.iter().all(|finding| finding.verdict.is_valid()))
}

/// Judges a kept history again.
fn again(path: &Path, with_report: bool) -> Result<bool, RunError> {
    let folder = path.parent().unwrap_or(Path::new("."));
    let history = History::read(path)?;
    let mut outcome = run::load(folder)?;
    outcome.findings = judge(&run::checkers(&outcome.plan)?, &history);
    if with_report {
        run::save(folder, &outcome, &history)?;
    }
    show(&outcome, folder);
    Ok(outcome.is_valid())
}

fn list() {
    println!("Workloads:");
    for workload in workloads::all() {
        println!("  {:21} {}", workload.name(), workload.about());
    }
    println!("Nemeses:");
    for nemesis in nemesis::all() {
        println!("  {:21} {}", nemesis.name(), nemesis.about());
    }
    println!("Scenarios:");
    for scenario in Scenario::value_variants() {
        if let Some(value) = scenario.to_possible_value() {
            let help = value.get_help().map(ToString::to_string).unwrap_or_default();
            println!("  {:21} {help}", value.get_name());
        }
    }
}

fn scenario(name: Scenario, times: Option<u32>, seed: u64) -> ExitCode {
    let started = std::time::Instant::now();
    let result: Result<Measured, Failure> = match name {
        Scenario::Failover => run_local(scenarios::failover::run(times.unwrap_or(20))),
        Scenario::CrashRecovery => run_local(scenarios::crash_recovery::run(times.unwrap_or(50), seed)),
        Scenario::SessionMove => run_local(scenarios::session_move::run()),
        Scenario::LostDisk => run_local(scenarios::lost_disk::run()),
        Scenario::LaggingMember => run_local(scenarios::lagging_member::run()),
        Scenario::Overload => {
            run_local(scenarios::overload::run(Duration::from_secs(times.unwrap_or(1_200).into())))
        }
        Scenario::HighLatency => {
            run_local(scenarios::stability::run(Duration::from_secs(times.unwrap_or(300).into())))
        }
        Scenario::ManyServices => {
            let instances = times.unwrap_or(10_000) as usize;
            let (services, followers) = ((instances / 20).max(1), instances / 5);
            let size = many_services::Size {
                instances,
                services,
                followers,
                audience: instances / 10,
                changes: 200,
            };
            run_local(many_services::run(size))
        }
        Scenario::RollingUpgrade => rolling_upgrades(times.unwrap_or(1), seed),
        Scenario::Linked => run_local(scenarios::linked::run(times.unwrap_or(50))),
        Scenario::MixedSnapshots => run_local(scenarios::mixed_snapshots::run(Release::selected())),
        Scenario::BadInput => run_local(scenarios::bad_input::run(times.unwrap_or(10_000) as usize)),
    };
    match result {
        Ok(measured) => {
            print!("{measured}");
            println!("passed in {:.1} s", started.elapsed().as_secs_f64());
            ExitCode::SUCCESS
        }
        Err(failure) => {
            eprintln!("FAILED: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// One order after the other, each shown as soon as it is over; the first that fails ends it.
fn rolling_upgrades(orders: u32, seed: u64) -> Result<Measured, Failure> {
    for seed in seed..seed + u64::from(orders) {
        println!("seed {seed}");
        print!("{}", run_local(scenarios::rolling_upgrade::run(Release::selected(), seed))?);
    }
    Ok(Measured(vec![format!("{orders} orders")]))
}

fn parse_door(text: &str) -> Result<Door, String> {
    let known = [Door::Grpc, Door::Zookeeper];
    known.into_iter().find(|door| door.name() == text).ok_or_else(|| format!("{text:?} is no door"))
}

fn parse_seed_list(text: &str) -> Result<std::sync::Arc<Vec<u64>>, String> {
    simulation::runner::parse_seeds(text).map(Into::into)
}
