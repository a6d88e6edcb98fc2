//! The `jepsen-tests` binary: parses the command line, runs tests and prints the results.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use jepsen_tests::checkers::{Finding, Verdict, check_all};
use jepsen_tests::cluster::{self, Profile, Released};
use jepsen_tests::history::History;
use jepsen_tests::run::{self, LongFaults, Outcome, Plan, RunError};
use jepsen_tests::scenarios::{self, Failure, Measured, lifecycle, many_services};
use jepsen_tests::workloads::Protocol;
use jepsen_tests::zookeeper::calibrate;
use jepsen_tests::{differential, nemesis, parse_duration, run_local, series, simulation, workloads};
use quorate_core::injected_bugs::InjectedBug;

/// Inject faults into a cluster of real members, and check the client histories.
#[derive(Parser)]
#[command(name = "jepsen-tests", version, max_term_width = 100)]
struct Arguments {
    /// Directory with the quorated and quorate binaries of the last release, or an archive of both. Used for
    /// upgrade tests: the `versions` nemesis and the `rolling-upgrade` scenario.
    #[arg(long, global = true, env = cluster::RELEASED)]
    released: Option<PathBuf>,
    /// Network and disks of all clusters of real processes. Default: the machine's own.
    #[arg(long, global = true, env = cluster::PROFILE_VARIABLE)]
    profile: Option<Profile>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a workload under faults and check its history.
    Run {
        /// Workload to run (see `list`).
        #[arg(long)]
        workload: String,
        /// Comma-separated nemeses, one of which is picked for each fault (see `list`).
        #[arg(long, value_delimiter = ',', default_value = "none")]
        nemesis: Vec<String>,
        /// Number of members.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
        members: u64,
        /// Duration of the run.
        #[arg(long, default_value = "60s", value_parser = parse_duration)]
        time: Duration,
        /// Random seed. The same seed gives the same operations and faults. By default a random seed is
        /// chosen and printed.
        #[arg(long)]
        seed: Option<u64>,
        /// Number of concurrent clients.
        #[arg(long, default_value_t = 6)]
        workers: u32,
        /// Maximum operations per second, across all clients.
        #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
        rate: u32,
        /// Client protocol: grpc or zookeeper.
        #[arg(long, default_value = "grpc", value_parser = parse_protocol)]
        protocol: Protocol,
        /// Minimum duration of the faults that `list` marks as "long". These faults are meant to last longer
        /// than a session timeout.
        #[arg(long, default_value = "15s", value_parser = parse_duration)]
        fault_time: Duration,
        /// Time within which the cluster must react to a fault, for example by resuming writes. By default,
        /// each expected reaction has its own time limit. This option overrides all of those limits.
        #[arg(long, value_parser = parse_duration)]
        bound: Option<Duration>,
        /// Output directory for the history, the report and the members' logs.
        #[arg(long = "folder")]
        dir: Option<PathBuf>,
    },
    /// List the workloads, nemeses and scenarios.
    List,
    /// Check a saved history. The run.json file next to it selects the checkers, unless --workload is given.
    Check {
        /// Path of the history.jsonl file.
        history: PathBuf,
        /// Use this workload's checkers, for a history that has no run.json file. The `digest` and
        /// `availability` checkers are skipped.
        #[arg(long)]
        workload: Option<String>,
    },
    /// Check a saved run again and regenerate its report.html.
    Report {
        /// Output directory of the run.
        dir: PathBuf,
    },
    /// Run each combination of workload and nemesis.
    Matrix(series::matrix::Arguments),
    /// Test the checkers on a real ZooKeeper: they must detect its known stale reads and unfenced locks.
    Calibrate {
        /// Duration of each of the two runs.
        #[arg(long, default_value = "20s", value_parser = parse_duration)]
        time: Duration,
        /// Output directory for the histories.
        #[arg(long = "folder")]
        dir: Option<PathBuf>,
    },
    /// Run random combinations of workloads and faults for hours.
    Soak(series::soak::Arguments),
    /// Run the real server code under faults in a deterministic simulation. Each seed simulates one cluster.
    Simulate {
        /// Seeds to run: a range (0..1000), one seed (7), or a list (1,2,3).
        #[arg(long, value_parser = parse_seed_list, default_value = "0..100", conflicts_with = "seed")]
        seeds: std::sync::Arc<Vec<u64>>,
        /// Run one seed in this process, and print the end of its trace if it fails.
        #[arg(long)]
        seed: Option<u64>,
        #[command(flatten)]
        options: simulation::runner::Options,
        /// Run each seed in two processes and compare the traces.
        #[arg(long)]
        twice: bool,
        /// Stop at the first seed that fails.
        #[arg(long)]
        fail_fast: bool,
        /// Enable the deliberate server bug with this name, to test that the simulation detects it.
        #[arg(long, value_parser = simulation::injected_bugs::parse)]
        inject: Option<(InjectedBug, &'static str)>,
        /// With --seed: write the full trace to this file.
        #[arg(long, requires = "seed", conflicts_with = "seeds")]
        trace: Option<PathBuf>,
        /// With --seed: print the outcome as one line of JSON.
        #[arg(long, requires = "seed", conflicts_with = "seeds")]
        json: bool,
        /// With --seed: print the members' log lines to standard error.
        #[arg(long, requires = "seed", conflicts_with = "seeds")]
        log: bool,
    },
    /// Test the simulation: enable each deliberate server bug in turn, and show which seed detects it.
    InjectedBugs {
        /// Seeds to try for each injected bug.
        #[arg(long, value_parser = parse_seed_list, default_value = "0..2000")]
        seeds: std::sync::Arc<Vec<u64>>,
        #[command(flatten)]
        options: simulation::runner::Options,
        /// The bugs to inject, comma-separated. Default: all.
        #[arg(long, value_delimiter = ',', value_parser = simulation::injected_bugs::parse)]
        bugs: Vec<(InjectedBug, &'static str)>,
    },
    /// Simulate each seed with and without each automatic action, and show where the action helps and hurts.
    Compare(simulation::comparison::Plan),
    /// Run each lasting fault during each routine activity, and show where the last release does better than this build.
    Releases(series::releases::Plan),
    /// Send the same random requests to a real ZooKeeper and to Quorate, and show differences.
    Differential(differential::Plan),
    /// Run a scripted scenario. The test suite runs shorter versions of these.
    Scenario(ScenarioArguments),
}

#[derive(clap::Args)]
struct ScenarioArguments {
    /// Scenario to run.
    name: Scenario,
    /// Size of the scenario: the number of faults (failover, crash-recovery), idle connections (bad-input),
    /// seconds (overload, steady), service instances (many-services), upgrades (rolling-upgrade), or
    /// partitions (linked).
    #[arg(long)]
    times: Option<u32>,
    /// Random seed for crash-recovery, or the first seed for rolling-upgrade.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// For failover: how the leader fails.
    #[arg(long, default_value = "kill")]
    fault: scenarios::failover::Fault,
    /// For lifecycle and steady: number of members.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    members: u64,
    /// For lifecycle: round trip between members.
    #[arg(long, value_parser = parse_duration)]
    round_trip: Option<Duration>,
    /// For lifecycle: round trip to member 3, if it is further away.
    #[arg(long, value_parser = parse_duration)]
    far: Option<Duration>,
    /// For lifecycle: time added to each sync.
    #[arg(long, value_parser = parse_duration)]
    sync: Option<Duration>,
    /// For lifecycle: use TLS.
    #[arg(long)]
    tls: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    /// Kill or freeze the leader repeatedly under write load.
    Failover,
    /// Kill a member at random moments while it writes.
    CrashRecovery,
    /// Check that a session survives the loss of its member.
    SessionMove,
    /// Check that a member that lost its disk is rejected and can be replaced.
    LostDisk,
    /// Make a lagging member install a snapshot while it has clients.
    LaggingMember,
    /// Send far more writes than the members can process.
    Overload,
    /// Bootstrap, write, kill the leader and add an observer, on a given network and disk.
    Lifecycle,
    /// Check that a light load with idle periods causes no election, disconnect or alert.
    Steady,
    /// Send malformed, oversized and too deeply nested requests, and open many idle connections.
    BadInput,
    /// Check that thousands of service instances and their subscribers survive a rolling restart.
    ManyServices,
    /// Upgrade members from the last release in random order, roll back, and raise the cluster version.
    RollingUpgrade,
    /// Repeatedly partition the network between three clusters that share service instances.
    Linked,
    /// Transfer snapshots between the released build and the current one, in both directions.
    MixedSnapshots,
}

fn main() -> ExitCode {
    let Arguments { released, profile, command } = Arguments::parse();
    if let Some(profile) = profile {
        profile.select();
    }
    if let Some(dir) = released {
        Released::set_dir(dir);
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
            protocol,
            fault_time,
            bound,
            dir,
        } => {
            let seed = seed.unwrap_or_else(|| fastrand::u64(..1 << 32));
            let time_ms = time.as_millis() as u64;
            let bound_ms = bound.map(|bound| bound.as_millis() as u64);
            let long = LongFaults { fault_ms: fault_time.as_millis() as u64, bound_ms };
            let plan = Plan { workload, nemesis, members, time_ms, seed, workers, rate, protocol, long };
            start(&plan, dir)
        }
        Command::List => {
            list();
            Ok(true)
        }
        Command::Check { history, workload: Some(workload) } => check_standalone(&history, &workload),
        Command::Check { history, workload: None } => recheck(&history, false),
        Command::Report { dir } => recheck(&dir.join(run::HISTORY_FILE), true),
        Command::Matrix(arguments) => match series::matrix::run(arguments) {
            Ok(is_valid) => Ok(is_valid),
            Err(reason) => {
                eprintln!("jepsen-tests: {reason}");
                return ExitCode::from(2);
            }
        },
        Command::Calibrate { time, dir } => calibrate(time, dir),
        Command::Soak(arguments) => series::soak::run(&arguments).map_err(RunError::from),
        Command::Simulate { seed: Some(seed), options, inject, trace, json, log, .. } => {
            if let Some((bug, _)) = inject {
                quorate_core::injected_bugs::inject(bug);
            }
            return simulation::main::one(seed, options.time, options.ending, trace.as_deref(), json, log);
        }
        Command::Simulate { seeds, options, twice, fail_fast, inject, .. } => {
            return simulation::main::many(&seeds, options, twice, fail_fast, inject.map(|(_, name)| name));
        }
        Command::InjectedBugs { seeds, options, bugs } => {
            let names: Vec<&str> = bugs.iter().map(|(_, name)| *name).collect();
            let names = if names.is_empty() { simulation::injected_bugs::all() } else { names };
            return simulation::injected_bugs::show(&names, &seeds, options);
        }
        Command::Compare(plan) => return simulation::comparison::main(&plan),
        Command::Releases(plan) => return series::releases::main(&plan),
        Command::Differential(plan) => return differential::main(&plan),
        Command::Scenario(arguments) => return scenario(arguments),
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

fn start(plan: &Plan, dir: Option<PathBuf>) -> Result<bool, RunError> {
    let dir = dir.unwrap_or_else(|| {
        let runs = std::env::temp_dir().join("quorate-jepsen-runs");
        let name = format!("{}-{}-{}", plan.workload, plan.nemesis.join("+"), plan.seed);
        let numbered = (1..).map(|count| runs.join(format!("{name}.{count}")));
        std::iter::once(runs.join(&name)).chain(numbered).find(|dir| !dir.exists()).unwrap_or(runs)
    });
    println!("{}", plan.command());
    let outcome = run_local(run::run(plan, &dir))?;
    show(&outcome, &dir);
    Ok(outcome.is_valid())
}

fn calibrate(time: Duration, dir: Option<PathBuf>) -> Result<bool, RunError> {
    let name = format!("calibrate-{}", std::process::id());
    let dir = dir.unwrap_or_else(|| std::env::temp_dir().join("quorate-jepsen-runs").join(name));
    let found = run_local(calibrate::run(time, &dir))?;
    for (checker, verdict) in [("linearizable", &found.stale_reads), ("fencing", &found.unfenced_lock)] {
        show_finding(&Finding { checker: checker.into(), verdict: verdict.clone() });
    }
    let word = if found.is_passed() { "both found" } else { "NOT BOTH FOUND" };
    println!("expected ZooKeeper anomalies (stale reads, unfenced lock): {word}; {}", dir.display());
    Ok(found.is_passed())
}

fn show(outcome: &Outcome, dir: &Path) {
    println!("network: {}", outcome.network_description);
    outcome.findings.iter().for_each(show_finding);
    for panic in &outcome.panics {
        println!("  members        INVALID  {panic}");
    }
    let verdict = if outcome.is_valid() { "valid" } else { "NOT VALID" };
    println!("{verdict}; {}", dir.join("report.html").display());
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

/// Checks a history that has no run.json, using the checkers of this workload. Returns whether it is valid.
fn check_standalone(path: &Path, workload: &str) -> Result<bool, RunError> {
    let findings = run::check_with_workload(workload, &History::read(path)?)?;
    findings.iter().for_each(show_finding);
    Ok(findings.iter().all(|finding| finding.verdict.is_valid()))
}

/// Checks the history of a saved test run again, and rewrites its report if `with_report` is true. Returns
/// whether the run passes all checks.
fn recheck(path: &Path, with_report: bool) -> Result<bool, RunError> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let history = History::read(path)?;
    let mut outcome = run::load(dir)?;
    outcome.findings = check_all(&run::checkers(&outcome.plan)?, &history);
    if with_report {
        run::save(dir, &outcome, &history)?;
    }
    show(&outcome, dir);
    Ok(outcome.is_valid())
}

fn list() {
    println!("Workloads:");
    for workload in workloads::named() {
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

fn scenario(arguments: ScenarioArguments) -> ExitCode {
    let ScenarioArguments { name, times, seed, fault, members, round_trip, far, sync, tls } = arguments;
    // With RUST_LOG=quorate=info, the clients log why they reconnect.
    quorate_runtime::logging::install(false, "off");
    let started = std::time::Instant::now();
    let result: Result<Measured, Failure> = match name {
        Scenario::Failover => run_local(scenarios::failover::run(times.unwrap_or(20), fault)),
        Scenario::CrashRecovery => run_local(scenarios::crash_recovery::run(times.unwrap_or(50), seed)),
        Scenario::SessionMove => run_local(scenarios::session_move::run()),
        Scenario::LostDisk => run_local(scenarios::lost_disk::run()),
        Scenario::LaggingMember => run_local(scenarios::lagging_member::run()),
        Scenario::Overload => {
            run_local(scenarios::overload::run(Duration::from_secs(times.unwrap_or(1_200).into())))
        }
        Scenario::Lifecycle => {
            let mut environment = Profile::selected().map(Profile::environment).unwrap_or_default();
            environment.round_trip = round_trip.unwrap_or(environment.round_trip);
            environment.far_round_trip = far.or(environment.far_round_trip);
            environment.sync = sync.unwrap_or(environment.sync);
            run_local(lifecycle::run(lifecycle::Layout { members, environment, tls }))
        }
        Scenario::Steady => {
            run_local(scenarios::steady::run(members, Duration::from_secs(times.unwrap_or(1_200).into())))
        }
        Scenario::ManyServices => {
            let instances = times.unwrap_or(10_000) as usize;
            let (services, followers) = ((instances / 20).max(1), instances / 5);
            let size = many_services::Size {
                instances,
                services,
                followers,
                subscribers: instances / 10,
                changes: 200,
            };
            run_local(many_services::run(size))
        }
        Scenario::RollingUpgrade => rolling_upgrades(times.unwrap_or(1), seed),
        Scenario::Linked => run_local(scenarios::linked::run(times.unwrap_or(50))),
        Scenario::MixedSnapshots => run_local(scenarios::mixed_snapshots::run()),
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

/// Runs the rolling-upgrade scenario `orders` times, with consecutive seeds starting at `seed`. Each seed
/// determines the order in which the members are upgraded. Prints each result as soon as it is ready, and
/// stops at the first failure.
fn rolling_upgrades(orders: u32, seed: u64) -> Result<Measured, Failure> {
    for seed in seed..seed + u64::from(orders) {
        println!("seed {seed}");
        print!("{}", run_local(scenarios::rolling_upgrade::run(seed))?);
    }
    Ok(Measured(vec![format!("{orders} upgrade orders tested")]))
}

fn parse_protocol(text: &str) -> Result<Protocol, String> {
    let known = [Protocol::Grpc, Protocol::Zookeeper];
    known
        .into_iter()
        .find(|protocol| protocol.name() == text)
        .ok_or_else(|| format!("unknown protocol {text:?}: use grpc or zookeeper"))
}

fn parse_seed_list(text: &str) -> Result<std::sync::Arc<Vec<u64>>, String> {
    simulation::runner::parse_seeds(text).map(Into::into)
}
