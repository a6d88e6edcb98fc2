//! Registers thousands of instances in hundreds of services with thousands of subscribers
//! ([`ServiceFollower`]s), and measures throughput and latency. A rolling restart of all members must not
//! lose or add an instance.
//!
//! No service changes during the restarts, so subscribers must afterwards see the same instances and the same
//! version. An instance that was removed and registered again would change the version.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use quorate::proto::registry_client::RegistryClient;
use quorate::registry::{Health, Instance, Registration, Registry, Service, ServiceFollower};
use quorate::{Client, proto};
use tonic::transport::Channel;

use super::{Failure, Measured, STEP_TIMEOUT, ensure, with_timeout};
use crate::cluster::{Cluster, Options, admin};

/// The number of sessions across which instances and subscribers are spread.
const SESSIONS: usize = 20;
/// The maximum number of concurrent registrations.
const MAX_CONCURRENT_REGISTRATIONS: usize = 1280;
/// The maximum number of concurrent subscribe or read requests.
const MAX_CONCURRENT_REQUESTS: usize = 256;
/// The number of health changes whose propagation latency is measured.
const HEALTH_CHANGES: usize = 4;
/// The pause between two changes of an instance's health. The server writes an instance's health at most once
/// per second, so after a shorter pause the measured latency would include that wait.
const HEALTH_INTERVAL: Duration = Duration::from_millis(1100);
/// The namespace of all services in this scenario.
const NAMESPACE: &str = "many";

/// The scale of the scenario.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// The total number of instances.
    pub instances: usize,
    /// The number of services.
    pub services: usize,
    /// The total number of subscribers, spread across all services.
    pub followers: usize,
    /// The number of subscribers to a single service in the fan-out measurements.
    pub subscribers: usize,
    /// How many times the scenario changes an instance's weight to measure how fast subscribers see the
    /// update. The fan-out measurement, in which many subscribers watch one service, makes a fifth as many
    /// changes.
    pub changes: usize,
}

/// Runs the scenario.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run(size: Size) -> Result<Measured, Failure> {
    let mut measured = Measured::default();
    let mut cluster = Cluster::start(Options::members(3)).await?;
    measured.note(format!("load average at the start: {}", load_average()));
    measured.note(format!("resident memory, empty: {}", memory(&cluster)));
    let mut clients = Vec::new();
    for _ in 0..SESSIONS {
        // The session timeout must exceed a member's restart time on a busy machine.
        let builder = Client::builder().endpoints(cluster.endpoints());
        clients.push(builder.session_timeout(Duration::from_secs(40)).connect().await?);
    }
    let registries: Vec<Registry> = clients.iter().map(Client::registry).collect();
    let of = |number: usize| &registries[number % SESSIONS];

    let started = Instant::now();
    let registering = (0..size.instances)
        .map(|number| async move { of(number).register(&service(size, number), instance(number)).await });
    let registrations: Vec<Registration> =
        stream::iter(registering).buffer_unordered(MAX_CONCURRENT_REGISTRATIONS).try_collect().await?;
    measured.note(format!(
        "{} instances in {} services: {:.0} registrations/s",
        size.instances,
        size.services,
        size.instances as f64 / started.elapsed().as_secs_f64()
    ));

    let started = Instant::now();
    let mut followers = follow(size.followers, |number| (of(number + 7), service(size, number))).await?;
    let seen: usize = followers.iter().map(|follower| follower.current().entries().len()).sum();
    measured.note(format!(
        "{} subscribers see {seen} instances after {} ms",
        size.followers,
        started.elapsed().as_millis()
    ));
    measured.note(format!("resident memory, full: {}", memory(&cluster)));

    let mut times = Vec::new();
    for change in 0..size.changes.min(size.instances) {
        let changed = service(size, change);
        let subscribers: Vec<&mut ServiceFollower> = followers
            .iter_mut()
            .filter(|follower| follower.current().name().to_string() == changed)
            .collect();
        times.extend(weight_change(of(change), &changed, change, subscribers).await?);
    }
    measured.note(format!("latency of a weight change to the service's subscribers: {}", spread(&mut times)));
    let mut subscribers = follow(size.subscribers, |number| (of(number), service(size, 0))).await?;
    let mut times = Vec::new();
    for _ in 0..size.changes.div_ceil(5) {
        times.extend(weight_change(of(0), &service(size, 0), 0, subscribers.iter_mut().collect()).await?);
    }
    measured.note(format!(
        "latency of a weight change to {} subscribers: {}",
        size.subscribers,
        spread(&mut times)
    ));
    let mut times = Vec::new();
    let channel = admin::channel(&cluster.member(1).client).await.map_err(Failure::Broken)?;
    for change in 0..HEALTH_CHANGES {
        let health = if change % 2 == 0 { Health::Critical } else { Health::Passing };
        times.extend(health_change(channel.clone(), size, health, &mut subscribers).await?);
        tokio::time::sleep(HEALTH_INTERVAL).await;
    }
    measured.note(format!(
        "latency of a health change to {} subscribers: {}",
        size.subscribers,
        spread(&mut times)
    ));
    drop(subscribers);

    let before = read_all_services(of(0), size).await?;
    let count: usize = before.values().map(|known| known.1.len()).sum();
    ensure(count == size.instances, || format!("{count} of {} instances are registered", size.instances))?;
    let started = Instant::now();
    for id in cluster.ids() {
        cluster.terminate(id, STEP_TIMEOUT).await?;
        cluster.restart(id).await?;
        cluster.wait_ready(id).await?;
        let after = read_all_services(of(id as usize), size).await?;
        ensure(after == before, || difference(&format!("after the restart of {id}"), &before, &after))?;
    }
    measured.note(format!("rolling restart of three members took {} ms", started.elapsed().as_millis()));
    for client in &clients {
        // Once the sync returns, all pending updates for this session's subscribers have arrived.
        with_timeout("a sync on each session", client.sync("/")).await??;
    }
    for follower in &followers {
        let name = follower.current().name().to_string();
        let known = summarize(&follower.current());
        ensure(before.get(&name) == Some(&known), || {
            format!("a subscriber of {name} sees {known:?} rather than {:?}", before.get(&name))
        })?;
    }
    // Also query each member's `Registry` service directly, to check the state that the member reloaded when
    // it restarted.
    for id in cluster.ids() {
        let response = discover_on(&cluster, id, size).await?;
        ensure(response == before, || difference(&format!("discovery on member {id}"), &before, &response))?;
    }
    measured.note(format!(
        "all {count} instances were unchanged: verified in the tree after each restart, by {} \
         subscribers, and through each member's Registry service",
        size.followers
    ));
    measured.note(format!("resident memory, after the restarts: {}", memory(&cluster)));

    drop((followers, registrations));
    let closing: Vec<_> = clients.into_iter().map(Client::close).collect();
    for closed in closing {
        with_timeout("a session to close", closed).await??;
    }
    let witness = Client::builder().endpoints(cluster.endpoints()).connect().await?;
    let left = read_all_services(&witness.registry(), size).await?;
    let count: usize = left.values().map(|known| known.1.len()).sum();
    ensure(count == 0, || format!("{count} instances outlived their sessions"))?;
    measured.note("no instance outlived its session");
    witness.close().await?;
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}

fn service(size: Size, number: usize) -> String {
    format!("{NAMESPACE}/s{}", number % size.services)
}

fn instance(number: usize) -> Instance {
    let address = format!("10.{}.{}.{}", number >> 16, (number >> 8) & 255, number & 255);
    Instance::new(format!("i{number}"), address, 8080)
}

async fn follow<'a>(
    count: usize,
    whom: impl Fn(usize) -> (&'a Registry, String),
) -> Result<Vec<ServiceFollower>, Failure> {
    let following = (0..count).map(|number| {
        let (registry, service) = whom(number);
        async move { registry.follow(&service).await }
    });
    Ok(stream::iter(following).buffer_unordered(MAX_CONCURRENT_REQUESTS).try_collect().await?)
}

/// Changes an instance's weight. Returns each subscriber's latency, measured from before the write is sent.
async fn weight_change(
    registry: &Registry,
    service: &str,
    number: usize,
    subscribers: Vec<&mut ServiceFollower>,
) -> Result<Vec<Duration>, Failure> {
    let id = format!("i{number}");
    let weight = 2 + fastrand::u32(..60_000);
    let waiting = propagation_times(&id, subscribers, |instance| instance.weight == weight);
    let update = registry.update(service, &id, |instance| instance.weight = weight);
    let (updated, times) = tokio::join!(update, waiting);
    updated?;
    Ok(times?)
}

/// Reports a new `health` for one service instance, as a sidecar agent would. Returns how long each of the
/// service's `subscribers` took to see the change.
async fn health_change(
    channel: Channel,
    size: Size,
    health: Health,
    subscribers: &mut [ServiceFollower],
) -> Result<Vec<Duration>, Failure> {
    let name = service(size, 0);
    let (namespace, service) = name.split_once('/').unwrap_or_default();
    let report = proto::InstanceReport {
        instance_id: "i0".into(),
        health: Some(match health {
            Health::Passing => proto::Health::Passing.into(),
            Health::Warning => proto::Health::Warning.into(),
            Health::Critical => proto::Health::Critical.into(),
        }),
        ..Default::default()
    };
    let request = proto::ReportRequest {
        namespace: namespace.into(),
        service: service.into(),
        reports: vec![report],
        ..Default::default()
    };
    let mut client = RegistryClient::new(channel);
    let waiting =
        propagation_times("i0", subscribers.iter_mut().collect(), |instance| instance.health == health);
    let (reported, times) = tokio::join!(client.report(request), waiting);
    reported.map_err(|status| Failure::Broken(status.to_string()))?;
    Ok(times?)
}

/// Waits until every subscriber sees instance `id` satisfy the predicate. Returns how long each one took.
async fn propagation_times(
    id: &str,
    subscribers: Vec<&mut ServiceFollower>,
    predicate: impl Fn(&Instance) -> bool,
) -> quorate::Result<Vec<Duration>> {
    let started = Instant::now();
    let predicate = &predicate;
    let waiting = subscribers.into_iter().map(|follower| async move {
        let knows = |service: &Service| service.entry(id).is_some_and(|entry| predicate(&entry.instance));
        while !knows(&follower.current()) {
            follower.changed().await?;
        }
        Ok(started.elapsed())
    });
    join_all(waiting).await.into_iter().collect()
}

/// A summary of a service, used to detect changes: its version, and a map from each instance's id to the
/// zxids at which the instance was registered and last changed.
type ServiceSummary = (u64, BTreeMap<String, (u64, u64)>);

fn summarize(service: &Service) -> ServiceSummary {
    let instances = service
        .entries()
        .iter()
        .map(|entry| (entry.instance.id.clone(), (entry.registered.0, entry.changed.0)));
    (service.version().0, instances.collect())
}

/// Reads every service through the SDK's `registry` client, and returns a summary of each by service name.
async fn read_all_services(
    registry: &Registry,
    size: Size,
) -> Result<BTreeMap<String, ServiceSummary>, Failure> {
    let reading = (0..size.services).map(|number| {
        let name = service(size, number);
        async move {
            let read = registry.service(&name).await?;
            Ok::<_, quorate::Error>((name, summarize(&read)))
        }
    });
    let reading = stream::iter(reading).buffer_unordered(MAX_CONCURRENT_REQUESTS).try_collect();
    Ok(with_timeout("all services to be read", reading).await??)
}

/// Reads every service through one member's gRPC `Registry` service.
async fn discover_on(
    cluster: &Cluster,
    id: u64,
    size: Size,
) -> Result<BTreeMap<String, ServiceSummary>, Failure> {
    let channel = admin::channel(&cluster.member(id).client).await.map_err(Failure::Broken)?;
    let requests = (0..size.services).map(|number| {
        let name = service(size, number);
        let mut client = RegistryClient::new(channel.clone());
        async move {
            let (namespace, service) = name.split_once('/').unwrap_or_default();
            let request = proto::DiscoverRequest {
                namespace: namespace.into(),
                service: service.into(),
                ..Default::default()
            };
            let response =
                client.discover(request).await.map_err(|status| Failure::Broken(status.to_string()))?;
            let response = response.into_inner();
            let instances = response.instances.into_iter();
            let instances = instances.map(|one| (one.id, (one.registered_zxid, one.changed_zxid))).collect();
            Ok::<_, Failure>((name, (response.version, instances)))
        }
    });
    let requests = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS).try_collect();
    with_timeout("a member's discovery responses", requests).await?
}

fn difference(
    when: &str,
    before: &BTreeMap<String, ServiceSummary>,
    after: &BTreeMap<String, ServiceSummary>,
) -> String {
    let first = before.iter().find(|(name, known)| after.get(*name) != Some(known));
    match first {
        Some((name, known)) => format!("{when}: {name} was {known:?} and is {:?}", after.get(name)),
        None => format!("{when}: {} services rather than {}", after.len(), before.len()),
    }
}

/// Formats each member's resident memory.
fn memory(cluster: &Cluster) -> String {
    let of = |id: u64| match cluster.member(id).resident_kib() {
        Some(kib) => format!("{} MiB", kib >> 10),
        None => "not running".into(),
    };
    cluster.ids().into_iter().map(of).collect::<Vec<_>>().join(", ")
}

/// Returns the machine's load average, which is needed to interpret the latencies.
fn load_average() -> String {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').take(3).collect::<Vec<_>>().join(" ")
}

fn spread(times: &mut [Duration]) -> String {
    times.sort_unstable();
    let Some(last) = times.len().checked_sub(1) else { return "nothing measured".into() };
    let at = |part: f64| times[(last as f64 * part) as usize].as_secs_f64() * 1000.0;
    format!("p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms ({} samples)", at(0.5), at(0.99), at(1.0), times.len())
}
