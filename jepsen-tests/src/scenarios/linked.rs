//! Tests service failover across three linked clusters, which import each other's service instances. Each
//! cluster has three members, and the round-trip time between clusters is 80 ms.
//!
//! A client in the first cluster calls a service continuously. Meanwhile, the scenario repeatedly cuts and
//! heals the link to the second cluster, deregisters the local instances, and kills leaders. The members
//! themselves act as the service's instances, so each response identifies the instance that served it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate::balance::{Balanced, Builder};
use quorate::registry::{Instance, Policy, Service, ServiceFollower};
use quorate::{Client, Error};
use quorate_proto::v1;
use quorate_proto::v1::cluster_client::ClusterClient;
use quorate_proto::v1::links_client::LinksClient;
use tokio::sync::RwLock;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use super::{Failure, Measured, ensure, median_and_worst, with_timeout};
use crate::cluster::{Cluster, NetworkConditions, Options, admin};

/// The link names of the three clusters.
const SITES: [&str; 3] = ["a", "b", "c"];
/// The number of members in each cluster.
const MEMBERS: u64 = 3;
/// The one-way delay between two sites.
const ONE_WAY_DELAY_MS: u64 = 40;
const SERVICE: &str = "status";
/// The interval between calls.
const CALL_INTERVAL: Duration = Duration::from_millis(20);
/// Imported instances become stale when their link has been silent for this long.
const STALE_AFTER: Duration = Duration::from_secs(10);
/// The importing cluster must mark them within this many ticks. A tick is a pause of [`TICK`] and a write in
/// that cluster, so a stalled machine uses up no ticks.
const STALE_TICKS_MAX: u32 = 130;
const TICK: Duration = Duration::from_millis(100);

/// Runs the scenario with `cuts` partitions. Every tenth partition lasts until the imported instances are
/// marked stale.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run(cuts: u32) -> Result<Measured, Failure> {
    let mut cluster = Cluster::start(Options::members(3 * MEMBERS).sites(3)).await?;
    set_links(&cluster, &[])?;
    let clients = link(&cluster).await?;
    let mut follower = clients[0].registry().follow(SERVICE).await?;
    let all_current = |service: &Service| service.entries().len() == 9 && stale(service).is_empty();
    with_timeout("the first cluster to import all instances", wait(&mut follower, all_current)).await??;
    let caller = Caller::start(&clients[0]).await?;
    let mut measured = Measured::default();

    let (mut marks, mut healed, mut joined) = (Vec::new(), Vec::new(), Vec::new());
    for cut in 0..cuts {
        let is_long = cut % 10 == 0;
        let before_last_message = Instant::now();
        if is_long {
            // The staleness timeout starts at the last message on the link, which may be old after an earlier
            // cut. Import a new instance first, so that the timeout starts just before this cut.
            joined.push(join(&cluster, &mut follower).await?);
        }
        let partition = if cut % 2 == 0 { Cut::Both(0, 1) } else { Cut::OneWay(1, 0) };
        let began = Instant::now();
        set_links(&cluster, &[partition])?;
        if is_long {
            with_timeout("the imports to become stale", wait_stale(&cluster, &clients[0], &follower))
                .await??;
            ensure(before_last_message.elapsed() >= STALE_AFTER, || {
                "the imports became stale too early".into()
            })?;
            marks.push(began.elapsed());
            let is_b = |service: &Service| stale(service).iter().all(|id| id.ends_with(".b"));
            ensure(is_b(&follower.current()), || {
                format!("expected only instances of cluster b to be stale: {:?}", stale(&follower.current()))
            })?;
        } else {
            sleep(Duration::from_millis(200 + 100 * u64::from(cut % 20))).await;
        }
        let healed_at = Instant::now();
        set_links(&cluster, &[])?;
        with_timeout("all instances to be current again", wait(&mut follower, all_current)).await??;
        healed.push(healed_at.elapsed());
    }
    let near = caller.take();
    ensure(near.failed.is_empty() && near.served.keys().all(|id| *id <= MEMBERS), || format!("{near:?}"))?;
    measured
        .note(format!("{cuts} cuts: {} calls, none failed, all served by the local cluster", near.count()));
    measured.note(format!("time to import a new instance: {}", median_and_worst(&joined)));
    measured.note(format!(
        "time until stale after a cut: {}; until current after healing: {}",
        median_and_worst(&marks),
        median_and_worst(&healed)
    ));

    for id in 1..=MEMBERS {
        clients[0].registry().deregister(SERVICE, &name(id)).await?;
    }
    served_by(&caller, 1).await?;
    let cut = Instant::now();
    set_links(&cluster, &[Cut::Both(0, 1)])?;
    served_by(&caller, 2).await?;
    let over = cut.elapsed();
    set_links(&cluster, &[])?;
    served_by(&caller, 1).await?;
    drop(with_timeout("calls to finish", caller.in_flight.write()).await?);
    let far = caller.take();
    measured.note(format!(
        "without local instances: {} calls to other clusters, {} failed; failover to the third cluster {} ms after the second was cut off",
        far.count(),
        far.failed.len(),
        over.as_millis()
    ));

    for site in [0, 1] {
        let old = leader(&cluster, site, None).await?;
        // The second cluster's leader is also an instance. Kill it between calls, because a response that has
        // begun cannot be retried. Later calls still pick it.
        let no_calls = with_timeout("calls to finish", caller.in_flight.write()).await?;
        cluster.kill(old)?;
        drop(no_calls);
        leader(&cluster, site, Some(old)).await?;
        caller.calls.borrow_mut().recent.clear();
        served_by(&caller, 1).await?;
        cluster.restart(old).await?;
    }
    let killed = caller.take();
    ensure(killed.failed.is_empty(), || format!("calls failed while leaders were killed: {killed:?}"))?;
    measured.note(format!("leaders killed on both sides: {} calls, none failed", killed.count()));
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}

/// A partition between two sites, in one or both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    OneWay(usize, usize),
    Both(usize, usize),
}

impl Cut {
    fn holds(self, from: usize, to: usize) -> bool {
        match self {
            Cut::OneWay(source, target) => (source, target) == (from, to),
            Cut::Both(one, other) => (one, other) == (from, to) || (other, one) == (from, to),
        }
    }
}

/// Applies the inter-site latency and the given cuts to the network. Clients are treated as located in the
/// first site.
fn set_links(cluster: &Cluster, cuts: &[Cut]) -> Result<(), Failure> {
    let network = cluster.network()?;
    let conditions = |from: usize, to: usize| match cuts.iter().any(|cut| cut.holds(from, to)) {
        true => NetworkConditions::cut(),
        false if from == to => NetworkConditions::default(),
        false => NetworkConditions {
            delay_ms: (ONE_WAY_DELAY_MS, ONE_WAY_DELAY_MS),
            ..NetworkConditions::default()
        },
    };
    for from in 1..=3 * MEMBERS {
        for to in (1..=3 * MEMBERS).filter(|to| *to != from) {
            network.set(from, to, conditions(site(from), site(to)));
        }
        if site(from) > 0 {
            let is_cut = cuts.iter().any(|cut| cut.holds(0, site(from)) || cut.holds(site(from), 0));
            let conditions = if is_cut { NetworkConditions::cut() } else { conditions(0, site(from)) };
            network.set_clients(from, conditions);
        }
    }
    Ok(())
}

fn site(id: u64) -> usize {
    usize::try_from((id - 1) / MEMBERS).unwrap_or(0)
}

fn ids(site: usize) -> impl Iterator<Item = u64> {
    let first = site as u64 * MEMBERS + 1;
    first..first + MEMBERS
}

fn name(id: u64) -> String {
    format!("member-{id}")
}

async fn connect(cluster: &Cluster, site: usize) -> Result<Client, Error> {
    let endpoints = ids(site).map(|id| cluster.member(id).client.clone());
    Client::builder().endpoints(endpoints.collect::<Vec<_>>()).connect().await
}

/// Registers each site's members as service instances in that site's cluster, and links all clusters to each
/// other. Returns one client per site.
async fn link(cluster: &Cluster) -> Result<Vec<Client>, Failure> {
    let mut clients = Vec::new();
    for (own, own_name) in SITES.into_iter().enumerate() {
        let client = connect(cluster, own).await?;
        for id in ids(own) {
            let (address, port) = cluster.member(id).client.rsplit_once(':').unwrap_or_default();
            let instance = Instance::new(name(id), address, port.parse().unwrap_or_default());
            client.registry().register_persistent(SERVICE, instance).await?;
        }
        let others = SITES.iter().filter(|other| **other != own_name).map(ToString::to_string);
        let failover_clusters = others.collect();
        let policy = Policy { failover_clusters, timeout_ms: 2000, ..Policy::default() };
        client.registry().set_policy(SERVICE, &policy).await?;
        let channel = admin::channel(&cluster.member(own as u64 * MEMBERS + 1).client)
            .await
            .map_err(Failure::Broken)?;
        let mut links = LinksClient::new(channel);
        for (other, other_name) in SITES.into_iter().enumerate().filter(|(other, _)| *other != own) {
            let link = v1::Link {
                name: other_name.into(),
                endpoints: ids(other).map(|id| cluster.member(id).client.clone()).collect(),
                own_name: own_name.into(),
                ..v1::Link::default()
            };
            let create = v1::CreateLinkRequest { link: Some(link), ..Default::default() };
            links.create(create).await.map_err(status_failure)?;
            let export =
                v1::ExportRequest { service: SERVICE.into(), to: other_name.into(), ..Default::default() };
            links.export(export).await.map_err(status_failure)?;
        }
        clients.push(client);
    }
    Ok(clients)
}

/// Registers and deregisters an instance in the second cluster. Returns how long the first cluster took to
/// import the new instance.
async fn join(cluster: &Cluster, follower: &mut ServiceFollower) -> Result<Duration, Failure> {
    let (address, port) = cluster.member(MEMBERS + 1).client.rsplit_once(':').unwrap_or_default();
    let guest = Instance::new("guest", address, port.parse().unwrap_or_default());
    // Open a new session with the second cluster, because an earlier one would have expired during a long
    // cut.
    let there = connect(cluster, 1).await?;
    there.registry().register_persistent(SERVICE, guest).await?;
    let began = Instant::now();
    with_timeout(
        "the new instance to be imported",
        wait(follower, |service| service.entry("guest.b").is_some()),
    )
    .await??;
    let took = began.elapsed();
    there.registry().deregister(SERVICE, "guest").await?;
    with_timeout(
        "the deregistered instance to disappear",
        wait(follower, |service| service.entry("guest.b").is_none()),
    )
    .await??;
    Ok(took)
}

fn status_failure(status: tonic::Status) -> Failure {
    Failure::Broken(status.to_string())
}

fn stale(service: &Service) -> Vec<String> {
    let stale = service.entries().iter().filter(|entry| entry.is_stale);
    stale.map(|entry| entry.instance.id.clone()).collect()
}

async fn wait(follower: &mut ServiceFollower, holds: impl Fn(&Service) -> bool) -> Result<(), Error> {
    while !holds(&follower.current()) {
        follower.changed().await?;
    }
    Ok(())
}

/// Waits until the first cluster marks imports as stale, for at most [`STALE_TICKS_MAX`] ticks of one term.
async fn wait_stale(cluster: &Cluster, client: &Client, follower: &ServiceFollower) -> Result<(), Failure> {
    let (mut term, mut ticks) = (0, 0);
    while stale(&follower.current()).is_empty() {
        ensure(ticks < STALE_TICKS_MAX, || format!("the imports are not stale after {ticks} ticks"))?;
        sleep(TICK).await;
        client.set("/", "").await?;
        // A new leader restarts the timeout.
        if let Ok(status) = admin::status(&cluster.member(1).client).await {
            (term, ticks) = (status.term, if status.term == term { ticks + 1 } else { 0 });
        }
    }
    Ok(())
}

/// Waits until a site has a leader other than `except`.
async fn leader(cluster: &Cluster, site: usize, except: Option<u64>) -> Result<u64, Failure> {
    let elected = async {
        loop {
            for id in ids(site).filter(|id| Some(*id) != except) {
                if admin::status(&cluster.member(id).client)
                    .await
                    .is_ok_and(|status| status.leader_id == Some(id))
                {
                    return id;
                }
            }
            sleep(TICK).await;
        }
    };
    with_timeout("a leader", elected).await
}

/// Waits until all recent calls were served by the given site.
async fn served_by(caller: &Caller, expected_site: usize) -> Result<(), Failure> {
    let until = async {
        loop {
            let recent = caller.recent();
            if recent.len() == Caller::RECENT
                && recent.iter().all(|id| id.is_some_and(|id| site(id) == expected_site))
            {
                return;
            }
            sleep(CALL_INTERVAL).await;
        }
    };
    with_timeout(&format!("calls to be served by cluster {}", SITES[expected_site]), until).await
}

/// The outcomes of the requests that [`Caller`], a background client, has sent to the service under test.
#[derive(Clone, Debug, Default)]
struct Calls {
    /// The number of calls served by each member.
    served: BTreeMap<u64, u32>,
    failed: Vec<String>,
    /// The member that served each recent call, or `None` if the call failed.
    recent: Vec<Option<u64>>,
}

impl Calls {
    fn count(&self) -> usize {
        self.served.values().sum::<u32>() as usize + self.failed.len()
    }
}

/// Calls the service continuously in the background.
struct Caller {
    calls: Rc<RefCell<Calls>>,
    /// Each call holds a read lock.
    in_flight: Rc<RwLock<()>>,
    task: JoinHandle<()>,
}

impl Caller {
    const RECENT: usize = 20;

    async fn start(client: &Client) -> Result<Caller, Failure> {
        let channel = Builder::new(client, SERVICE).assume_idempotent().connect().await?;
        let calls: Rc<RefCell<Calls>> = Rc::default();
        let in_flight: Rc<RwLock<()>> = Rc::default();
        let (noted, lock) = (calls.clone(), in_flight.clone());
        let task = spawn_local(async move {
            loop {
                spawn_local(call(channel.clone(), noted.clone(), lock.clone()));
                sleep(CALL_INTERVAL).await;
            }
        });
        Ok(Caller { calls, in_flight, task })
    }

    /// Returns and resets the outcomes recorded so far.
    fn take(&self) -> Calls {
        std::mem::take(&mut self.calls.borrow_mut())
    }

    fn recent(&self) -> Vec<Option<u64>> {
        self.calls.borrow().recent.clone()
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn call(channel: Balanced, calls: Rc<RefCell<Calls>>, in_flight: Rc<RwLock<()>>) {
    let _in_flight = in_flight.read().await;
    let response = ClusterClient::new(channel).status(v1::StatusRequest {}).await;
    let mut calls = calls.borrow_mut();
    let served = match response {
        Ok(response) => Some(response.into_inner().member_id),
        Err(status) => {
            calls.failed.push(status.to_string());
            None
        }
    };
    if let Some(id) = served {
        *calls.served.entry(id).or_default() += 1;
    }
    if calls.recent.len() == Caller::RECENT {
        calls.recent.remove(0);
    }
    calls.recent.push(served);
}
