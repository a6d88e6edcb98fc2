//! Executes one run: starts a cluster, runs a workload under faults, checks the history, and writes a report.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checkers::availability::Availability;
use crate::checkers::digest::Digest;
use crate::checkers::during_fault::{self, Bounds};
use crate::checkers::{Checker, Finding, check_all};
use crate::cluster::{Cluster, ClusterError, Options, Profile, admin};
use crate::history::{HARNESS_PROCESS, History, HistoryError, NEMESIS, Operation, Recorder};
use crate::nemesis::{self, Nemesis, Schedule};
use crate::workloads::probes::Topology;
use crate::workloads::{self, Protocol, Workload, WorkloadContext};
use crate::{edn, report};

/// The name of the history file in a run's directory.
pub const HISTORY_FILE: &str = "history.jsonl";
/// The name of the file with a run's plan and verdicts.
pub const RUN_FILE: &str = "run.json";
/// The maximum time from healing a fault to the next successful operation.
const RECOVERY_MAX: Duration = Duration::from_secs(10);
/// How long each worker may take to finish after the stop signal.
const WORKER_STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// The parameters of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The workload's name.
    pub workload: String,
    /// The names of the nemeses. The schedule picks one of them for each fault.
    pub nemesis: Vec<String>,
    /// The number of members.
    pub members: u64,
    /// The duration of the run, in milliseconds.
    pub time_ms: u64,
    /// The seed for all random choices.
    pub seed: u64,
    /// The number of concurrent workers.
    pub workers: u32,
    /// The maximum number of operations per second, across all workers.
    pub rate: u32,
    /// The protocol that the workload's clients use.
    #[serde(default, rename = "door")]
    pub protocol: Protocol,
    /// The duration and time limits for long faults, which outlast a session timeout.
    #[serde(default)]
    pub long: LongFaults,
}

/// The duration of long faults, which outlast a session timeout, and the time limits checked during them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LongFaults {
    /// The minimum duration of a long fault, in milliseconds. A fault is extended until the cluster has
    /// reacted or all time limits have passed.
    pub fault_ms: u64,
    /// A single time limit for every reaction of the cluster to a fault, such as a failover, in milliseconds.
    /// If it is `None`, each kind of reaction has its own default limit from [`Bounds::TARGETS`].
    pub bound_ms: Option<u64>,
}

impl Default for LongFaults {
    fn default() -> LongFaults {
        LongFaults { fault_ms: 15_000, bound_ms: None }
    }
}

impl LongFaults {
    fn bounds(self) -> Bounds {
        self.bound_ms.map_or(Bounds::TARGETS, |bound| Bounds::uniform(Duration::from_millis(bound)))
    }
}

impl Plan {
    /// Returns the smallest plan: three members, and one gRPC worker with one operation per second.
    pub fn new(workload: &str, nemeses: &[&str], time_ms: u64) -> Plan {
        Plan {
            workload: workload.into(),
            nemesis: nemeses.iter().map(|name| (*name).to_owned()).collect(),
            members: 3,
            time_ms,
            seed: 1,
            workers: 1,
            rate: 1,
            protocol: Protocol::Grpc,
            long: LongFaults::default(),
        }
    }

    /// Returns the shell command that repeats this run.
    pub fn command(&self) -> String {
        format!("cargo run -p jepsen-tests --profile harness -- {}", self.arguments().join(" "))
    }

    /// Returns the `jepsen-tests` arguments that repeat this run.
    pub fn arguments(&self) -> Vec<String> {
        let values: [(&str, String); 8] = [
            ("--workload", self.workload.clone()),
            ("--nemesis", self.nemesis.join(",")),
            ("--members", self.members.to_string()),
            ("--time", format!("{}ms", self.time_ms)),
            ("--seed", self.seed.to_string()),
            ("--workers", self.workers.to_string()),
            ("--rate", self.rate.to_string()),
            ("--protocol", self.protocol.name().to_owned()),
        ];
        let is_custom = self.long.fault_ms != LongFaults::default().fault_ms;
        let long =
            [("--fault-time", is_custom.then_some(self.long.fault_ms)), ("--bound", self.long.bound_ms)];
        let long = long.into_iter().filter_map(|(name, value)| Some((name, format!("{}ms", value?))));
        let profile = Profile::selected().map(|profile| ("--profile", profile.name()));
        let values =
            values.into_iter().chain(long).chain(profile).flat_map(|(name, value)| [name.to_owned(), value]);
        ["run".to_owned()].into_iter().chain(values).collect()
    }
}

/// The result of a completed run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The parameters of the run.
    pub plan: Plan,
    /// A description of the network between the members.
    #[serde(default, rename = "wires")]
    pub network_description: String,
    /// The verdict of each checker.
    pub findings: Vec<Finding>,
    /// The members' logged panics and unexpected exits. Any entry makes the run invalid.
    pub panics: Vec<String>,
    /// How many operations succeeded.
    #[serde(default)]
    pub operations: u64,
    /// How many faults were injected.
    #[serde(default)]
    pub faults: u64,
}

impl Outcome {
    /// Returns whether no member crashed and every verdict is valid. An unknown verdict does not count as a
    /// pass.
    pub fn is_valid(&self) -> bool {
        self.panics.is_empty() && self.findings.iter().all(|finding| finding.verdict.is_valid())
    }
}

/// An error that prevented a run from reaching a verdict.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// No workload or nemesis has this name.
    #[error("unknown {kind} {name:?}; run `jepsen-tests list` to see the valid names")]
    Unknown {
        /// Either "workload" or "nemesis".
        kind: &'static str,
        /// The name that was not found.
        name: String,
    },
    /// The workload does not support the requested protocol.
    #[error("workload {workload} does not support the {protocol} protocol")]
    UnsupportedProtocol {
        /// The workload's name.
        workload: String,
        /// The name of the requested protocol.
        protocol: &'static str,
    },
    /// The output directory already contains another run, whose data the members would load.
    #[error("{} already contains a run; choose another directory with --folder", .0.display())]
    Used(PathBuf),
    /// The cluster fixture failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A client request failed during the workload's setup or final reads.
    #[error("client request failed: {0}")]
    Client(#[from] quorate::Error),
    /// The history file cannot be read or written.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// A file cannot be written.
    #[error("{0}")]
    File(#[from] std::io::Error),
    /// The workers did not finish in time.
    #[error("workers did not finish within {WORKER_STOP_TIMEOUT:?} of the stop signal")]
    WorkersHang,
}

/// Executes a plan and returns its outcome. Writes the history, report and member logs to `dir`.
///
/// # Errors
/// [`RunError`] if the run could not reach a verdict.
pub async fn run(plan: &Plan, dir: &Path) -> Result<Outcome, RunError> {
    let workload: Rc<dyn Workload> = find_workload(&plan.workload)?.into();
    let nemeses = plan.nemesis.iter().map(|name| find_nemesis(name)).collect::<Result<Vec<_>, _>>()?;
    if !workload.protocols().contains(&plan.protocol) {
        return Err(RunError::UnsupportedProtocol {
            workload: plan.workload.clone(),
            protocol: plan.protocol.name(),
        });
    }
    if dir.join(HISTORY_FILE).exists() || dir.join("members").exists() {
        return Err(RunError::Used(dir.into()));
    }
    std::fs::create_dir_all(dir)?;
    let options = Options::members(plan.members).dir(dir.join("members"));
    // Checkpoint often and keep the log short, so that faults coincide with checkpoints and log purges.
    let options = options.flag("--checkpoint-seconds", 2).flag("--checkpoint-log-mb", 1);
    let guest = workload.needs_guest();
    let zookeeper = plan.protocol == Protocol::Zookeeper || workload.checks_during_faults();
    let options = Options { zookeeper, guest, consul: workload.uses_consul(), ..options };
    let options = nemeses.iter().fold(options, |options, nemesis| nemesis.needs().add_to(options));
    let mut cluster = Cluster::start(options).await?;
    let recorder = Recorder::start(Some(&dir.join(HISTORY_FILE)))?;
    let topology = Topology::default();
    topology.update(&cluster);
    let context = WorkloadContext {
        topology,
        protocol: plan.protocol,
        endpoints: match plan.protocol {
            Protocol::Grpc if !workload.uses_consul() => cluster.endpoints(),
            _ => cluster.zookeeper_endpoints(),
        },
        guest: cluster.guest().map(|member| member.client.clone()),
        recorder: recorder.clone(),
        workers: plan.workers,
        rate: f64::from(plan.rate) / f64::from(plan.workers.max(1)),
        stop: Rc::new(Cell::new(false)),
    };
    workload.prepare(context.clone()).await?;
    let workers: Vec<_> = (1..=plan.workers)
        .map(|process| {
            let (workload, context) = (workload.clone(), context.clone());
            let random = fastrand::Rng::with_seed(plan.seed.wrapping_mul(1_000_003) ^ u64::from(process));
            tokio::task::spawn_local(async move { workload.work(context, process, random).await })
        })
        .collect();

    let length = Duration::from_millis(plan.time_ms);
    let _progress = Progress::start(recorder.clone(), length);
    let healed = inject_faults(&mut cluster, &context, workload.as_ref(), &nemeses, plan).await?;
    // Extend the run if healing took long, so that recovery from the last fault can still be checked.
    let end = healed.map_or(length, |healed| length.max(healed + Schedule::quiet_end(length.max(healed))));
    if let Some(left) = end.checked_sub(recorder.elapsed()) {
        tokio::time::sleep(left).await;
    }
    recorder.info(NEMESIS, Operation::Stop, None);
    context.stop.set(true);
    for worker in workers {
        let ended =
            tokio::time::timeout(WORKER_STOP_TIMEOUT, worker).await.map_err(|_| RunError::WorkersHang)?;
        if let Err(error) = ended {
            std::panic::resume_unwind(error.into_panic());
        }
    }
    workload.finish(context).await?;
    record_digests(&cluster, &recorder).await;
    cluster.detect_exits()?;
    let history = recorder.finish()?;
    let outcome = Outcome {
        plan: plan.clone(),
        network_description: match Profile::selected() {
            Some(profile) => format!("{}; profile {}", cluster.network_description(), profile.name()),
            None => cluster.network_description().to_owned(),
        },
        findings: check_all(&checkers(plan)?, &history),
        panics: cluster.panics(),
        operations: recorder.completed(),
        faults: history.faults().len() as u64,
    };
    drop(cluster);
    if outcome.is_valid() {
        // The members' data is not needed after a valid run. Keep only their logs.
        for entry in std::fs::read_dir(dir.join("members"))? {
            let path = entry?.path();
            if path.is_dir() {
                std::fs::remove_dir_all(path)?;
            }
        }
    }
    save(dir, &outcome, &history)?;
    Ok(outcome)
}

/// A background task that draws a progress bar on the terminal.
struct Progress(tokio::task::JoinHandle<()>);

impl Progress {
    fn start(recorder: Recorder, length: Duration) -> Progress {
        Progress(tokio::task::spawn_local(async move {
            // indicatif draws nothing if stderr is not a terminal.
            let bar = indicatif::ProgressBar::new(length.as_secs());
            loop {
                bar.set_position(recorder.elapsed().as_secs());
                bar.set_message(format!("{} operations", recorder.completed()));
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        }))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Injects and heals the scheduled faults until the run is nearly over. Returns the time at which the last
/// one was healed.
async fn inject_faults(
    cluster: &mut Cluster,
    context: &WorkloadContext,
    workload: &dyn Workload,
    nemeses: &[Box<dyn Nemesis>],
    plan: &Plan,
) -> Result<Option<Duration>, RunError> {
    let (recorder, length) = (&context.recorder, Duration::from_millis(plan.time_ms));
    let mut faults = Schedule::draw(plan.seed, length, nemeses.len()).faults;
    // If all nemeses are long, start with two faults of each. Even a short run then tests each fault on both
    // the leader and a follower.
    let required = if nemeses.iter().all(|nemesis| nemesis.is_long()) { 2 * nemeses.len() } else { 0 };
    let first = (0..required).map(|index| (Duration::ZERO, Duration::ZERO, index / 2));
    faults.splice(..0, first);
    let mut last = None;
    for (index, (pause, lasts, which)) in faults.into_iter().enumerate() {
        let nemesis = &nemeses[which];
        let lasts = if nemesis.is_long() { Duration::from_millis(plan.long.fault_ms) } else { lasts };
        // Skip faults that would leave no time for recovery before the run ends. The first fault needs no
        // recovery time, so that a short run still has a fault.
        let quiet_end = if index == 0 { Duration::ZERO } else { Schedule::quiet_end(length) };
        if index >= required && recorder.elapsed() + pause + lasts + quiet_end > length {
            break;
        }
        tokio::time::sleep(pause).await;
        // Record unexpected exits, which make the run invalid. Restart those members so that the run can
        // continue.
        for id in cluster.detect_exits()? {
            cluster.restart(id).await?;
        }
        if nemesis.is_long() {
            workload.settle().await?;
        }
        context.topology.begin_fault();
        let mut random = Schedule::choices(plan.seed, index);
        // Record the fault only after it has been injected. Otherwise operations that succeeded during
        // injection would count as successes during the fault.
        let members = nemesis.inject(cluster, &mut random).await?;
        if members.is_empty() {
            context.topology.update(cluster);
            continue;
        }
        let fault_entry =
            |healed| Operation::Fault { nemesis: nemesis.name().into(), healed, members: members.clone() };
        recorder.info(NEMESIS, fault_entry(false), None);
        if let Some(impairment) = nemesis.impairment() {
            recorder.info(NEMESIS, Operation::Impair(impairment), None);
            tokio::time::sleep(Duration::from_millis(impairment.in_flight_ms)).await;
        }
        tokio::time::sleep(lasts).await;
        if nemesis.is_long() && workload.checks_during_faults() {
            wait_for_reaction(recorder, lasts, plan.long.bounds()).await?;
        }
        nemesis.heal(cluster, &members).await?;
        // Record the healing before waiting for the cluster, because recovery time is measured from this
        // entry.
        recorder.info(NEMESIS, fault_entry(true), None);
        last = Some(recorder.elapsed());
        nemesis.settle(cluster, &members).await?;
        context.topology.update(cluster);
        if nemesis.is_long() {
            workload.settle().await?;
        }
    }
    Ok(last)
}

/// Waits until the cluster has reacted to the active fault, for example by failing over. Healing the fault
/// earlier could hide that the cluster never reacts. `lasted` is the fault's duration so far.
///
/// Runs the `during_fault` checkers once per second. The wait ends when they confirm that the cluster reacted
/// within the first half of the fault. It also ends once the fault has lasted twice the longest time limit in
/// `bounds`.
async fn wait_for_reaction(
    recorder: &Recorder,
    mut lasted: Duration,
    bounds: Bounds,
) -> Result<(), RunError> {
    const STEP: Duration = Duration::from_secs(1);
    while lasted < 2 * bounds.failover.max(bounds.report) {
        let findings = check_all(&during_fault::bounded(Bounds::uniform(lasted / 2)), &recorder.finish()?);
        if findings.iter().all(|finding| finding.verdict.is_valid()) {
            break;
        }
        tokio::time::sleep(STEP).await;
        lasted += STEP;
    }
    Ok(())
}

/// Polls the digests (hashes) of the members' replicated state until all agree or the retries run out, and
/// records the last result in the history.
async fn record_digests(cluster: &Cluster, recorder: &Recorder) {
    recorder.invoke(HARNESS_PROCESS, Operation::Digest { agree: None, members: None });
    let expected = cluster.ids().len();
    let mut last = None;
    for _ in 0..50 {
        for id in cluster.running() {
            if let Ok(response) = admin::digest(&cluster.member(id).client).await {
                let equal = |digest: &quorate_proto::v1::MemberDigest| {
                    digest.problem.is_empty() && digest.digest == digest.recomputed
                };
                let responded = response.digests.iter().filter(|digest| equal(digest)).count();
                let all = response.agree && responded == expected;
                last =
                    Some(Operation::Digest { agree: Some(response.agree), members: Some(responded as u32) });
                if all {
                    recorder.ok(
                        HARNESS_PROCESS,
                        Operation::Digest { agree: Some(true), members: Some(expected as u32) },
                        Some(response.zxid),
                    );
                    return;
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    match last {
        Some(response) => recorder.ok(HARNESS_PROCESS, response, None),
        None => {
            let invocation = Operation::Digest { agree: None, members: None };
            recorder.info(
                HARNESS_PROCESS,
                invocation,
                Some("no member responded to the digest request".into()),
            );
        }
    }
}

/// Returns the checkers for a plan: those of its workload, one that checks that all members end with the same
/// state, and one that checks that the cluster recovers in time after each fault.
///
/// # Errors
/// [`RunError::Unknown`] if the workload does not exist.
pub fn checkers(plan: &Plan) -> Result<Vec<Box<dyn Checker>>, RunError> {
    let mut checkers = checkers_of(&plan.workload, plan.long.bounds())?;
    checkers.push(Box::new(Digest { members: plan.members as u32 }));
    checkers.push(Box::new(Availability { recovery_max: RECOVERY_MAX }));
    Ok(checkers)
}

/// Checks a history with only the workload's own checkers, and returns their verdicts.
///
/// # Errors
/// [`RunError::Unknown`] if the workload does not exist.
pub fn check_with_workload(workload: &str, history: &History) -> Result<Vec<Finding>, RunError> {
    Ok(check_all(&checkers_of(workload, Bounds::TARGETS)?, history))
}

fn checkers_of(workload: &str, bounds: Bounds) -> Result<Vec<Box<dyn Checker>>, RunError> {
    let workload = find_workload(workload)?;
    let mut checkers = workload.checkers();
    if workload.checks_during_faults() {
        checkers.extend(during_fault::bounded(bounds));
    }
    Ok(checkers)
}

/// Writes the verdicts, the HTML report and the EDN history into a run's directory.
///
/// # Errors
/// [`RunError::File`] if a file cannot be written.
pub fn save(dir: &Path, outcome: &Outcome, history: &History) -> Result<(), RunError> {
    let text = serde_json::to_string_pretty(outcome).map_err(std::io::Error::other)?;
    std::fs::write(dir.join(RUN_FILE), text + "\n")?;
    std::fs::write(dir.join("report.html"), report::html(outcome, history))?;
    edn::write(history, &dir.join("history.edn"))?;
    Ok(())
}

/// Reads a run's plan and verdicts from its directory.
///
/// # Errors
/// [`RunError::File`] if run.json is missing or malformed.
pub fn load(dir: &Path) -> Result<Outcome, RunError> {
    let path: PathBuf = dir.join(RUN_FILE);
    let text = std::fs::read_to_string(&path).map_err(|error| {
        std::io::Error::other(format!(
            "{}: {error} (to check a history without run.json, use `check --workload <name>`)",
            path.display()
        ))
    })?;
    Ok(serde_json::from_str(&text).map_err(std::io::Error::other)?)
}

pub(crate) fn find_workload(name: &str) -> Result<Box<dyn Workload>, RunError> {
    let found = workloads::named().find(|workload| workload.name() == name);
    found.ok_or_else(|| RunError::Unknown { kind: "workload", name: name.into() })
}

pub(crate) fn find_nemesis(name: &str) -> Result<Box<dyn Nemesis>, RunError> {
    let found = nemesis::all().into_iter().find(|nemesis| nemesis.name() == name);
    found.ok_or_else(|| RunError::Unknown { kind: "nemesis", name: name.into() })
}
