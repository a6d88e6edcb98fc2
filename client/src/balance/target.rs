//! The client-side state of a service instance: its connection, its requests in flight, and its recent
//! failures.
//!
//! A connection counts as broken after several consecutive request timeouts. A background task then
//! reconnects with exponential backoff.
//!
//! Invariants:
//! - An instance without a connection receives no requests, even if the registry lists it as healthy.
//! - The service's policy limits the fraction of instances that outlier detection may eject at the same time.
//!   An instance that has only lost its connection does not count toward this limit. Where the application
//!   connects, a pool that fails as a whole may exceed it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::registry::policy::{Outlier, Policy};
use quorate_core::registry::routing::RoutingTable;
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::Picker;
use super::dialer::{ConnectFailure, DialOptions, Dialer, Security};
use super::selection::{Holders, Locale, Selection, WeightedTarget};
use crate::failover::Backoff;
use crate::registry::{Entry, Service, ShardMap};
use crate::sync::{OwnedTask, locked};

/// The delays between attempts to connect to an instance.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How often an instance's weight is recomputed during slow start.
const SLOW_START_TICK: Duration = Duration::from_millis(250);
/// The maximum time for which outlier detection ejects an instance, as a multiple of the base ejection time.
/// An instance's nth ejection lasts n times the base time, up to this limit. The count restarts if the
/// instance then goes this many base times without an ejection.
const EJECTION_FACTOR_MAX: u32 = 10;
/// The shortest request timeout that counts as evidence of a broken connection. Shorter timeouts are ignored.
const COUNTED_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The time constant of the exponentially weighted average latency.
const DECAY: Duration = Duration::from_secs(10);

/// The state of one instance, shared with its requests in flight.
#[derive(Debug, Default)]
pub(super) struct Target {
    changed: Arc<Notify>,
    /// Notified when a request completes. This wakes a request that is waiting because the instances have
    /// reached the circuit breaker's limit of requests in flight.
    freed: Arc<Notify>,
    /// The connection and its sequence number. The number keeps a late failure of an old connection from
    /// closing the current one.
    channel: Mutex<Option<(u64, Channel)>>,
    /// Why the last attempt to connect failed, unless a later one succeeded.
    connect_failure: Mutex<Option<ConnectFailure>>,
    broken: Notify,
    is_connected: AtomicBool,
    is_ejected: AtomicBool,
    /// Whether requests for this instance's keys wait for it, instead of going to another instance.
    is_sole_owner: AtomicBool,
    pub(super) in_flight: AtomicU64,
    failures: AtomicU32,
    /// The number of consecutive requests that timed out.
    timeouts: AtomicU32,
    /// How many more of the service's instances may be ejected. Maintained by [`Targets`].
    ejection_budget: Arc<AtomicU32>,
    outlier: Mutex<Outlier>,
    times: Mutex<Times>,
}

#[derive(Debug, Default)]
struct Times {
    ejections: u32,
    ejected_until: Option<Instant>,
    /// When the instance's count of ejections is reset to zero, unless another ejection happens first. The
    /// count determines how long the next ejection lasts.
    ejections_reset_at: Option<Instant>,
    slow_start_since: Option<Instant>,
    /// The peak EWMA of the latency, in seconds, as of `measured`.
    latency: f64,
    measured: Option<Instant>,
}

impl Target {
    /// Returns the connection's sequence number and its channel, or `None` if disconnected.
    pub(super) fn channel(&self) -> Option<(u64, Channel)> {
        locked(&self.channel).clone()
    }

    /// Records the start of a request.
    pub(super) fn begin(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the end of a request, whatever its outcome, and wakes a request that waits for the instance.
    pub(super) fn end(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.freed.notify_one();
    }

    pub(super) fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Acquire)
    }

    /// Returns whether the instance is connected and not ejected.
    pub(super) fn is_available(&self) -> bool {
        self.is_connected() && !self.is_ejected.load(Ordering::Acquire)
    }

    /// Marks connection `number` as broken, unless it was already replaced. The instance is not picked until
    /// it has reconnected.
    pub(super) fn mark_broken(&self, number: u64) {
        {
            let mut channel = locked(&self.channel);
            if channel.as_ref().is_none_or(|(current, _)| *current != number) {
                return;
            }
            *channel = None;
            self.is_connected.store(false, Ordering::Release);
        }
        self.broken.notify_one();
        self.changed.notify_one();
    }

    /// Records that a request on connection `number` timed out after the duration `after`. Closes the
    /// connection after several consecutive timeouts, because TCP would take minutes to detect that it is
    /// dead.
    pub(super) fn record_timeout(&self, number: u64, after: Duration) {
        if after < COUNTED_TIMEOUT_MIN {
            return;
        }
        let limit = locked(&self.outlier).failures;
        if limit > 0 && self.timeouts.fetch_add(1, Ordering::Relaxed) + 1 >= limit {
            self.timeouts.store(0, Ordering::Relaxed);
            self.mark_broken(number);
        }
    }

    /// Resets the count of consecutive timeouts after any response.
    pub(super) fn record_response(&self) {
        self.timeouts.store(0, Ordering::Relaxed);
    }

    /// Records a successful request and its latency.
    pub(super) fn record_success(&self, latency: Duration) {
        self.count_success();
        self.measure(latency);
    }

    /// Ends a run of consecutive failures.
    pub(super) fn count_success(&self) {
        self.failures.store(0, Ordering::Relaxed);
    }

    /// Records a failure caused by the instance, and ejects the instance after too many consecutive failures.
    pub(super) fn record_failure(&self, latency: Duration) {
        // A quick failure must not attract more requests.
        self.record_unfinished(latency);
        self.count_failure();
    }

    /// Counts a failure toward the instance's ejection, without a latency.
    pub(super) fn count_failure(&self) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
        let outlier = *locked(&self.outlier);
        if outlier.failures == 0 || failures < outlier.failures || self.is_ejected.load(Ordering::Acquire) {
            return;
        }
        let took =
            self.ejection_budget.fetch_update(Ordering::AcqRel, Ordering::Acquire, |ejection_budget| {
                ejection_budget.checked_sub(1)
            });
        if took.is_ok() {
            self.eject(outlier);
        } else if failures == outlier.failures {
            // The instance's whole pool may be failing now.
            self.changed.notify_one();
        }
    }

    fn eject(&self, outlier: Outlier) {
        let mut times = locked(&self.times);
        let (now, once) = (Instant::now(), Duration::from_millis(outlier.ejection_ms.into()));
        if times.ejections_reset_at.is_some_and(|at| now >= at) {
            times.ejections = 0;
        }
        times.ejections += 1;
        let until = now + once * times.ejections.min(EJECTION_FACTOR_MAX);
        (times.ejected_until, times.ejections_reset_at) =
            (Some(until), Some(until + once * EJECTION_FACTOR_MAX));
        times.slow_start_since = None;
        drop(times);
        self.failures.store(0, Ordering::Relaxed);
        self.is_ejected.store(true, Ordering::Release);
        self.changed.notify_one();
    }

    /// Returns the peak EWMA of the latency in seconds, or `None` before the first measurement. A peak takes
    /// effect immediately and decays slowly, even without traffic.
    pub(super) fn latency(&self) -> Option<f64> {
        let times = locked(&self.times);
        let since = times.measured?.elapsed();
        Some(times.latency * decay_factor(since))
    }

    /// Records that a request would have taken at least `elapsed`, which can only raise the latency.
    pub(super) fn record_unfinished(&self, elapsed: Duration) {
        if self.latency().is_none_or(|latency| latency < elapsed.as_secs_f64()) {
            self.measure(elapsed);
        }
    }

    pub(super) fn measure(&self, latency: Duration) {
        let (now, latency) = (Instant::now(), latency.as_secs_f64());
        let mut times = locked(&self.times);
        let kept = times.measured.map_or(0.0, |at| decay_factor(now.duration_since(at)));
        times.latency = match latency > times.latency {
            true => latency,
            false => times.latency * kept + latency * (1.0 - kept),
        };
        times.measured = Some(now);
    }

    /// Ends the instance's ejection if the ejection time has elapsed. Returns the factor (0 to 1) by which
    /// slow start currently scales the instance's weight.
    fn refresh(&self, now: Instant, slow_start: Duration) -> f64 {
        let mut times = locked(&self.times);
        if times.ejected_until.is_some_and(|until| now >= until || self.is_sole_owner.load(Ordering::Relaxed))
        {
            (times.ejected_until, times.slow_start_since) = (None, Some(now));
            self.is_ejected.store(false, Ordering::Release);
        }
        let Some(since) = times.slow_start_since else { return 1.0 };
        let back = now.duration_since(since);
        if back >= slow_start {
            times.slow_start_since = None;
            return 1.0;
        }
        (back.as_secs_f64() / slow_start.as_secs_f64()).max(0.1)
    }

    pub(super) fn connect_failure(&self) -> Option<ConnectFailure> {
        locked(&self.connect_failure).clone()
    }

    /// Connects to the instance, and reconnects whenever the connection is marked as broken.
    async fn run(self: Arc<Target>, dialer: Dialer) {
        let mut backoff = RECONNECT;
        let mut number = 0;
        loop {
            let connected = dialer.connect().await;
            let previous =
                std::mem::replace(&mut *locked(&self.connect_failure), connected.as_ref().err().cloned());
            match connected {
                Ok(channel) => {
                    backoff.reset();
                    number += 1;
                    {
                        let mut current = locked(&self.channel);
                        *current = Some((number, channel));
                        self.is_connected.store(true, Ordering::Release);
                    }
                    self.changed.notify_one();
                    self.broken.notified().await;
                }
                Err(failure) => {
                    if previous.is_none() {
                        self.changed.notify_one();
                    }
                    tracing::debug!(?failure, address = %dialer.uri(), "failed to connect to an instance")
                }
            }
            backoff.wait().await;
        }
    }
}

/// Returns the factor by which the average latency decays over `since`.
fn decay_factor(since: Duration) -> f64 {
    (-since.as_secs_f64() / DECAY.as_secs_f64()).exp()
}

/// Who connects to the instances.
#[derive(Debug)]
pub(super) enum Connections {
    /// The channel does.
    Managed(DialOptions),
    /// The application does, so every instance counts as connected.
    External,
}

/// All instances of a service, with their connections.
#[derive(Debug)]
pub(super) struct Targets {
    connections: Connections,
    /// Whether an unreachable instance can be distinguished from one that returns errors.
    pub(super) sees_connections: bool,
    changed: Arc<Notify>,
    freed: Arc<Notify>,
    by_id: BTreeMap<String, TargetEntry>,
    ejection_budget: Arc<AtomicU32>,
}

#[derive(Debug)]
struct TargetEntry {
    endpoint: String,
    security: Security,
    target: Arc<Target>,
    _task: Option<OwnedTask>,
}

impl Targets {
    /// Creates an empty set of instances. `changed` is notified when an instance connects, disconnects or is
    /// ejected. `freed` is notified when a request completes.
    pub(super) fn new(connections: Connections, changed: Arc<Notify>, freed: Arc<Notify>) -> Targets {
        let sees_connections = matches!(connections, Connections::Managed(_));
        Targets {
            connections,
            sees_connections,
            changed,
            freed,
            by_id: BTreeMap::new(),
            ejection_budget: Arc::default(),
        }
    }

    /// Connects to the new instances of `service`, disconnects from the removed ones, and returns the
    /// instances that are now eligible for requests.
    pub(super) fn select(
        &mut self,
        service: &Service,
        shards: Option<&Arc<ShardMap>>,
        locale: &Locale,
        picker: Option<&Arc<dyn Picker>>,
    ) -> Selection {
        let shards = shards.filter(|_| picker.is_none());
        let policy = service.policy();
        let slow_start = Duration::from_millis(policy.outlier.slow_start_ms.into());
        // Also connect to instances of linked clusters, as a fallback: the registry may list local instances
        // as healthy even though this client cannot reach them.
        // An instance that is draining or unhealthy serves its shards until it has released them.
        let candidates = if shards.is_some() { service.entries().to_vec() } else { service.candidates() };
        // The candidates are sorted by id, so binary search works.
        let find = |id: &String| candidates.binary_search_by(|entry| entry.instance.id.cmp(id)).ok();
        self.by_id.retain(|id, held| {
            find(id).map(|found| &candidates[found].instance).is_some_and(|instance| {
                instance.endpoint(&policy.port) == held.endpoint
                    && Security::of(service, instance) == held.security
            })
        });
        let now = Instant::now();
        let enforces_ownership = shards.is_some() || service.enforces_ownership() && picker.is_none();
        let mut known = Vec::with_capacity(candidates.len());
        for entry in candidates {
            let target = self.target_for(service, &entry, &policy.port);
            *locked(&target.outlier) = policy.outlier;
            target.is_sole_owner.store(enforces_ownership, Ordering::Relaxed);
            let part = target.refresh(now, slow_start);
            known.push((entry, target, part));
        }
        let permille = if enforces_ownership { 0 } else { policy.outlier.ejected_permille_max };
        if !self.sees_connections && permille > 0 && policy.outlier.failures > 0 {
            eject_failing_pools(service, &known, &policy, locale);
        }
        let ejected = known.iter().filter(|(_, target, _)| target.is_ejected.load(Ordering::Acquire)).count();
        let limit = known.len() as u64 * u64::from(permille) / 1000;
        self.ejection_budget.store((limit as u32).saturating_sub(ejected as u32), Ordering::Release);
        let holders = shards.map(|map| Holders::new(map.clone(), &known));
        Selection::new(service, policy, known, locale, picker).with_holders(holders)
    }

    /// Returns when the eligible instances and their weights must next be recomputed: when an ejection ends,
    /// or when the weight of an instance in slow start is due to increase. Returns `None` if no instance is
    /// ejected or in slow start.
    pub(super) fn next_change(&self) -> Option<Instant> {
        let tick = Instant::now() + SLOW_START_TICK;
        let of_target = |held: &TargetEntry| {
            let times = locked(&held.target.times);
            times.ejected_until.or(times.slow_start_since.map(|_| tick))
        };
        self.by_id.values().filter_map(of_target).min()
    }

    fn target_for(&mut self, service: &Service, entry: &Entry, port: &str) -> Arc<Target> {
        let instance = &entry.instance;
        if let Some(held) = self.by_id.get(&instance.id) {
            return held.target.clone();
        }
        let (address, security) = (instance.endpoint(port), Security::of(service, instance));
        let dialer = match &self.connections {
            Connections::Managed(options) => Some(Dialer::new(options, service, &address, &security)),
            Connections::External => None,
        };
        let failure = dialer.as_ref().and_then(|dialer| dialer.as_ref().err().cloned());
        if let Some(failure) = &failure {
            tracing::warn!(instance = instance.id, ?failure, "cannot connect to an instance");
        }
        let target = Arc::new(Target {
            changed: self.changed.clone(),
            freed: self.freed.clone(),
            connect_failure: Mutex::new(failure),
            is_connected: AtomicBool::new(dialer.is_none()),
            ejection_budget: self.ejection_budget.clone(),
            ..Target::default()
        });
        let task =
            dialer.and_then(Result::ok).map(|dialer| OwnedTask(tokio::spawn(target.clone().run(dialer))));
        let held = TargetEntry { endpoint: address, security, target: target.clone(), _task: task };
        self.by_id.insert(instance.id.clone(), held);
        target
    }
}

/// Ejects each pool whose instances all fail, if another pool works. Such a pool may be unreachable, and the limit of
/// ejections would keep its requests from a standby.
fn eject_failing_pools(service: &Service, known: &[WeightedTarget], policy: &Policy, locale: &Locale) {
    let (failing, working): (Vec<_>, Vec<_>) = known
        .iter()
        .filter(|(_, target, _)| !target.is_ejected.load(Ordering::Acquire))
        .partition(|(_, target, _)| target.failures.load(Ordering::Relaxed) >= policy.outlier.failures);
    if failing.is_empty() || working.is_empty() {
        return;
    }
    let table = RoutingTable::new(service, policy, &[], locale);
    let pool_of = |entry: &Entry| {
        let index = service.entries().binary_search_by(|other| other.instance.id.cmp(&entry.instance.id));
        let group = index.ok().map(|index| table.groups[index]);
        let is_split = !policy.split.is_empty() || !service.routes().is_empty();
        (group, is_split.then(|| entry.instance.version.clone()))
    };
    let working = BTreeSet::from_iter(working.into_iter().map(|(entry, ..)| pool_of(entry)));
    for (entry, target, _) in failing {
        if !working.contains(&pool_of(entry)) {
            target.eject(policy.outlier);
        }
    }
}

#[cfg(test)]
impl Targets {
    pub(super) fn get(&self, id: &str) -> &Arc<Target> {
        &self.by_id[id].target
    }
}

#[cfg(test)]
impl Target {
    /// Simulates the result of an attempt to connect.
    pub(super) fn set_reachable(&self, is_reachable: bool) {
        *locked(&self.connect_failure) = (!is_reachable).then(|| ConnectFailure::Attempt("refused".into()));
        self.is_connected.store(is_reachable, Ordering::Release);
    }

    /// Simulates a broken connection.
    pub(super) fn disconnect(&self) {
        self.is_connected.store(false, Ordering::Release);
    }

    /// Returns a target that counts as connected without having a real connection.
    pub(super) fn stub(outlier: Outlier, ejection_budget: Arc<AtomicU32>) -> Arc<Target> {
        Arc::new(Target {
            is_connected: AtomicBool::new(true),
            ejection_budget,
            outlier: Mutex::new(outlier),
            ..Target::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use tonic::transport::Endpoint;

    use super::*;

    fn outlier() -> Outlier {
        Outlier { failures: 3, ejection_ms: 1000, ejected_permille_max: 500, slow_start_ms: 4000 }
    }

    #[tokio::test(start_paused = true)]
    async fn consecutive_failures_eject_with_backoff_and_slow_start() {
        let target = Target::stub(outlier(), Arc::new(AtomicU32::new(10)));
        let slow = Duration::from_secs(4);
        let record_failure = |times: usize| (0..times).for_each(|_| target.record_failure(Duration::ZERO));
        record_failure(2);
        target.record_success(Duration::ZERO);
        record_failure(2);
        assert!(target.is_available(), "the failures were not consecutive");
        record_failure(1);
        assert!(!target.is_available());
        tokio::time::advance(Duration::from_millis(999)).await;
        target.refresh(Instant::now(), slow);
        assert!(!target.is_available());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(target.refresh(Instant::now(), slow), 0.1);
        assert!(target.is_available());
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(target.refresh(Instant::now(), slow), 0.5);
        // A second ejection before the count is reset lasts twice as long.
        record_failure(3);
        tokio::time::advance(Duration::from_millis(1500)).await;
        target.refresh(Instant::now(), slow);
        assert!(!target.is_available());
        tokio::time::advance(Duration::from_millis(500)).await;
        target.refresh(Instant::now(), slow);
        assert!(target.is_available());
        tokio::time::advance(slow).await;
        assert_eq!(target.refresh(Instant::now(), slow), 1.0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_ejection_count_resets_only_after_a_long_healthy_period() {
        for slow in [Duration::ZERO, Duration::from_millis(100)] {
            let target = Target::stub(outlier(), Arc::new(AtomicU32::new(10)));
            let mut lasted = Vec::new();
            for in_service in [50, 50, 50, 10_000, 0] {
                (0..3).for_each(|_| target.record_failure(Duration::ZERO));
                let since = Instant::now();
                while !target.is_available() {
                    tokio::time::advance(Duration::from_millis(50)).await;
                    target.refresh(Instant::now(), slow);
                }
                lasted.push(since.elapsed().as_secs());
                tokio::time::advance(Duration::from_millis(in_service)).await;
            }
            assert_eq!(lasted, [1, 2, 3, 4, 1]);
        }
    }

    #[tokio::test]
    async fn consecutive_timeouts_close_the_connection() {
        let target = Target::stub(outlier(), Arc::default());
        *locked(&target.channel) = Some((7, Endpoint::from_static("http://127.0.0.1:1").connect_lazy()));
        let record_timeout =
            |times: usize| (0..times).for_each(|_| target.record_timeout(7, COUNTED_TIMEOUT_MIN));
        record_timeout(2);
        target.record_response();
        record_timeout(2);
        assert!(target.is_available(), "the timeouts were not consecutive");
        record_timeout(1);
        assert!(!target.is_available() && target.channel().is_none());
    }

    #[test]
    fn ejections_are_limited_to_the_allowed_share() {
        let ejection_budget = Arc::new(AtomicU32::new(1));
        let targets: Vec<_> = (0..3).map(|_| Target::stub(outlier(), ejection_budget.clone())).collect();
        for target in &targets {
            (0..10).for_each(|_| target.record_failure(Duration::ZERO));
        }
        assert_eq!(targets.iter().filter(|target| target.is_available()).count(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn latency_peaks_immediately_and_decays_slowly() {
        let target = Target::stub(outlier(), Arc::default());
        assert_eq!(target.latency(), None);
        target.record_success(Duration::from_millis(10));
        target.record_success(Duration::from_millis(500));
        let latency = || target.latency().expect("a latency was recorded");
        assert_eq!(latency(), 0.5);
        tokio::time::advance(Duration::from_secs(1)).await;
        target.record_success(Duration::from_millis(10));
        assert!((0.4..0.5).contains(&latency()), "{}", latency());
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(latency() < 0.02, "the peak should decay without traffic: {}", latency());
        target.record_success(Duration::from_millis(10));
        assert!(latency() < 0.02, "{}", latency());
    }
}
