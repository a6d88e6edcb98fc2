//! The simulated network: connectivity and latency between addresses.
//!
//! It behaves like TCP. Messages on one connection arrive in order, each with its own delay, and connections
//! can overtake each other. A link that is cut in one or both directions holds messages back until it heals
//! or the connection times out. A connection can also be reset at random, before or after the receiver has
//! acted. As with TCP, messages are never duplicated.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_coordination::Coordinator;
use quorate_transport::peer::PeerSwitch;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::environment::with_jitter;
use super::incarnation::{Incarnation, Node};
use super::link_faults::{LinkChange, LinkFaults};
use super::slow_snapshots::SnapshotTimes;
use super::socket::Connections;
use super::trace::Trace;
use super::uplink::Uplink;

/// How long a connection survives a network partition before it times out. This models keep-alive pings that
/// are sent every 2 s and time out after 2 s.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// The connection was reset. The message may or may not have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLost;

/// The current latency and reset rate of the network.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// The maximum delay of a normal message.
    pub delay_max: Duration,
    /// The maximum delay of the occasional slow message.
    pub slow_max: Duration,
    /// On average, one in this many messages is slow.
    pub slow_one_in: u32,
    /// On average, one in this many messages causes a connection reset. 0 disables resets.
    pub reset_one_in: u32,
}

impl Conditions {
    /// Returns the conditions of a healthy local network.
    pub fn normal() -> Conditions {
        Conditions {
            delay_max: Duration::from_millis(3),
            slow_max: Duration::from_millis(30),
            slow_one_in: 50,
            reset_one_in: 0,
        }
    }
}

/// A member process that listens on the network.
#[derive(Clone)]
pub struct Endpoint {
    /// The process that listens at this endpoint. The endpoint is unreachable once that process has crashed.
    pub incarnation: Incarnation,
    /// Handles requests from peers.
    pub peers: PeerSwitch,
    /// Handles requests from clients. `None` until the member has started.
    pub clients: Option<Coordinator>,
}

/// The simulated network. Cheap to clone.
#[derive(Clone)]
pub struct Network {
    inner: Arc<Mutex<Inner>>,
    cuts: watch::Sender<u64>,
    /// A pseudo-process that never crashes. It owns the tasks that deliver messages, so that a message in
    /// flight survives a crash of its sender.
    wire: Incarnation,
    /// The simulation's event trace.
    pub trace: Trace,
    /// The TCP connections between members.
    pub connections: Connections,
}

struct Inner {
    random: fastrand::Rng,
    conditions: Conditions,
    cut: BTreeSet<(Node, Node)>,
    faults: BTreeMap<(Node, Node), LinkFaults>,
    /// Whether a message on a cut link is lost after [`KEEPALIVE_TIMEOUT`].
    times_out: bool,
    extra_delays: BTreeMap<(Node, Node), Duration>,
    uplinks: BTreeMap<Node, Uplink>,
    snapshot_times: Option<SnapshotTimes>,
    reachable: BTreeMap<Node, Endpoint>,
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

impl Network {
    /// Creates a healthy network with no cut links.
    pub fn new(random: fastrand::Rng, trace: Trace) -> Network {
        let inner = Inner {
            random,
            conditions: Conditions::normal(),
            cut: BTreeSet::new(),
            faults: BTreeMap::new(),
            times_out: true,
            extra_delays: BTreeMap::new(),
            uplinks: BTreeMap::new(),
            snapshot_times: None,
            reachable: BTreeMap::new(),
        };
        Network {
            inner: Arc::new(Mutex::new(inner)),
            cuts: watch::Sender::new(0),
            wire: Incarnation::begin(0),
            trace,
            connections: Connections::default(),
        }
    }

    /// Sets the latency and the reset rate.
    pub fn set_conditions(&self, conditions: Conditions) {
        self.lock().conditions = conditions;
    }

    /// Cuts the link from `from` to `to`. The reverse direction is unaffected.
    pub fn cut(&self, from: Node, to: Node) {
        self.trace.note(format_args!("link {from}>{to} cut"));
        self.lock().cut.insert((from, to));
        self.cuts.send_modify(|count| *count += 1);
    }

    /// Heals the link from `from` to `to`.
    pub fn heal_link(&self, from: Node, to: Node) {
        self.lock().cut.remove(&(from, to));
        self.cuts.send_modify(|count| *count += 1);
    }

    /// Heals all cut links.
    pub fn heal(&self) {
        self.lock().cut.clear();
        self.cuts.send_modify(|count| *count += 1);
    }

    /// Ends every fault of the links whose two ends `is_healed` accepts.
    pub fn heal_among(&self, is_healed: impl Fn(Node) -> bool) {
        let stays = |(from, to): &(Node, Node)| !(is_healed(*from) && is_healed(*to));
        self.lock().cut.retain(stays);
        self.lock().faults.retain(|link, _| stays(link));
        self.cuts.send_modify(|count| *count += 1);
    }

    /// Changes a fault of the link from `from` to `to`. The reverse direction is unaffected.
    pub fn change_link(&self, (from, to): (Node, Node), change: LinkChange) {
        self.trace.note(format_args!("link {from}>{to} {change:?}"));
        self.lock().faults.entry((from, to)).or_default().apply(change);
    }

    /// Returns the faults of the link from `from` to `to`.
    pub fn faults(&self, from: Node, to: Node) -> LinkFaults {
        self.lock().faults.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Returns whether the link from `from` to `to` is cut or has another fault.
    pub fn is_faulty(&self, from: Node, to: Node) -> bool {
        self.is_cut(from, to) || self.faults(from, to) != LinkFaults::default()
    }

    /// Describes each link that is cut or has another fault.
    pub fn describe_faults(&self) -> Vec<String> {
        let inner = self.lock();
        let cut = inner.cut.iter().map(|(from, to)| format!("{from}>{to} cut"));
        let faulty = inner.faults.iter().filter(|(_, faults)| **faults != LinkFaults::default());
        cut.chain(faulty.map(|((from, to), faults)| format!("{from}>{to} {faults}"))).collect()
    }

    /// Makes messages survive a cut of any length, even if the sender has closed its socket meanwhile.
    pub fn retransmit_forever(&self) {
        self.lock().times_out = false;
    }

    /// Adds a steady delay to messages from `from` to `to`. The reverse direction is unaffected.
    pub fn add_delay(&self, from: Node, to: Node, by: Duration) {
        self.lock().extra_delays.insert((from, to), by);
    }

    /// Limits everything that a member sends to its peers. `None` removes the limit.
    pub fn set_uplink(&self, node: Node, uplink: Option<Uplink>) {
        match uplink {
            Some(uplink) => self.lock().uplinks.insert(node, uplink),
            None => self.lock().uplinks.remove(&node),
        };
    }

    pub(super) fn uplink(&self, node: Node) -> Option<Uplink> {
        self.lock().uplinks.get(&node).cloned()
    }

    /// Makes all further snapshots take these times.
    pub fn set_snapshot_times(&self, times: SnapshotTimes) {
        self.lock().snapshot_times = Some(times);
    }

    pub(super) fn snapshot_times(&self) -> Option<SnapshotTimes> {
        self.lock().snapshot_times
    }

    /// Registers a process at its address, replacing any earlier registration.
    pub fn listen(&self, reachable: Endpoint) {
        let node = reachable.incarnation.node();
        self.lock().reachable.insert(node, reachable);
    }

    /// Returns the process at an address, unless it has crashed.
    pub fn find(&self, node: Node) -> Option<Endpoint> {
        self.lock().reachable.get(&node).filter(|found| found.incarnation.is_alive()).cloned()
    }

    /// Returns the addresses of all members that were ever started.
    pub fn members(&self) -> Vec<Node> {
        self.lock().reachable.keys().copied().collect()
    }

    /// Spawns a task that belongs to no process, so that no crash aborts it.
    pub fn spawn_detached(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.wire.spawn(task);
    }

    /// Returns a random arrival time for a message sent now.
    pub fn delivery_time(&self) -> Instant {
        let mut inner = self.lock();
        let conditions = inner.conditions;
        let is_slow = inner.random.u32(..conditions.slow_one_in.max(1)) == 0;
        let delay_max = if is_slow { conditions.slow_max } else { conditions.delay_max };
        let micros = inner.random.u64(..=delay_max.as_micros() as u64);
        Instant::now() + Duration::from_micros(micros)
    }

    /// Waits until a message is delivered: first until its arrival time `at`, then for as long as the link
    /// from `from` to `to` is cut.
    ///
    /// # Errors
    /// Fails if the connection is reset or times out first.
    pub async fn arrive(&self, from: Node, to: Node, at: Instant) -> Result<(), ConnectionLost> {
        let extra_delay = {
            let mut inner = self.lock();
            let steady = inner.extra_delays.get(&(from, to)).copied().unwrap_or_default();
            let fault = inner.faults.get(&(from, to)).map_or(Duration::ZERO, |faults| faults.delay);
            with_jitter(steady + fault, &mut inner.random)
        };
        sleep_until(at + extra_delay).await;
        let is_reset = {
            let mut inner = self.lock();
            let one_in = inner.conditions.reset_one_in;
            one_in > 0 && inner.random.u32(..one_in) == 0
        };
        if is_reset {
            return Err(ConnectionLost);
        }
        if !self.is_cut(from, to) {
            return Ok(());
        }
        let mut cuts = self.cuts.subscribe();
        let times_out = self.lock().times_out;
        let deadline = Instant::now() + KEEPALIVE_TIMEOUT;
        loop {
            tokio::select! {
                biased;
                changed = cuts.changed() => {
                    if changed.is_err() {
                        return Err(ConnectionLost);
                    }
                    if !self.is_cut(from, to) {
                        // Add a delay so that held-back messages do not all arrive at the same instant.
                        sleep_until(self.delivery_time()).await;
                        return Ok(());
                    }
                }
                () = sleep_until(deadline), if times_out => return Err(ConnectionLost),
            }
        }
    }

    /// Resolves when a connection between two addresses times out because either direction stayed cut.
    pub async fn timed_out(&self, one: Node, other: Node) {
        let mut cuts = self.cuts.subscribe();
        let mut since = None;
        loop {
            let is_cut = self.is_cut(one, other) || self.is_cut(other, one);
            since = is_cut.then(|| since.unwrap_or_else(Instant::now));
            match since {
                None => {
                    if cuts.changed().await.is_err() {
                        return;
                    }
                }
                Some(since) => tokio::select! {
                    biased;
                    changed = cuts.changed() => if changed.is_err() { return },
                    () = sleep_until(since + KEEPALIVE_TIMEOUT) => return,
                },
            }
        }
    }

    fn is_cut(&self, from: Node, to: Node) -> bool {
        self.lock().cut.contains(&(from, to))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}
