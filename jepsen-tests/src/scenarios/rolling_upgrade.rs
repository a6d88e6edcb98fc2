//! Three members of the last release become today's build one by one, in random order, while clients work. They go
//! back the same way, come again, and the operator raises the cluster's rules; from then on the old build refuses.
//!
//! No acknowledged write is lost or repeated, and a session keeps its ephemeral node and its lock all the way.

use std::process::Output;
use std::time::Duration;

use quorate::recipes::{Lock, LockGuard};
use quorate::{Client, CreateMode, SessionId};
use quorate_core::rules::NEWEST;

use super::failover::wait_for_successes;
use super::load::Load;
use super::{Failure, Measured, PATIENCE, ensure, in_time, median_and_worst};
use crate::checkers::availability;
use crate::cluster::{Build, Cluster, Options, Release};
use crate::history::{NEMESIS, Operation, Recorder};

const MEMBERS: u64 = 3;
const LOCK: &str = "/lock";
/// Writes that succeed between two steps.
const BETWEEN: u64 = 20;

/// Runs the scenario with the orders that this seed draws.
///
/// # Errors
/// [`Failure`] says what broke.
pub async fn run(release: Release, seed: u64) -> Result<Measured, Failure> {
    let mut random = fastrand::Rng::with_seed(seed);
    let options = Options::members(MEMBERS).build(Build::Released(release));
    let options = options.flag("--checkpoint-seconds", 2).flag("--checkpoint-log-mb", 1);
    let mut cluster = Cluster::start(options).await?;
    let recorder = Recorder::start(None)?;
    let load = Load::start(&cluster, &recorder, 4).await?;
    let holder = Holder::start(&cluster).await?;

    // A release that has the newest cluster version leaves nothing to raise.
    let is_raisable = release.cluster_version < NEWEST.0;
    let mut steps = Vec::new();
    let ways = [Build::Today, Build::Released(release), Build::Today];
    for (way, build) in ways.into_iter().enumerate() {
        let mut order = cluster.ids();
        random.shuffle(&mut order);
        for (place, id) in order.into_iter().enumerate() {
            let is_last = place as u64 + 1 == MEMBERS;
            if way == 0 && is_last && is_raisable {
                check_dry_run(&cluster, release, id).await?;
            }
            steps.push(change(&mut cluster, &recorder, id, build, random.u8(..4) == 0).await?);
            holder.check().await?;
        }
    }
    let mut refusal = None;
    if is_raisable {
        raise(&cluster, release).await?;
        refusal = Some(check_refusal(&mut cluster, &recorder, release, random.u64(1..=MEMBERS)).await?);
    }
    wait_for_successes(&recorder, BETWEEN).await?;
    holder.end().await?;

    let mut measured = load.finish(&cluster).await?;
    let history = recorder.finish()?;
    let (mut stopped, mut killed) = (Vec::new(), Vec::new());
    for Step { member, build, is_killed, from, to } in steps {
        let pause = availability::longest_pause(&history, from, to);
        if is_killed { &mut killed } else { &mut stopped }.push(pause);
        let how = if is_killed { "killed" } else { "stopped" };
        measured.note(format!(
            "member {member} {how}, then {build:?}: longest pause of writes {} ms",
            pause.as_millis()
        ));
    }
    let [stopped, killed] = [stopped, killed].map(|pauses| median_and_worst(&pauses));
    measured.note(format!("longest pause of writes a step, stopped: {stopped}; killed: {killed}"));
    if let Some(refusal) = refusal {
        measured.note(format!("after the raise the old build says: {refusal}"));
    }
    cluster.wait_digests_agree(PATIENCE).await?;
    measured.note("the digests of all members agree");
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}

/// One member's change to another build.
struct Step {
    member: u64,
    build: Build,
    is_killed: bool,
    /// Since the history's beginning.
    from: Duration,
    to: Duration,
}

/// Stops a member as an operator does, or kills it, and starts it again as another build.
async fn change(
    cluster: &mut Cluster,
    recorder: &Recorder,
    member: u64,
    build: Build,
    is_killed: bool,
) -> Result<Step, Failure> {
    wait_for_successes(recorder, BETWEEN).await?;
    let from = recorder.elapsed();
    let fault = |healed| Operation::Fault { nemesis: "versions".into(), healed, members: vec![member] };
    recorder.info(NEMESIS, fault(false), None);
    match is_killed {
        true => cluster.kill(member)?,
        false => drop(cluster.terminate(member, PATIENCE).await?),
    }
    cluster.install(member, build);
    cluster.restart(member).await?;
    recorder.info(NEMESIS, fault(true), None);
    wait_for_successes(recorder, BETWEEN).await?;
    Ok(Step { member, build, is_killed, from, to: recorder.elapsed() })
}

/// With one old member left, the command names it, its release and the remedy, and changes nothing.
async fn check_dry_run(cluster: &Cluster, release: Release, old: u64) -> Result<(), Failure> {
    let Release { version, cluster_version, .. } = release;
    let output = cluster.quorate(&["cluster", "upgrade", "--dry-run"]).await?;
    let said = text(&output);
    let expected = format!(
        "member {old} runs release {version}, which follows rules up to {cluster_version}: install release"
    );
    ensure(!output.status.success() && said.contains(&expected), || {
        format!("upgrade --dry-run does not say {expected:?}:\n{said}")
    })?;
    let others = cluster.ids().into_iter().filter(|id| *id != old);
    let blamed = others.into_iter().find(|id| said.contains(&format!("member {id} ")));
    ensure(blamed.is_none(), || format!("upgrade --dry-run blames member {blamed:?}, too:\n{said}"))
}

async fn raise(cluster: &Cluster, release: Release) -> Result<(), Failure> {
    let output = cluster.quorate(&["cluster", "upgrade"]).await?;
    let said = text(&output);
    let expected = format!("follows rules {}; before it was {}", NEWEST.0, release.cluster_version);
    let is_raised = output.status.success() && said.contains(&expected);
    ensure(is_raised, || format!("the rules are not raised:\n{said}"))
}

/// A member of the old build does not start any more, and says why; today's does. What it said.
async fn check_refusal(
    cluster: &mut Cluster,
    recorder: &Recorder,
    release: Release,
    id: u64,
) -> Result<String, Failure> {
    wait_for_successes(recorder, BETWEEN).await?;
    cluster.terminate(id, PATIENCE).await?;
    cluster.install(id, Build::Released(release));
    cluster.launch(id)?;
    let status = cluster.reap(id, PATIENCE).await?;
    let said = cluster.member(id).log_tail(1);
    ensure(!status.success(), || format!("the old build ended with {status}: {said}"))?;
    cluster.install(id, Build::Today);
    cluster.restart(id).await?;
    Ok(said)
}

fn text(output: &Output) -> String {
    [&output.stdout[..], &output.stderr].map(String::from_utf8_lossy).concat()
}

/// A client that holds an ephemeral node and a lock.
struct Holder {
    client: Client,
    session: SessionId,
    node: String,
    guard: LockGuard,
}

impl Holder {
    async fn start(cluster: &Cluster) -> Result<Holder, Failure> {
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        let node = client.create("/held", "").mode(CreateMode::Ephemeral).await?.path;
        let guard = Lock::new(&client, LOCK).acquire().await?;
        Ok(Holder { session: client.session_id(), client, node, guard })
    }

    /// Its session is the same, and what it holds is still its own.
    async fn check(&self) -> Result<(), Failure> {
        let now = self.client.session_id();
        ensure(now == self.session, || format!("session {now}, was {}", self.session))?;
        let owned = in_time("the holder's node is read", self.client.exists(&self.node).send()).await??;
        ensure(owned.is_some_and(|stat| stat.ephemeral_owner == self.session), || format!("{owned:?}"))?;
        let write = self.client.transaction().guard_lock(LOCK, self.guard.token()).set(&self.node, "");
        in_time("the holder writes under its lock", write.send()).await??;
        Ok(())
    }

    async fn end(self) -> Result<(), Failure> {
        self.check().await?;
        self.guard.release().await?;
        Ok(self.client.close().await?)
    }
}
