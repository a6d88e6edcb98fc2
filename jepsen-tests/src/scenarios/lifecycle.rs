//! Takes a cluster with the default timing through its life in a given environment: bootstrap, idleness,
//! writes, the loss of the leader, a new observer and a health check.
//!
//! Write latencies are reported beside their target, 1.5 × (round trip to the quorum + sync) + 10 ms. They
//! depend on the machine's load, so missing the target does not fail the scenario.

use std::time::{Duration, Instant};

use quorate::Client;
use quorate::tls::TlsFiles;
use quorate_core::health::SLOW_SYNC_MS;
use serde_json::Value;

use super::{Failure, Measured, ensure, run_command, with_timeout};
use crate::cluster::{Certificates, Cluster, Environment, Options};

const IDLE: Duration = Duration::from_secs(5);
/// The number of writes of which the median is taken.
const WRITES: usize = 9;

/// The cluster to test.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The number of voters, at least three.
    pub members: u64,
    /// The network and disks. If one member is far away, the scenario also stops a near follower.
    pub environment: Environment,
    /// Whether members and writing clients use TLS.
    pub tls: bool,
}

/// Runs the scenario.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed step.
pub async fn run(layout: Layout) -> Result<Measured, Failure> {
    let directory = tempfile::tempdir()?;
    let certificates = Certificates::new("lifecycle", directory.path())?;
    let mut options = Options { environment: layout.environment, ..Options::members(layout.members) };
    if layout.tls {
        options.flags = certificates.flags();
        options = options.flag("--peer-tls", "required");
    }
    let cluster = Cluster::prepare(options)?;
    certificates.trust(None)?;
    certificates.issue((1..=layout.members + 1).map(|id| cluster.host(id)).collect())?;
    let tls = layout.tls.then(|| certificates.client());
    let mut lifecycle = Lifecycle { cluster, layout, tls, measured: Measured::default() };
    match lifecycle.run().await {
        Ok(()) => Ok(lifecycle.measured),
        Err(failure) => Err(Failure::Broken(format!(
            "{failure}\n{}{}",
            lifecycle.measured,
            lifecycle.cluster.log_tails(8)
        ))),
    }
}

struct Lifecycle {
    cluster: Cluster,
    layout: Layout,
    tls: Option<TlsFiles>,
    measured: Measured,
}

impl Lifecycle {
    async fn run(&mut self) -> Result<(), Failure> {
        let started = Instant::now();
        self.cluster.launch_all().await?;
        self.measured.note(format!("bootstrap: {} ms", started.elapsed().as_millis()));
        let has_far_member = self.layout.environment.far_round_trip.is_some();
        if has_far_member && self.cluster.leader().await? == Environment::FAR_MEMBER {
            run_command(&self.cluster, &["cluster", "transfer", "1"]).await?;
            self.cluster.leader_except(Some(Environment::FAR_MEMBER)).await?;
        }
        self.measure_writes("all members").await?;
        if has_far_member {
            let follower = near_follower(self.cluster.leader().await?);
            self.cluster.kill(follower)?;
            self.measure_writes("without the near follower").await?;
            self.cluster.restart(follower).await?;
        }

        let leader = self.cluster.leader().await?;
        let client = self.connect(near_follower(leader)).await?;
        self.cluster.kill(leader)?;
        let failover = write(&client, "a write after the leader's death").await?;
        self.measured.note(format!("failover: {} ms", failover.as_millis()));
        with_timeout("the session to close", client.close()).await??;
        self.measure_writes("without the first leader").await?;
        self.cluster.restart(leader).await?;

        self.add_observer().await?;
        self.check_health().await?;
        ensure(self.cluster.panics().is_empty(), || format!("{:?}", self.cluster.panics()))
    }

    /// Requires a healthy cluster. If its disks are slow, `cluster check` must warn of those and of nothing else.
    async fn check_health(&mut self) -> Result<(), Failure> {
        if self.layout.environment.sync < Duration::from_millis(SLOW_SYNC_MS) {
            run_command(&self.cluster, &["cluster", "check"]).await?;
            self.measured.note("cluster check: healthy");
            return Ok(());
        }
        let output = self.cluster.quorate(&["-o", "json", "cluster", "check"]).await?;
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let findings = report["findings"].as_array().into_iter().flatten();
        let problems: Vec<&Value> = findings.filter(|finding| finding["severity"] != "note").collect();
        let is_expected =
            !problems.is_empty() && problems.iter().all(|problem| problem["cause"] == "slow_disk");
        ensure(is_expected, || format!("quorate cluster check: {report}"))?;
        self.measured.note("cluster check: warns of the slow disks");
        Ok(())
    }

    async fn add_observer(&mut self) -> Result<(), Failure> {
        let (id, started) = (self.layout.members + 1, Instant::now());
        self.cluster.add_slot(id, true)?;
        self.cluster.launch(id)?;
        let observer = self.cluster.member(id);
        let add = ["cluster", "add", &id.to_string(), "--peer", &observer.peer, "--client", &observer.client];
        run_command(&self.cluster, &add).await?;
        self.cluster.wait_ready(id).await?;
        self.measured.note(format!("observer ready: {} ms", started.elapsed().as_millis()));
        write(&self.connect(id).await?, "a write through the observer").await.map(drop)
    }

    async fn measure_writes(&mut self, phase: &str) -> Result<(), Failure> {
        let leader = self.cluster.leader().await?;
        let client = self.connect(leader).await?;
        tokio::time::sleep(IDLE).await;
        let first = write(&client, "the first write after idleness").await?;
        let mut times = Vec::new();
        for _ in 0..WRITES {
            times.push(write(&client, "a write").await?);
        }
        with_timeout("the session to close", client.close()).await??;
        times.sort_unstable();
        let (median, target) = (times[WRITES / 2], self.latency_target(leader));
        let verdict = if median.max(first) <= target { "met" } else { "MISSED" };
        self.measured.note(format!(
            "{phase}: median write {median:.1?}, first after {IDLE:?} idle {first:.1?}, target {target:.1?}: {verdict}"
        ));
        Ok(())
    }

    fn latency_target(&self, leader: u64) -> Duration {
        let Layout { members, environment, .. } = self.layout;
        let running = self.cluster.running().into_iter();
        let mut round_trips: Vec<_> = running.map(|id| environment.round_trip_between(leader, id)).collect();
        round_trips.sort_unstable();
        (round_trips[members as usize / 2] + environment.sync) * 3 / 2 + Duration::from_millis(10)
    }

    async fn connect(&self, id: u64) -> Result<Client, Failure> {
        let mut builder = Client::builder().endpoints([self.cluster.member(id).client.clone()]);
        if let Some(files) = &self.tls {
            builder = builder.tls_files(files.clone());
        }
        Ok(builder.connect().await?)
    }
}

fn near_follower(leader: u64) -> u64 {
    if leader == 1 { 2 } else { 1 }
}

/// Writes once and returns the latency.
async fn write(client: &Client, what: &str) -> Result<Duration, Failure> {
    let started = Instant::now();
    let written = with_timeout(what, async { client.set("/", "x").await }).await?;
    written.map_err(|error| Failure::Broken(format!("{what}: {error}")))?;
    Ok(started.elapsed())
}
