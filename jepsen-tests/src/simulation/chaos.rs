//! Fault injection. The seed determines which faults occur, when they start and when they are healed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_consensus::membership::MembershipChange;
use quorate_coordination::Coordinator;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::clock::Clock;
use super::disk_latency::DiskFault;
use super::host::{Host, Setup, Shared};
use super::incarnation::Node;
use super::link_faults::LinkChange;
use super::linked_cluster;
use super::member_faults::MemberFault;
use super::network::{Conditions, Network};
use super::operator;
use super::violations::Recorder;
use super::workload::{probe, read_through};
use crate::history::Process;

/// The number of injected faults of each kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Faults(pub BTreeMap<String, u64>);

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<String> = self.0.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        f.write_str(&parts.join(", "))
    }
}

/// An action scheduled for a later time.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Start(usize),
    Heal,
    RestoreConditions,
    Replace,
    CrashInJointConsensus,
    CutOutbound(Node),
    ReadRegisters(Node),
    HealInbound(Node, Node),
    Link((Node, Node), LinkChange),
    Disk(usize, Option<DiskFault>),
    EndStarvation(usize),
    /// Injects a random [`MemberFault`].
    Fault(usize),
    /// Injects a fault again and again, as with a crash loop or a flapping link.
    Recur(usize, MemberFault),
}

/// The number of writes that are started on the leader during the `delay_responses` fault. The fault holds
/// back all messages from the followers to the leader, so these writes stay unacknowledged for a while.
const DELAYED_WRITES: u32 = 8;
/// The lowest client id that [`Chaos::read_registers`] uses when it records its reads in the history. As in
/// Jepsen, a logical client is called a process.
const FIRST_READER: Process = 10_000;
/// The interval between attempts to replace a member that lost its disk.
const REPLACE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The interval for polling for a short-lived state, such as a joint membership configuration.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The configuration and shared state needed to create a new host, which replaces a member that lost its
/// disk.
pub struct Spare {
    /// The cluster configuration, shared by all hosts.
    pub setup: Setup,
    /// The state shared with the other hosts.
    pub shared: Shared,
    /// When the simulation began.
    pub started: Instant,
}

/// The pending replacement of a member that lost its disk.
struct Replacement {
    /// The index of the host that lost its disk.
    lost: usize,
    /// The index of the replacement host. `None` until that host is created, which happens once the old
    /// member has detected the loss of its disk.
    by: Option<usize>,
    /// Whether the membership change has reported success.
    is_done: Arc<AtomicBool>,
}

/// Injects faults into a simulated cluster.
pub struct Chaos {
    /// The simulated hosts, one per member.
    pub hosts: Vec<Host>,
    /// The network between hosts and clients.
    pub network: Network,
    /// The clients' addresses.
    pub clients: Vec<Node>,
    /// Notified when a member crashes at the disk operation for which a crash was scheduled.
    pub tripped: Arc<Notify>,
    /// The source of all fault choices.
    pub random: fastrand::Rng,
    /// The faults injected so far.
    pub faults: Faults,
    /// Whether a whole disk may be lost. Together with damaged files, that could be the loss of a quorum.
    pub loses_disks: bool,
    schedule: BTreeMap<(Instant, u64), Action>,
    count: u64,
    spare: Spare,
    replacement: Option<Replacement>,
    /// The minimum time after the last fault before the next one is injected.
    quiet_period: Duration,
    recorder: Recorder,
}

impl Chaos {
    /// Creates a fault injector with nothing scheduled.
    pub fn new(
        hosts: Vec<Host>,
        spare: Spare,
        clients: Vec<Node>,
        tripped: Arc<Notify>,
        random: fastrand::Rng,
        recorder: Recorder,
    ) -> Chaos {
        let network = spare.shared.network.clone();
        let (faults, schedule, count, replacement) = (Faults::default(), BTreeMap::new(), 0, None);
        let quiet_period = Duration::ZERO;
        Chaos {
            hosts,
            network,
            clients,
            tripped,
            random,
            faults,
            loses_disks: true,
            schedule,
            count,
            spare,
            replacement,
            quiet_period,
            recorder,
        }
    }

    /// Schedules each member to start after a random delay of at most `within`.
    pub fn start_all_soon(&mut self, within: Duration) {
        for host in 0..self.hosts.len() {
            let pause = Duration::from_millis(self.random.u64(..=within.as_millis() as u64));
            self.schedule_after(pause, Action::Start(host));
        }
    }

    /// Runs the scheduled actions for `duration`, and restarts members that crash at a disk operation. Also
    /// injects new faults if `inject_faults` is set.
    pub async fn run(&mut self, duration: Duration, inject_faults: bool) {
        let end = Instant::now() + duration;
        let mut next = Instant::now() + self.pause(200, 2000);
        loop {
            let due = self.schedule.first_key_value().map_or(end, |((due, _), _)| *due);
            let until = if inject_faults { end.min(due).min(next) } else { end.min(due) };
            let tripped = self.tripped.clone();
            tokio::select! {
                biased;
                () = tripped.notified() => self.collect_tripped(),
                () = sleep_until(until) => {}
            }
            let now = Instant::now();
            while let Some(entry) = self.schedule.first_entry()
                && entry.key().0 <= now
            {
                let todo = entry.remove();
                self.act(todo);
            }
            if now >= end {
                return;
            }
            if inject_faults && now >= next {
                self.inject_fault();
                next = now
                    + (self.pause(100, 2500) * self.spare.setup.delays.slowdown())
                        .max(std::mem::take(&mut self.quiet_period));
            }
        }
    }

    /// Awaits `work` while the cluster runs without new faults. Returns `None` if it takes longer than `limit`.
    pub async fn run_during<T>(&mut self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = work => Some(result),
            () = self.run(limit, false) => None,
        }
    }

    /// Runs the cluster without new faults until `is_reached`. Returns false if that takes longer than `limit`.
    pub async fn run_until(&mut self, limit: Duration, is_reached: impl Fn(&Chaos) -> bool) -> bool {
        let (deadline, delays) = (Instant::now() + limit, self.setup().delays);
        while !is_reached(self) {
            if Instant::now() >= deadline {
                return false;
            }
            self.run(2 * POLL_INTERVAL + (delays.round_trip + delays.sync) / 32, false).await;
        }
        true
    }

    /// Cancels all scheduled faults and recoveries. Only the replacement of a lost disk continues.
    pub fn cancel_scheduled(&mut self) {
        self.collect_tripped();
        self.schedule.retain(|_, action| matches!(action, Action::Replace));
    }

    /// Heals all faults and starts every stopped member. The cluster must then recover.
    pub fn heal_all(&mut self) {
        self.network.trace.note(format_args!("heal all"));
        self.cancel_scheduled();
        self.heal_among(|_| true);
    }

    /// Heals `members` and the links among them. [`Conditions`] apply to all links, so they are restored for all.
    pub fn heal_only(&mut self, members: &[Node]) {
        self.network.trace.note(format_args!("heal {members:?}"));
        self.collect_tripped();
        self.network.connections.reset_dropped(members);
        self.heal_among(|node| members.contains(&node));
    }

    /// Returns the cluster's configuration.
    pub fn setup(&self) -> &Setup {
        &self.spare.setup
    }

    /// Returns the index of the new host of a pending replacement.
    pub fn joining(&self) -> Option<usize> {
        self.replacement.as_ref()?.by.filter(|_| !self.is_replaced())
    }

    /// Returns the fault that recurs at the host with this index.
    pub fn recurring_fault(&self, index: usize) -> Option<MemberFault> {
        self.schedule.values().find_map(|action| match action {
            Action::Recur(host, fault) if *host == index => Some(*fault),
            _ => None,
        })
    }

    fn heal_among(&mut self, is_healed: impl Fn(Node) -> bool) {
        self.network.heal_among(&is_healed);
        self.network.set_conditions(Conditions::normal());
        for host in self.hosts.iter_mut().filter(|host| is_healed(host.node)) {
            host.set_disk_fault(None);
            host.set_starved(false);
            host.crash_at(0, false);
            host.start();
        }
    }

    pub(super) fn pause(&mut self, from_ms: u64, to_ms: u64) -> Duration {
        Duration::from_millis(self.random.u64(from_ms..=to_ms))
    }

    pub(super) fn schedule_after(&mut self, pause: Duration, what: Action) {
        self.count += 1;
        self.schedule.insert((Instant::now() + pause, self.count), what);
    }

    fn act(&mut self, what: Action) {
        match what {
            Action::Start(host) => self.hosts[host].start(),
            Action::Heal => self.network.heal(),
            Action::RestoreConditions => self.network.set_conditions(Conditions::normal()),
            Action::Replace => self.replace(),
            Action::CrashInJointConsensus => self.crash_in_joint_consensus(),
            Action::CutOutbound(one) => self.cut_outbound(one),
            Action::ReadRegisters(one) => self.read_registers(one),
            Action::HealInbound(one, other) => self.network.heal_link(other, one),
            Action::Link(link, change) => self.network.change_link(link, change),
            Action::Disk(host, fault) => self.hosts[host].set_disk_fault(fault),
            Action::EndStarvation(host) => self.hosts[host].set_starved(false),
            Action::Fault(host) => {
                let duration = self.pause(200, 6000) * self.setup().delays.slowdown();
                MemberFault::draw(&mut self.random).inject(self, host, duration);
            }
            Action::Recur(host, fault) => {
                let (faulty, healthy) = (self.pause(100, 3000), self.pause(100, 3000));
                fault.inject(self, host, faulty);
                self.schedule_after(faulty + healthy, what);
            }
        }
    }

    pub(super) fn record_fault(&mut self, kind: &str) {
        self.network.trace.note(format_args!("fault {kind}"));
        *self.faults.0.entry(kind.to_owned()).or_default() += 1;
    }

    fn collect_tripped(&mut self) {
        for index in 0..self.hosts.len() {
            if self.hosts[index].has_tripped() {
                self.hosts[index].crash();
                self.record_fault("crash at a disk operation");
                let pause = self.pause(50, 4000);
                self.schedule_after(pause, Action::Start(index));
            }
        }
    }

    fn crash(&mut self, index: usize, longest_ms: u64) {
        if !self.hosts[index].is_running() {
            return;
        }
        self.hosts[index].crash();
        let pause = self.pause(20, longest_ms);
        self.schedule_after(pause, Action::Start(index));
    }

    /// Returns the index of the leader with the highest term, or of a random host if none leads.
    pub(super) fn leader(&mut self) -> usize {
        let leaders = self.hosts.iter().enumerate().filter(|(_, host)| host.leads());
        let latest = leaders.max_by_key(|(_, host)| host.status().map(|status| status.term));
        latest.map(|(index, _)| index).unwrap_or_else(|| self.random_host())
    }

    /// Returns the index of a random running follower, or of a random host if there is none.
    pub(super) fn follower(&mut self) -> usize {
        let follows = |index: &usize| self.hosts[*index].is_open() && !self.hosts[*index].leads();
        let followers: Vec<usize> = (0..self.hosts.len()).filter(follows).collect();
        self.random.choice(followers).unwrap_or_else(|| self.random_host())
    }

    pub(super) fn random_host(&mut self) -> usize {
        self.random.usize(..self.hosts.len())
    }

    fn inject_fault(&mut self) {
        match self.random.u32(..146) {
            0..12 => {
                let one = self.random_host();
                self.record_fault("crash");
                self.crash(one, 6000);
            }
            12..22 => {
                let leader = self.leader();
                self.record_fault("crash of the leader");
                self.crash(leader, 4000);
            }
            22..26 => {
                self.record_fault("crash of all");
                for index in 0..self.hosts.len() {
                    self.crash(index, 1500);
                }
            }
            26..30 => {
                self.record_fault("crash of a majority");
                let first = self.random_host();
                for step in 0..=self.hosts.len() / 2 {
                    self.crash((first + step) % self.hosts.len(), 3000);
                }
            }
            30..50 => {
                let one = if self.random.bool() { self.random_host() } else { self.leader() };
                let operations = self.random.u64(1..40);
                let takes_effect = self.random.bool();
                self.hosts[one].crash_at(operations, takes_effect);
            }
            50..70 => self.partition(),
            70..72 => self.isolate_leader_for_long(),
            72..84 => self.degrade_network(),
            84..88 => self.lose_disk(),
            88..92 => {
                self.record_fault("clock jump");
                let one = self.random_host();
                let ahead = self.random.i64(-3_600_000..=3_600_000);
                self.hosts[one].clock.set_ahead(ahead);
            }
            92..96 => self.delay_responses(),
            96..104 => self.drop_connection(),
            104..106 => self.cut_off_linked_cluster(),
            106..132 => {
                let one = if self.random.bool() { self.random_host() } else { self.leader() };
                self.act(Action::Fault(one));
            }
            132..142 => operator::transfer_with_fault(self),
            _ => {
                self.record_fault("heal");
                self.network.heal();
                self.network.set_conditions(Conditions::normal());
            }
        }
    }

    /// Wipes the disk of a random member, and schedules the member's replacement. Does nothing in these
    /// cases:
    ///
    /// - An earlier replacement is pending, so some committed entries may have only one copy.
    /// - A member is down or still starting, or the chosen member has already lost its disk.
    /// - The chosen member is the last initial member with an intact disk. Only initial members can determine
    ///   whether a peer with an empty disk has lost its data or has never started.
    pub(super) fn lose_disk(&mut self) {
        let lost = self.random_host();
        let all_started = self.hosts.iter().all(|host| host.is_open() || host.is_lost());
        let initial_members = self.hosts.iter().filter(|host| host.node <= self.spare.setup.members);
        let is_last_initial_member = self.hosts[lost].node <= self.spare.setup.members
            && initial_members.filter(|host| !host.is_lost()).count() == 1;
        if !self.loses_disks
            || !all_started
            || !self.is_replaced()
            || self.hosts[lost].is_lost()
            || is_last_initial_member
        {
            return;
        }
        self.record_fault("lost disk");
        self.hosts[lost].lose_disk();
        self.replacement = Some(Replacement { lost, by: None, is_done: Arc::default() });
        let pause = self.pause(20, 2000);
        self.schedule_after(pause, Action::Start(lost));
        self.schedule_after(pause + REPLACE_RETRY_INTERVAL, Action::Replace);
        if self.random.bool() {
            self.schedule_after(pause + REPLACE_RETRY_INTERVAL, Action::CrashInJointConsensus);
        }
    }

    /// Crashes the leader during joint consensus, between the two steps of a membership change.
    fn crash_in_joint_consensus(&mut self) {
        if self.is_replaced() && !self.is_in_joint_consensus() {
            return;
        }
        let leader = self.hosts.iter().position(|host| host.leads() && is_in_joint_consensus(host));
        // Wait until a second member has the joint configuration. If only the leader had that log entry,
        // crashing the leader would simply discard it.
        let is_known = self.hosts.iter().filter(|host| is_in_joint_consensus(host)).count() > 1;
        match leader {
            Some(leader) if is_known && self.random.bool() => {
                self.record_fault("crash during joint consensus");
                self.crash(leader, 4000);
            }
            _ => self.schedule_after(POLL_INTERVAL, Action::CrashInJointConsensus),
        }
    }

    /// Replaces the member that lost its disk as an operator would: starts a new host with a new member id
    /// and requests the membership change.
    fn replace(&mut self) {
        if self.is_replaced() {
            return;
        }
        self.schedule_after(REPLACE_RETRY_INTERVAL, Action::Replace);
        let Some(Replacement { lost, by, is_done }) = &self.replacement else { return };
        let (lost, by, is_done) = (*lost, *by, is_done.clone());
        if !self.hosts[lost].has_detected_loss() {
            return;
        }
        let by = by.unwrap_or_else(|| self.install_spare());
        let node = self.hosts[by].node;
        let change = MembershipChange::Replace {
            lost: self.hosts[lost].node,
            member: node,
            address: self.spare.setup.config(node, true).replica.advertise,
        };
        let mut open = self.hosts.iter().filter(|host| host.is_open());
        let through = open.find_map(|host| host.with_components(|components| components.replica.clone()));
        if let Some(replica) = through {
            let trace = self.network.trace.clone();
            self.network.spawn_detached(async move {
                let outcome = replica.membership().change(change).await;
                trace.note(format_args!("replace: {outcome:?}"));
                is_done.fetch_or(outcome.is_ok(), Ordering::Relaxed);
            });
        }
    }

    fn install_spare(&mut self) -> usize {
        let Spare { setup, shared, started } = &self.spare;
        let clock = Clock::new(*started, self.random.fork());
        let config = setup.config(self.hosts.len() as Node + 1, true);
        let random = self.random.fork();
        let mut host = Host::new(config, setup, shared.clone(), clock, random, self.tripped.clone());
        host.start();
        self.hosts.push(host);
        let by = self.hosts.len() - 1;
        if let Some(replacement) = &mut self.replacement {
            replacement.by = Some(by);
        }
        by
    }

    /// Returns true unless a member that lost its disk is still being replaced. During a replacement, both
    /// the old and the new member may be voters.
    pub fn is_replaced(&self) -> bool {
        let done = self.replacement.as_ref().map(|replacement| replacement.is_done.load(Ordering::Relaxed));
        done.unwrap_or(true)
    }

    /// Returns true if any member is still in a joint membership configuration.
    pub fn is_in_joint_consensus(&self) -> bool {
        self.hosts.iter().any(is_in_joint_consensus)
    }

    fn partition(&mut self) {
        let nodes: Vec<Node> = self.hosts.iter().map(|host| host.node).collect();
        let one = if self.random.bool() { self.leader() } else { self.random_host() };
        let one = nodes[one];
        match self.random.u32(..6) {
            0 | 1 => {
                self.record_fault("isolated member");
                self.isolate(one);
            }
            2 => {
                self.record_fault("one-way cut");
                let is_inbound = self.random.bool();
                for other in nodes.iter().filter(|other| **other != one) {
                    let (from, to) = if is_inbound { (*other, one) } else { (one, *other) };
                    self.network.cut(from, to);
                }
            }
            3 => {
                self.record_fault("partition into halves");
                let mut shuffled = nodes.clone();
                self.random.shuffle(&mut shuffled);
                let (left, right) = shuffled.split_at(nodes.len() / 2);
                for (one, other) in left.iter().flat_map(|one| right.iter().map(move |other| (*one, *other)))
                {
                    self.network.cut(one, other);
                    self.network.cut(other, one);
                }
            }
            4 => {
                self.record_fault("cut link");
                let other = nodes[self.random.usize(..nodes.len())];
                self.network.cut(one, other);
                self.network.cut(other, one);
            }
            _ => {
                self.record_fault("clients cut off");
                for client in self.clients.clone() {
                    if self.random.bool() {
                        self.network.cut(client, one);
                    }
                    if self.random.bool() {
                        self.network.cut(one, client);
                    }
                }
            }
        }
        let pause = self.pause(200, 7000);
        self.schedule_after(pause, Action::Heal);
    }

    /// Begins the delayed-responses fault. Cuts the network links from the followers to the leader and starts
    /// writes on the leader, so that the followers' acknowledgements are held back. Schedules `cut_outbound`
    /// to continue the fault shortly afterwards.
    fn delay_responses(&mut self) {
        let leader = self.leader();
        let one = self.hosts[leader].node;
        for other in self.others(one) {
            self.network.cut(other, one);
        }
        let pause = self.pause(5, 150);
        self.schedule_after(pause, Action::CutOutbound(one));
        let Some(coordinator) = self.coordinator(one) else { return };
        for _ in 0..DELAYED_WRITES {
            let (coordinator, at) = (coordinator.clone(), Instant::now() + self.random_part(pause));
            self.network.spawn_detached(async move {
                sleep_until(at).await;
                probe(coordinator).await;
            });
        }
    }

    /// Cuts all links between `one` and the other members.
    pub fn isolate(&self, one: Node) {
        for other in self.others(one) {
            self.network.cut(one, other);
            self.network.cut(other, one);
        }
    }

    pub(super) fn others(&self, one: Node) -> Vec<Node> {
        self.hosts.iter().map(|host| host.node).filter(|node| *node != one).collect()
    }

    pub(super) fn random_part(&mut self, of: Duration) -> Duration {
        Duration::from_micros(self.random.u64(..=of.as_micros() as u64))
    }

    fn coordinator(&self, one: Node) -> Option<Coordinator> {
        let host = self.hosts.iter().find(|host| host.node == one)?;
        host.coordinator()
    }

    /// Performs the second step of the `delay_responses` fault, which has already cut the inbound links of
    /// the leader `one`. Cuts the leader's outbound links too, and schedules its inbound links to heal one by
    /// one.
    ///
    /// Meanwhile, the other members can commit entries without the old leader. The old leader then receives
    /// the outdated acknowledgements while it is handling linearizable reads.
    fn cut_outbound(&mut self, one: Node) {
        self.record_fault("delayed responses");
        for other in self.others(one) {
            self.network.cut(one, other);
        }
        self.schedule.retain(|_, action| !matches!(action, Action::Heal));
        let pause = self.pause(500, 3000);
        self.schedule_after(pause, Action::ReadRegisters(one));
        let mut others = self.others(one);
        self.random.shuffle(&mut others);
        let mut heals = pause;
        for other in others {
            heals += self.pause(1, 50);
            self.schedule_after(heals, Action::HealInbound(one, other));
        }
        heals += self.pause(1, 50);
        self.schedule_after(heals, Action::Heal);
    }

    /// Starts linearizable reads, through member `one`, of all the znodes that the workload uses as
    /// compare-and-set registers. The reads are recorded in the history as those of a new client.
    fn read_registers(&mut self, one: Node) {
        let Some(coordinator) = self.coordinator(one) else { return };
        self.count += 1;
        self.network.spawn_detached(read_through(
            coordinator,
            self.recorder.clone(),
            FIRST_READER + self.count as Process,
        ));
    }

    /// Isolates the leader from its peers, but not from its clients, for longer than a session timeout. The
    /// majority may then expire those clients' sessions, so the old leader must stop acknowledging their
    /// heartbeats.
    fn isolate_leader_for_long(&mut self) {
        self.record_fault("long leader isolation");
        let leader = self.leader();
        let leader = self.hosts[leader].node;
        self.network.heal();
        self.isolate(leader);
        self.schedule.retain(|_, action| !matches!(action, Action::Heal));
        self.quiet_period = self.pause(6_000, 14_000);
        self.schedule_after(self.quiet_period, Action::Heal);
    }

    /// Silently drops one connection between two members. The connection is never restored: the members must
    /// detect the failure and reconnect.
    pub fn drop_connection(&mut self) {
        if let Some(connection) = self.network.connections.drop_one(&mut self.random) {
            self.record_fault("dropped connection");
            self.network.trace.note(format_args!("dropped {connection}"));
        }
    }

    fn cut_off_linked_cluster(&mut self) {
        self.record_fault("linked cluster cut off");
        for host in &self.hosts {
            self.network.cut(linked_cluster::NODE, host.node);
        }
        let pause = self.pause(2000, 15_000);
        self.schedule_after(pause, Action::Heal);
    }

    fn degrade_network(&mut self) {
        self.record_fault("degraded network");
        let conditions = Conditions {
            delay_max: Duration::from_millis(self.random.u64(3..120)),
            slow_max: Duration::from_millis(self.random.u64(50..1500)),
            slow_one_in: self.random.u32(4..60),
            reset_one_in: self.random.u32(50..1000),
        };
        self.network.set_conditions(conditions);
        let pause = self.pause(500, 6000);
        self.schedule_after(pause, Action::RestoreConditions);
    }
}

fn is_in_joint_consensus(host: &Host) -> bool {
    host.with_components(|components| components.replica.is_in_joint_consensus()).unwrap_or(false)
}
