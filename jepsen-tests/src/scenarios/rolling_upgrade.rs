//! Upgrades three members from the last release to the current build, one by one in random order, under load.
//! It then rolls them back, upgrades them again and raises the cluster version. After that, the old build
//! must fail to start.
//!
//! No acknowledged write may be lost or duplicated, and a session must keep its ephemeral node and its lock
//! throughout.

use std::process::Output;
use std::time::Duration;

use quorate::recipes::{Lock, LockGuard};
use quorate::{Client, CreateMode, SessionId};
use quorate_core::cluster::version::NEWEST_VERSION;

use super::failover::wait_for_successes;
use super::load::Load;
use super::{Failure, Measured, STEP_TIMEOUT, ensure, median_and_worst, with_timeout};
use crate::checkers::availability;
use crate::cluster::{Build, Cluster, Options, Released};
use crate::history::{NEMESIS, Operation, Recorder};

const MEMBERS: u64 = 3;
const LOCK: &str = "/lock";
/// The number of successful writes to wait for before and after each member restart.
const WRITES_PER_STEP: u64 = 20;

/// Runs the scenario. `seed` determines the order of the restarts.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run(seed: u64) -> Result<Measured, Failure> {
    let mut random = fastrand::Rng::with_seed(seed);
    let options = Options::members(MEMBERS).build(Build::Released);
    let options = options.flag("--checkpoint-seconds", 2).flag("--checkpoint-log-mb", 1);
    let mut cluster = Cluster::start(options).await?;
    let recorder = Recorder::start(None)?;
    let load = Load::start(&cluster, &recorder, 4).await?;
    let holder = Holder::start(&cluster).await?;

    // If the release already has the newest cluster version, there is nothing to raise.
    let is_raisable = Released::CLUSTER_VERSION < NEWEST_VERSION.0;
    let mut steps = Vec::new();
    let builds = [Build::Current, Build::Released, Build::Current];
    for (pass, build) in builds.into_iter().enumerate() {
        let mut order = cluster.ids();
        random.shuffle(&mut order);
        for (position, id) in order.into_iter().enumerate() {
            let is_last = position as u64 + 1 == MEMBERS;
            if pass == 0 && is_last && is_raisable {
                check_dry_run(&cluster, id).await?;
            }
            steps.push(change(&mut cluster, &recorder, id, build, random.u8(..4) == 0).await?);
            holder.check().await?;
        }
    }
    let mut old_build_error = None;
    if is_raisable {
        raise(&cluster).await?;
        old_build_error =
            Some(check_old_build_fails(&mut cluster, &recorder, random.u64(1..=MEMBERS)).await?);
    }
    wait_for_successes(&recorder, WRITES_PER_STEP).await?;
    holder.end().await?;

    let mut measured = load.finish(&cluster).await?;
    let history = recorder.finish()?;
    let (mut stopped, mut killed) = (Vec::new(), Vec::new());
    for Step { member, build, is_killed, from, to } in steps {
        let pause = availability::longest_pause(&history, from, to);
        if is_killed { &mut killed } else { &mut stopped }.push(pause);
        let how = if is_killed { "killed" } else { "stopped" };
        measured.note(format!(
            "member {member} {how}, restarted as {build:?}: longest write stall {} ms",
            pause.as_millis()
        ));
    }
    let [stopped, killed] = [stopped, killed].map(|pauses| median_and_worst(&pauses));
    measured.note(format!(
        "longest write stall per restart, after a graceful stop: {stopped}; after a kill: {killed}"
    ));
    if let Some(old_build_error) = old_build_error {
        measured.note(format!(
            "after the cluster version was raised, the old build fails with: {old_build_error}"
        ));
    }
    cluster.wait_digests_agree(STEP_TIMEOUT).await?;
    measured.note("the digests of all members agree");
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}

/// One restart of a member with a different build.
struct Step {
    member: u64,
    build: Build,
    is_killed: bool,
    /// The start of the restart, relative to the start of the history.
    from: Duration,
    to: Duration,
}

/// Stops a member gracefully or kills it, and restarts it with another build.
async fn change(
    cluster: &mut Cluster,
    recorder: &Recorder,
    member: u64,
    build: Build,
    is_killed: bool,
) -> Result<Step, Failure> {
    wait_for_successes(recorder, WRITES_PER_STEP).await?;
    let from = recorder.elapsed();
    let fault = |healed| Operation::Fault { nemesis: "versions".into(), healed, members: vec![member] };
    recorder.info(NEMESIS, fault(false), None);
    match is_killed {
        true => cluster.kill(member)?,
        false => drop(cluster.terminate(member, STEP_TIMEOUT).await?),
    }
    cluster.install(member, build);
    cluster.restart(member).await?;
    recorder.info(NEMESIS, fault(true), None);
    wait_for_successes(recorder, WRITES_PER_STEP).await?;
    Ok(Step { member, build, is_killed, from, to: recorder.elapsed() })
}

/// Checks that `cluster upgrade --dry-run` fails while member `old` still runs the old release. The output
/// must name that member and its release, and advise the operator to install a newer one.
async fn check_dry_run(cluster: &Cluster, old: u64) -> Result<(), Failure> {
    let version = Released::VERSION;
    let cluster_version = Released::CLUSTER_VERSION;
    let output = cluster.quorate(&["cluster", "upgrade", "--dry-run"]).await?;
    let output_text = text(&output);
    let expected = format!(
        "member {old} runs release {version}, which supports cluster versions up to {cluster_version}: install release"
    );
    ensure(!output.status.success() && output_text.contains(&expected), || {
        format!("upgrade --dry-run did not print {expected:?}:\n{output_text}")
    })?;
    let others = cluster.ids().into_iter().filter(|id| *id != old);
    let blamed = others.into_iter().find(|id| output_text.contains(&format!("member {id} ")));
    ensure(blamed.is_none(), || {
        format!("upgrade --dry-run also reports the upgraded member {blamed:?}:\n{output_text}")
    })
}

async fn raise(cluster: &Cluster) -> Result<(), Failure> {
    let output = cluster.quorate(&["cluster", "upgrade"]).await?;
    let output_text = text(&output);
    let expected = format!("upgraded from {} to {}", Released::CLUSTER_VERSION, NEWEST_VERSION.0);
    let is_raised = output.status.success() && output_text.contains(&expected);
    ensure(is_raised, || format!("the cluster version was not raised:\n{output_text}"))
}

/// Checks that the old build fails to start and that the current build still starts. Returns the old build's
/// last log line.
async fn check_old_build_fails(
    cluster: &mut Cluster,
    recorder: &Recorder,
    id: u64,
) -> Result<String, Failure> {
    wait_for_successes(recorder, WRITES_PER_STEP).await?;
    cluster.terminate(id, STEP_TIMEOUT).await?;
    cluster.install(id, Build::Released);
    cluster.launch(id)?;
    let status = cluster.reap(id, STEP_TIMEOUT).await?;
    let output_text = cluster.member(id).log_tail(1);
    ensure(!status.success(), || {
        format!("the old build should have failed, but exited with {status}: {output_text}")
    })?;
    cluster.install(id, Build::Current);
    cluster.restart(id).await?;
    Ok(output_text)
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

    /// Checks that the session is unchanged and still owns its ephemeral node and its lock.
    async fn check(&self) -> Result<(), Failure> {
        let now = self.client.session_id();
        ensure(now == self.session, || format!("the session changed to {now} from {}", self.session))?;
        let owned =
            with_timeout("a read of the holder's ephemeral node", self.client.exists(&self.node).send())
                .await??;
        ensure(owned.is_some_and(|stat| stat.ephemeral_owner == self.session), || format!("{owned:?}"))?;
        let write = self.client.transaction().guard_lock(LOCK, self.guard.token()).set(&self.node, "");
        with_timeout("a write guarded by the holder's lock", write.send()).await??;
        Ok(())
    }

    async fn end(self) -> Result<(), Failure> {
        self.check().await?;
        self.guard.release().await?;
        Ok(self.client.close().await?)
    }
}
