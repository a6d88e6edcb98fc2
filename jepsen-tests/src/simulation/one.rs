//! Runs one seed, from an empty cluster to the final checks.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_consensus::startup::SegmentSizes;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::chaos::{Chaos, Faults, Spare};
use super::client::{Client, ClientHandle};
use super::clock::Clock;
use super::diagnosis::describe;
use super::environment::SteadyDelays;
use super::host::{Host, Setup, Shared};
use super::incarnation::Node;
use super::invariants::Inspector;
use super::linked_cluster::{create_link, current_version};
use super::moment::Moment;
use super::network::Network;
use super::trace::Trace;
use super::violations::{Recorder, Violations};
use super::watcher::Watcher;
use super::workload::{Worker, prepare, probe};
use super::{damaged, degradation, liveness, passing, permanent, starvation, unknown_outcome};
use crate::checkers::{
    Checker, Verdict, check_all, fencing, linearizable, sequence, set, watch as watch_checker,
};
use crate::history::Process;

/// The network address of the first client.
const CLIENTS: Node = 100;
/// How long the cluster may take to bootstrap and to accept its first writes.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the cluster may take to recover after all faults are healed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest pause between two operations of a mostly idle client.
const IDLE_PAUSE_MAX: Duration = Duration::from_secs(20);

/// A violation that ends a run: the invariant's name, and what happened.
type Violation = (&'static str, String);

/// How the fault phase of a seed ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Ending {
    /// All faults are healed, and every member must recover.
    Healed,
    /// Only one quorum is healed, and it must commit while all other faults stay.
    Permanent,
    /// Stored files are damaged, and the members must repair them or stop.
    Damaged,
    /// Files are absent, unreadable or outdated for a while, and every member must resume.
    Passing,
    /// Members are short of CPU time, and must keep their clients.
    Starved,
}

impl Ending {
    /// Returns the value of `--ending` that selects this ending.
    pub fn name(self) -> &'static str {
        match self {
            Ending::Healed => "healed",
            Ending::Permanent => "permanent",
            Ending::Damaged => "damaged",
            Ending::Passing => "passing",
            Ending::Starved => "starved",
        }
    }
}

/// The result of simulating one seed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The seed that was simulated.
    pub seed: u64,
    /// The hash of the trace, in hexadecimal.
    pub hash: String,
    /// The number of events in the trace.
    pub events: u64,
    /// The simulated duration in milliseconds.
    pub simulated_ms: u64,
    /// The number of applied log entries, summed over all members.
    pub applies: u64,
    /// The number of disk operations, summed over all members.
    pub disk_operations: u64,
    /// The number of client operations.
    pub operations: u64,
    /// The faults that were injected.
    pub faults: Faults,
    /// The checkers that found the history valid.
    #[serde(rename = "judged")]
    pub checked_by: Vec<String>,
    /// The violations found. Empty if the seed passed.
    pub violations: Vec<String>,
    /// The last lines of the trace. Empty if the seed passed.
    pub last: Vec<String>,
}

/// Simulates one seed in this process. [`simulated_entropy`] supplies all randomness. Call this only once per
/// process: libraries keep global state, so a second run would not be reproducible. Without an `ending`, the
/// seed picks one.
///
/// # Panics
/// Panics if the process's random source cannot be seeded, because the run would not be reproducible.
pub fn run(
    seed: u64,
    faults_for: Duration,
    ending: Option<Ending>,
    trace_file: Option<Box<dyn Write + Send>>,
) -> Outcome {
    deterministically(seed, move || simulate(seed, faults_for, ending, trace_file))
}

/// Runs a simulation on a thread of its own, with simulated time and with all randomness from `seed`.
pub(super) fn deterministically<F>(seed: u64, simulation: impl FnOnce() -> F + Send + 'static) -> F::Output
where
    F: Future<Output: Send + 'static>,
{
    assert!(simulated_entropy::is_active(), "the random source of this process cannot be seeded");
    simulated_entropy::seed(seed);
    let simulating = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without I/O needs nothing from the system");
        runtime.block_on(simulation())
    });
    simulating.join().expect("a panic has ended the process already")
}

async fn simulate(
    seed: u64,
    faults_for: Duration,
    ending: Option<Ending>,
    trace_file: Option<Box<dyn Write + Send>>,
) -> Outcome {
    let started = Instant::now();
    let trace = Trace::begin(trace_file);
    let violations = Violations::new(trace.clone());
    let mut random = fastrand::Rng::with_seed(seed);
    let network = Network::new(random.fork(), trace.clone());
    let inspector = Inspector::new(violations.clone(), trace.clone());
    let shared =
        Shared { network: network.clone(), inspector: inspector.clone(), violations: violations.clone() };
    let mut setup = draw_setup(&mut random);
    // Draw in either case, so that forcing the seed's own ending repeats its run.
    let endings = [Ending::Healed, Ending::Permanent, Ending::Damaged, Ending::Passing, Ending::Starved];
    let drawn = endings[random.usize(..endings.len())];
    let ending = ending.unwrap_or(drawn);
    if ending == Ending::Starved {
        // No session of the default timeout survives both pauses and long steady delays.
        setup.delays = SteadyDelays::default();
        // A snapshot disconnects a member's clients. Like a real log, this one therefore covers far more than a pause.
        setup.checkpoint_bytes = 1 << 18;
        setup.checkpoint_interval = Duration::from_secs(20);
    }
    trace.note(format_args!("{setup:?} {ending:?}"));
    let tripped = Arc::new(Notify::new());
    let hosts = (1..=setup.members).map(|node| {
        let clock = Clock::new(started, random.fork());
        Host::new(setup.config(node, false), &setup, shared.clone(), clock, random.fork(), tripped.clone())
    });
    let hosts = hosts.collect();
    let recorder = Recorder::new(trace.clone());
    let mut traffic = Traffic::draw(&mut random, &shared, &recorder);
    let spare = Spare { setup: setup.clone(), shared: shared.clone(), started };
    let mut chaos = Chaos::new(hosts, spare, traffic.nodes.clone(), tripped, random.fork(), recorder.clone());
    // A cluster that has stopped leaves operations pending, and allows no final reads.
    let mut is_complete = true;
    let scenario = async {
        bootstrap(&mut chaos, &traffic).await?;
        match ending {
            Ending::Healed => run_healed(&mut chaos, &mut traffic, &shared, &setup, faults_for).await,
            Ending::Permanent => run_permanent(&mut chaos, &mut traffic, faults_for).await,
            Ending::Passing => run_passing(&mut chaos, &mut traffic, faults_for).await,
            Ending::Starved => run_starved(&mut chaos, &mut traffic, faults_for).await,
            Ending::Damaged => {
                is_complete = run_damaged(&mut chaos, &mut traffic, faults_for).await?;
                Ok(())
            }
        }
    };
    tokio::select! {
        biased;
        () = violations.any() => {}
        outcome = scenario => if let Err((invariant, what)) = outcome {
            violations.violated(invariant, what);
        }
    }
    let history = recorder.history();
    let mut checked_by = Vec::new();
    if violations.found().is_empty() && is_complete {
        let checkers: [Box<dyn Checker>; 5] = [
            Box::new(linearizable::Linearizable { initial: (0, 0) }),
            Box::new(sequence::Sequence),
            Box::new(set::Set),
            Box::new(fencing::Fencing),
            Box::new(watch_checker::Watch),
        ];
        for finding in check_all(&checkers, &history) {
            match finding.verdict {
                Verdict::Valid { .. } => checked_by.push(finding.checker),
                Verdict::Unknown { reason } => {
                    violations.violated(&finding.checker, format_args!("inconclusive: {reason}"));
                }
                Verdict::Invalid { anomalies } => {
                    for anomaly in anomalies {
                        violations.violated(&finding.checker, anomaly.what);
                    }
                }
            }
        }
    }
    let violations = violations.found();
    let (hash, events) = trace.hash();
    Outcome {
        seed,
        hash: format!("{hash:032x}"),
        events,
        simulated_ms: started.elapsed().as_millis() as u64,
        applies: inspector.applies(),
        disk_operations: chaos.hosts.iter().map(Host::operations).sum(),
        operations: history.pairs().len() as u64,
        faults: chaos.faults.clone(),
        checked_by,
        last: if violations.is_empty() { Vec::new() } else { trace.last() },
        violations,
    }
}

fn draw_setup(random: &mut fastrand::Rng) -> Setup {
    Setup {
        members: if random.u32(..3) == 0 { 5 } else { 3 },
        checkpoint_bytes: 1 << random.u32(12..18),
        checkpoint_interval: Duration::from_millis(random.u64(1_000..20_000)),
        segments: SegmentSizes {
            segment_bytes: 1 << random.u32(12..17),
            growth_bytes: 1 << random.u32(11..14),
        },
        // From 64 µs, which is negligible, to 33 ms, which is slower than the network.
        disk_slowest: Duration::from_micros(1 << random.u32(6..16)),
        delays: SteadyDelays::draw(random),
    }
}

/// The simulated clients and their workers.
struct Traffic {
    nodes: Vec<Node>,
    clients: JoinSet<()>,
    workers: Vec<Worker>,
    stop: watch::Sender<bool>,
    last_change: Arc<AtomicU64>,
    final_change: watch::Sender<Option<u64>>,
    verifiers: Vec<Worker>,
}

impl Traffic {
    fn draw(random: &mut fastrand::Rng, shared: &Shared, recorder: &Recorder) -> Traffic {
        let (stop, stopped) = watch::channel(false);
        let (final_change, last) = watch::channel(None);
        let last_change = Arc::new(AtomicU64::new(0));
        let mut traffic = Traffic {
            nodes: Vec::new(),
            clients: JoinSet::new(),
            workers: Vec::new(),
            stop,
            last_change: last_change.clone(),
            final_change,
            verifiers: Vec::new(),
        };
        let pause_max = Duration::from_millis(random.u64(20..400));
        let count = random.u64(3..=5);
        // One client is mostly idle, so that only heartbeats keep its session alive.
        let quiet = random.u64(..count);
        for client in 0..=count {
            let node = CLIENTS + client;
            let first_process = (client as Process) * 10;
            let is_watching = client < 2;
            let watcher =
                is_watching.then(|| Watcher::new(first_process + 9, recorder.clone(), last.clone()));
            let (client_task, handle) = Client::new(node, shared.clone(), random.fork(), watcher);
            traffic.nodes.push(node);
            traffic.clients.spawn(client_task.run());
            let slot = |process: Process, handle: ClientHandle, random: fastrand::Rng| Worker {
                process,
                handle,
                random,
                recorder: recorder.clone(),
                violations: shared.violations.clone(),
                stop: stopped.clone(),
                last_change: last_change.clone(),
                seen: Arc::default(),
                pause_max: if client == quiet { IDLE_PAUSE_MAX } else { pause_max },
            };
            if client == count {
                // The last client creates the initial nodes and performs the final reads.
                traffic.verifiers.push(slot(first_process, handle, random.fork()));
                continue;
            }
            for index in 0..random.u32(1..=3) {
                traffic.workers.push(slot(first_process + index, handle.clone(), random.fork()));
            }
        }
        traffic
    }
}

/// Starts the members and creates the workload's nodes.
async fn bootstrap(chaos: &mut Chaos, traffic: &Traffic) -> Result<(), Violation> {
    chaos.start_all_soon(Duration::from_secs(3));
    if chaos.run_during(BOOTSTRAP_TIMEOUT, prepare(&traffic.verifiers[0].handle)).await.is_none() {
        return Err(("bootstrap", "the initial writes timed out".into()));
    }
    each_member_serves(chaos).await
}

/// Runs the workload under faults for a random time, and checks that one healed quorum commits.
async fn run_permanent(
    chaos: &mut Chaos,
    traffic: &mut Traffic,
    faults_for: Duration,
) -> Result<(), Violation> {
    let working = traffic.workers.drain(..).map(Worker::run).collect();
    // Each seed tests only one moment, so short runs find the most. The mean is a quarter of the maximum.
    let duration = faults_for.mul_f64(chaos.random.f64().powi(3));
    chaos.run(duration, true).await;
    let moment = Moment::reach(chaos).await;
    // Load can cause a stall, but also resolve one.
    traffic.stop.send_replace(chaos.random.u32(..4) > 0);
    permanent::check(chaos, moment).await.map_err(|late| ("quorum liveness", late))?;
    // The safety checkers need a complete history, and the returning members must agree with the quorum.
    chaos.heal_all();
    finish_traffic(chaos, traffic, working).await
}

/// Runs the workload under faults for a random time, and damages files. Returns whether the history is complete.
async fn run_damaged(
    chaos: &mut Chaos,
    traffic: &mut Traffic,
    faults_for: Duration,
) -> Result<bool, Violation> {
    let working = fill_disks(chaos, traffic, faults_for).await;
    let has_quorum = damaged::check(chaos).await.map_err(|late| ("repair", late))?;
    if has_quorum {
        finish_traffic(chaos, traffic, working).await?;
    }
    Ok(has_quorum)
}

/// Runs the workload under faults for a random time, and then under faults of files that pass.
async fn run_passing(
    chaos: &mut Chaos,
    traffic: &mut Traffic,
    faults_for: Duration,
) -> Result<(), Violation> {
    let working = fill_disks(chaos, traffic, faults_for).await;
    passing::check(chaos).await.map_err(|late| ("passing fault", late))?;
    finish_traffic(chaos, traffic, working).await
}

/// Runs the workload on starved members: first alone, then beside a cut, and then for a random time beside other faults.
async fn run_starved(
    chaos: &mut Chaos,
    traffic: &mut Traffic,
    faults_for: Duration,
) -> Result<(), Violation> {
    let working = traffic.workers.drain(..).map(Worker::run).collect();
    starvation::check(chaos).await.map_err(|what| ("starvation", what))?;
    if chaos.random.bool() {
        chaos.heal_all();
    }
    starvation::check_ceiling(chaos).await.map_err(|what| ("ceiling", what))?;
    chaos.network.heal();
    let duration = faults_for.mul_f64(chaos.random.f64());
    chaos.run(duration, true).await;
    chaos.heal_all();
    finish_traffic(chaos, traffic, working).await
}

/// Starts the workers, and runs them for a random, mostly short time under the faults that lose no files.
async fn fill_disks(chaos: &mut Chaos, traffic: &mut Traffic, faults_for: Duration) -> JoinSet<()> {
    let working = traffic.workers.drain(..).map(Worker::run).collect();
    chaos.loses_disks = false;
    let duration = faults_for.mul_f64(chaos.random.f64().powi(5));
    chaos.run(duration, true).await;
    working
}

/// Stops the workers of a healed cluster, and performs the final reads.
async fn finish_traffic(
    chaos: &mut Chaos,
    traffic: &mut Traffic,
    mut working: JoinSet<()>,
) -> Result<(), Violation> {
    traffic.stop.send_replace(true);
    if !within(chaos, async { while working.join_next().await.is_some() {} }).await {
        return Err((
            "healing",
            format!("an operation is still pending after all faults were healed:{}", describe(chaos)),
        ));
    }
    let mut verifier = traffic.verifiers.pop().expect("the last client is the verifier");
    let finished = within(chaos, async {
        verifier.touch().await;
        verifier.read_all().await;
        traffic.final_change.send_replace(Some(traffic.last_change.load(Ordering::Relaxed)));
        drop(verifier);
        while traffic.clients.join_next().await.is_some() {}
    });
    if !finished.await {
        return Err((
            "healing",
            format!("a client did not finish after all faults were healed:{}", describe(chaos)),
        ));
    }
    Ok(())
}

/// Runs the workload under faults, heals all of them and checks recovery.
async fn run_healed(
    chaos: &mut Chaos,
    traffic: &mut Traffic,
    shared: &Shared,
    setup: &Setup,
    faults_for: Duration,
) -> Result<(), Violation> {
    let violations = &shared.violations;
    liveness::check_after_idleness(chaos, setup).await.map_err(|late| ("liveness", late))?;
    let importer = chaos.hosts[0].coordinator();
    if let Some(importer) = importer
        && !within(chaos, create_link(importer)).await
    {
        return Err(("imports", "the link cannot be created".into()));
    }
    let working = traffic.workers.drain(..).map(Worker::run).collect();
    chaos.run(faults_for * setup.delays.slowdown(), true).await;
    chaos.heal_all();
    let version_when_healed = current_version(&shared.network);
    finish_traffic(chaos, traffic, working).await?;
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let is_healed = |chaos: &Chaos| {
        chaos.is_replaced()
            && !chaos.is_in_joint_consensus()
            && is_converged(&chaos.hosts, shared.inspector.highest_index())
    };
    while !is_healed(chaos) {
        if Instant::now() >= deadline {
            let applied: Vec<u64> = chaos.hosts.iter().map(Host::applied).collect();
            let (replaced, between) = (chaos.is_replaced(), chaos.is_in_joint_consensus());
            return Err((
                "healing",
                format!(
                    "the members do not converge: {applied:?}, lost disk replaced: {replaced}, \
                     in joint consensus: {between}"
                ),
            ));
        }
        chaos.run(Duration::from_millis(100), false).await;
    }
    let imported = async {
        while shared.inspector.imports().service.min(shared.inspector.imports().value) < version_when_healed {
            sleep(Duration::from_millis(100)).await;
        }
    };
    if !within(chaos, imported).await {
        return Err(("healing", "imports from the linked cluster do not resume".into()));
    }
    // A new leader would release a stuck member, so look for one before the transfer.
    each_member_serves(chaos).await?;
    liveness::check_transfer(chaos, setup).await.map_err(|failure| ("liveness", failure))?;
    // Drop a connection while the cluster is otherwise healthy. During the faults, a leader change would
    // replace it; now the members must detect the loss through a timeout.
    chaos.drop_connection();
    each_member_serves(chaos).await?;
    for host in &chaos.hosts {
        if !host.is_digest_consistent() {
            violations.violated(
                "agreement",
                format_args!("the recomputed digest of member {} differs from its stored digest", host.node),
            );
        }
        let agreed =
            host.with_components(|components| components.replica.committed_members().0).unwrap_or_default();
        let is_lost = |id| chaos.hosts.iter().any(|other| other.node == id && other.is_lost());
        for member in agreed.iter().filter(|member| is_lost(member.id.0)) {
            violations.violated(
                "members",
                format_args!(
                    "replaced member {} is still in the membership of member {}",
                    member.id, host.node
                ),
            );
        }
    }
    // Each of these checks needs a healthy cluster and leaves a faulty one, so a seed runs only one.
    let is_fast = degradation::applies_to(setup);
    match chaos.random.u32(..8) {
        0 => unknown_outcome::check(chaos).await.map_err(|what| ("unknown outcome", what)),
        1..4 if is_fast => degradation::check_slow_leader(chaos).await.map_err(|what| ("slow leader", what)),
        4..6 if is_fast => {
            degradation::check_slow_cluster(chaos).await.map_err(|what| ("slow cluster", what))
        }
        _ => liveness::check_failover(chaos, setup).await.map_err(|what| ("liveness", what)),
    }
}

/// Checks that a write succeeds through every member. The workload alone would not reveal a stuck member,
/// because its clients fail over to other members.
async fn each_member_serves(chaos: &mut Chaos) -> Result<(), Violation> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    for index in 0..chaos.hosts.len() {
        if chaos.hosts[index].is_lost() {
            continue;
        }
        let node = chaos.hosts[index].node;
        let coordinator = loop {
            match chaos.hosts[index].coordinator() {
                Some(coordinator) => break coordinator,
                None if Instant::now() >= deadline => {
                    return Err(("healing", format!("member {node} did not finish starting")));
                }
                None => chaos.run(Duration::from_millis(100), false).await,
            }
        };
        if !within(chaos, probe(coordinator)).await {
            return Err(("healing", format!("a write through member {node} timed out:{}", describe(chaos))));
        }
    }
    Ok(())
}

/// Awaits `work` while the simulated cluster runs without new faults. Returns false if `work` does not finish
/// within `RECOVERY_TIMEOUT`.
async fn within(chaos: &mut Chaos, work: impl Future<Output = ()>) -> bool {
    chaos.run_during(RECOVERY_TIMEOUT, work).await.is_some()
}

fn is_converged(hosts: &[Host], highest: u64) -> bool {
    hosts.iter().filter(|host| !host.is_lost()).all(|host| host.is_open() && host.applied() == highest)
}
