//! A long, light load with idle periods, in which failure detection must raise no false alarm: no election,
//! no disconnect, no failed write, and no health finding that lasts long enough to alert.
//!
//! On every member, an SDK client and a ZooKeeper client each hold a lock. They all write at the start of
//! each cycle, and send only heartbeats for the rest of it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorate::recipes::Lock;
use quorate::{Client, CreateMode};
use tokio::time::{sleep, timeout};

use super::stability::{SESSION_TIMEOUT, terms};
use super::{Failure, Measured, ensure, median_and_worst, run_command, with_timeout};
use crate::cluster::{Cluster, Member, Options, admin};
use crate::zookeeper::Client as ZooKeeper;

const CYCLE_SECONDS: u64 = 35;
const WRITING_SECONDS: u64 = 10;
const PAUSE: Duration = Duration::from_millis(500);
/// The shortest time for which an alert rule lets a finding persist.
const ALERT_AFTER: Duration = Duration::from_secs(60);

/// Runs the scenario for the given duration.
///
/// # Errors
/// Returns a [`Failure`] that describes the first false alarm.
pub async fn run(members: u64, length: Duration) -> Result<Measured, Failure> {
    let cluster = Cluster::start(Options::members(members).zookeeper()).await?;
    let first_terms = terms(&cluster).await?;
    let schedule = Schedule { started: Instant::now(), length };
    let members = || cluster.ids().into_iter().map(|id| cluster.member(id));
    let (sdk, zookeeper, findings) = tokio::try_join!(
        try_join_all(members().map(|member| hold_sdk_lock(member, schedule))),
        try_join_all(members().map(|member| hold_zookeeper_lock(member, schedule))),
        monitor(&cluster, &first_terms, schedule),
    )
    .map_err(|failure| {
        Failure::Broken(format!(
            "after {:.0?}: {failure}\n{}",
            schedule.started.elapsed(),
            cluster.log_tails(8)
        ))
    })?;
    run_command(&cluster, &["cluster", "check"]).await?;
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(Measured(vec![
        format!("no election (terms {first_terms:?}), no disconnect, no failed write, no lasting finding"),
        format!("SDK writes: {}", median_and_worst(&sdk.concat())),
        format!("ZooKeeper writes: {}", median_and_worst(&zookeeper.concat())),
        format!("findings too brief to alert: {findings:.0?}"),
    ]))
}

#[derive(Clone, Copy)]
struct Schedule {
    started: Instant,
    length: Duration,
}

impl Schedule {
    fn is_over(self) -> bool {
        self.started.elapsed() >= self.length
    }

    fn is_writing(self) -> bool {
        self.started.elapsed().as_secs() % CYCLE_SECONDS < WRITING_SECONDS
    }
}

/// Returns the latencies of the client's writes.
async fn hold_sdk_lock(member: &Member, schedule: Schedule) -> Result<Vec<Duration>, Failure> {
    let client = Client::builder().endpoints([member.client.clone()]).connect().await?;
    let mut state = client.state();
    state.mark_unchanged();
    let path = format!("/sdk-{}", member.id);
    let lock = Lock::new(&client, &path);
    let guard = with_timeout("a free lock", async { lock.acquire().await }).await??;
    let writing = async {
        let mut times = Vec::new();
        while !schedule.is_over() {
            if schedule.is_writing() {
                let started = Instant::now();
                with_timeout("an SDK write", async { client.set(&path, "x").await }).await??;
                times.push(started.elapsed());
            }
            sleep(PAUSE).await;
        }
        Ok(times)
    };
    let what = tokio::select! {
        times = writing => return times,
        _ = state.changed() => "was disconnected",
        _ = guard.lost() => "lost its lock",
    };
    Err(Failure::Broken(format!("the SDK client of member {} {what}", member.id)))
}

/// Returns the latencies of the client's writes. Like ZooKeeper's own clients, it pings after a third of the
/// session timeout, and gives up after two thirds without a response.
async fn hold_zookeeper_lock(member: &Member, schedule: Schedule) -> Result<Vec<Duration>, Failure> {
    let failed =
        |why: String| Failure::Broken(format!("the ZooKeeper client of member {}: {why}", member.id));
    let endpoints = std::slice::from_ref(&member.zookeeper);
    let client = ZooKeeper::connect(endpoints, SESSION_TIMEOUT, SESSION_TIMEOUT).await?;
    let path = format!("/zookeeper-{}", member.id);
    with_timeout("a free lock", client.create(&path, String::new(), CreateMode::Ephemeral)).await??;
    let mut times = Vec::new();
    while !schedule.is_over() {
        let exchange = async {
            if !schedule.is_writing() {
                sleep(SESSION_TIMEOUT / 3).await;
                return client.ping().await;
            }
            sleep(PAUSE).await;
            let started = Instant::now();
            client.set(&path, "x".into(), -1).await.map(|_| times.push(started.elapsed()))
        };
        timeout(SESSION_TIMEOUT * 2 / 3, exchange)
            .await
            .map_err(|_| failed("read timeout".into()))?
            .map_err(|error| failed(error.to_string()))?;
    }
    Ok(times)
}

/// Polls terms and metrics, which leaves an idle cluster idle. Returns how long each finding lasted at most.
async fn monitor(
    cluster: &Cluster,
    first_terms: &[u64],
    schedule: Schedule,
) -> Result<BTreeMap<String, Duration>, Failure> {
    let (mut active, mut longest) = (BTreeMap::<String, Instant>::new(), BTreeMap::new());
    while !schedule.is_over() {
        sleep(Duration::from_secs(2)).await;
        let terms = terms(cluster).await?;
        ensure(terms == first_terms, || {
            format!("there was an election: terms {first_terms:?} became {terms:?}")
        })?;
        let previous = std::mem::take(&mut active);
        for id in cluster.ids() {
            let (_, page) =
                admin::http_get(&cluster.member(id).http, "/metrics").await.map_err(Failure::Broken)?;
            for line in page.lines().filter(|line| line.starts_with("quorate_cluster_findings{")) {
                let since = previous.get(line).copied().unwrap_or_else(Instant::now);
                ensure(since.elapsed() < ALERT_AFTER, || {
                    format!("a finding has lasted {ALERT_AFTER:?}: {line}")
                })?;
                active.insert(line.to_owned(), since);
                let lasted = longest.entry(line.to_owned()).or_default();
                *lasted = since.elapsed().max(*lasted);
            }
        }
    }
    Ok(longest)
}
