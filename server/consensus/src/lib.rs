//! AGREE: what the members decide together, and what each keeps on its disk.
//!
//! openraft lives here and nowhere else. The storage files ([`log_store`], [`checkpoint`],
//! [`snapshot_store`], [`data_dir`]) are the only ones that know the log engine and sled.
//!
//! - [`proposer`]: commands become log entries here, or travel to the leader;
//! - [`network`], [`messages`], [`peer_service`]: how members speak; [`frames`] carry it, and [`grpc_client`]
//!   and [`grpc_server`] over gRPC for members of release 0.1.0;
//! - [`state_machine`]: committed entries reach the local state, the next room;
//! - [`read_barrier`]: one quorum round for all reads that wait; [`leadership_check`]: whether this member still leads;
//! - [`serving`]: whether this member is current; [`watchdog`] and [`suspension`]: a member that holds up writes gives way;
//! - [`membership`]: who is a member, [`reconfiguration`] how Raft comes to agree on it, [`quorum_check`] whether it can;
//!   [`fast_failover`]: who stands when the leader died; [`raft_ticker`]: when Raft looks at the time;
//! - [`snapshots`]: the durable checkpoint, as Raft's snapshot; [`log_retention`]: for whom the log behind it is kept;
//! - [`health_report`]: reports and test messages for the cluster monitor;
//! - [`cluster_clock`]: the time that a leader stamps on entries;
//! - [`peer_table`]: members greet each other after each start, with a [`handshake`];
//! - [`bootstrap`]: whether a member with an empty disk may take part; [`startup`] opens what is on
//!   a disk, [`restore`] makes a disk out of a snapshot file, and [`recover`] out of a member that was left.

pub mod bootstrap;
pub mod cluster_clock;
pub mod cluster_id;
pub mod config;
pub mod fair_queue;
pub mod fast_failover;
pub mod handshake;
pub mod health_report;
mod leadership_check;
mod lease;
pub mod link_lags;
mod log_retention;
pub mod membership;
pub mod messages;
pub mod network;
pub mod peer_service;
pub mod peer_table;
pub mod proposer;
pub mod quorum_check;
pub mod raft_ticker;
pub mod read_barrier;
pub mod reconfiguration;
pub mod recover;
pub mod restore;
pub mod serving;
pub mod session_details;
pub mod snapshots;
pub mod startup;
pub mod state_machine;
pub mod suspension;
mod throttle;
mod watchdog;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::breaks::{Break, is_broken};
use quorate_core::cluster::Start;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, MemberId, SessionId, Timestamp};
use quorate_core::rules::Rules;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::bootstrap::{FoundingError, Hello};
use crate::cluster_clock::ClusterClock;
use crate::fast_failover::Succession;
use crate::handshake::Answer;
use crate::link_lags::LinkLags;
use crate::membership::Healthy;
use crate::messages::{Envelope, MemberStatus, PeerRequest, PeerResponse, Touched, decode, encode};
use crate::peer_service::PeerService;
use crate::peer_table::Acquaintances;
pub use crate::proposer::Room;
use crate::proposer::{Group, ProposalQueue, Proposer, proposal_queue};
use crate::raft_ticker::Pacemaker;
use crate::read_barrier::Barrier;
use crate::reconfiguration::Steps;
use crate::serving::{ServingState, Timeouts};
use crate::snapshots::Snapshots;
use crate::state_machine::StateMachine;
use crate::suspension::Suspension;
use crate::throttle::Throttle;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::ticker::Beat;
use quorate_state::local_state::LocalState;
use quorate_storage::boot_counter_file::StartsFile;
use quorate_storage::bootstrap_file::Birth;
use quorate_storage::log_store::LogReader;
use quorate_storage::types::{EntryPayload, TypeConfig};
use quorate_transport::peer::{PeerError, PeerTransport, StreamKind, StreamProgress};

/// A member that has not answered its leader for so long does not follow it.
const FOLLOWS: Duration = Duration::from_secs(2);
/// What of this room's engine belongs in a member's log: what stops it. It would tell of a member that does not answer
/// several times a second, and complain of every orderly stop; [`quorate_runtime::log_throttle`] tells of lasting states.
pub const LOG_FILTER: &str = "openraft=error,openraft::raft=off,openraft::core::heartbeat=off";

/// Raft, with our types.
pub type QuorateRaft = openraft::Raft<TypeConfig, StateMachine>;

/// How long a leader may take to answer heartbeats.
const TOUCH_PATIENCE: Duration = Duration::from_secs(2);
/// How long a member may take to say how it is.
const STATUS_PATIENCE: Duration = Duration::from_secs(1);
/// How long a member may take to recompute its digest.
const DIGEST_PATIENCE: Duration = Duration::from_secs(60);

/// How long a checkpoint for a snapshot may take.
const SNAPSHOT_PATIENCE: Duration = Duration::from_secs(60);
/// How long a snapshot of a new cluster waits for the cluster's id.
const ID_PATIENCE: Duration = Duration::from_secs(5);
/// Pause between looks at whether it is durable.
const SNAPSHOT_LOOK: Duration = Duration::from_millis(100);

/// Who leads, as far as this member knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// The term it leads in.
    pub term: u64,
}

/// Told which sessions are alive; only a leader is. An implementer records it and returns at once.
pub trait SessionTouches: Send + Sync + fmt::Debug + 'static {
    /// These sessions' members heard of them. Gives those that are being ended: their heartbeats may not
    /// be answered, for the end may come whatever is heard now.
    fn touch(&self, sessions: &[(SessionId, AttachEpoch)]) -> Vec<(SessionId, AttachEpoch)>;

    /// For how long nothing was heard of a session.
    fn silence(&self, session: SessionId) -> Option<Duration>;
}

/// This member's part in the agreement. Cheap to clone.
#[derive(Clone)]
pub struct Replica {
    inner: Arc<Inner>,
}

/// Everything that the room's files share.
pub(crate) struct Inner {
    member: MemberId,
    cluster: u128,
    raft: QuorateRaft,
    transport: Arc<dyn PeerTransport>,
    touches: Arc<dyn SessionTouches>,
    local: Arc<LocalState>,
    snapshots: Arc<Snapshots>,
    queue: ProposalQueue,
    steps: Steps,
    barrier: Barrier,
    succession: Succession,
    pacemaker: Pacemaker,
    leadership: watch::Receiver<Leadership>,
    lost: watch::Sender<u64>,
    births: BTreeMap<u64, Birth>,
    acquaintances: Arc<Acquaintances>,
    /// What the log said of members' starts when this one started.
    starts_in_log: BTreeMap<u64, Start>,
    starts_file: StartsFile,
    /// By which members that found or join call the cluster.
    name_id: u128,
    /// Why this member must stop, once it must.
    fatal: watch::Sender<Option<String>>,
    /// How much room this member's machine has left.
    room_left: watch::Sender<Room>,
    /// Why nothing can be written now, as far as this member knows.
    refusal: watch::Sender<Option<String>>,
    clock: Arc<ClusterClock>,
    link_lags: LinkLags,
    health_reporter: std::sync::OnceLock<std::sync::Weak<dyn health_report::HealthReporter>>,
    beat: Beat,
    timeouts: Timeouts,
    serving: ServingState,
    suspension: Arc<Suspension>,
    /// Valid while an incomplete append keeps arriving. On a slow link it delays the heartbeats, but proves as well
    /// as they do that the leader is alive. So this member neither campaigns nor grants pre-votes meanwhile.
    append_arriving: lease::Lease,
    /// For how long the write to the log that is in progress has not completed.
    disk_stall: watch::Sender<Duration>,
}

/// What a replica is wired from.
pub struct Wiring {
    /// This member.
    pub member: MemberId,
    /// The cluster's id.
    pub cluster: u128,
    /// Raft, started.
    pub raft: QuorateRaft,
    /// Carries messages to peers.
    pub transport: Arc<dyn PeerTransport>,
    /// Told which sessions are alive.
    pub touches: Arc<dyn SessionTouches>,
    /// The next room.
    pub local: Arc<LocalState>,
    /// The durable checkpoint.
    pub snapshots: Arc<Snapshots>,
    /// The founders' births.
    pub births: BTreeMap<u64, Birth>,
    /// The cluster's id by its name alone.
    pub name_id: u128,
    /// This member and its peers.
    pub acquaintances: Arc<Acquaintances>,
    /// What the log says of members' starts above what had applied.
    pub starts_in_log: BTreeMap<u64, Start>,
    /// This member's count of its starts.
    pub starts_file: StartsFile,
    /// A reader of Raft's log.
    pub log: LogReader,
    /// Shared with Raft's network.
    pub suspension: Arc<Suspension>,
    /// How long followers honour a silent leader.
    pub lease: Duration,
    /// From one of a leader's heartbeats to the next.
    pub heartbeat: Duration,
    /// Clock and randomness.
    pub environment: Environment,
    /// The member's meters.
    pub metrics: Metrics,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("member", &self.inner.member).finish_non_exhaustive()
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner").field("member", &self.member).finish_non_exhaustive()
    }
}

impl Replica {
    /// Wires the room and starts its tasks, which end with the guards.
    pub fn start(wiring: Wiring) -> (Replica, Vec<TaskGuard>) {
        let (leadership_sender, leadership) = watch::channel(Leadership::default());
        let (queue, queued) = proposal_queue(wiring.local.tenants());
        let (steps, asked) = reconfiguration::steps();
        let lost = watch::Sender::new(0);
        let room_left = watch::Sender::new(Room::Enough);
        let refusal = watch::Sender::new(None);
        let envelope = Envelope { cluster: wiring.cluster, from: wiring.member.0, to: 0 };
        let clock = Arc::new(ClusterClock::new(wiring.environment.clone(), wiring.local.clone()));
        let proposer = Proposer {
            raft: wiring.raft.clone(),
            transport: wiring.transport.clone(),
            leadership: leadership.clone(),
            envelope,
            acquaintances: wiring.acquaintances.clone(),
            environment: wiring.environment,
            clock: clock.clone(),
            metrics: wiring.metrics,
            lost: lost.clone(),
            room_left: room_left.subscribe(),
            refusal: refusal.clone(),
            queue: queued,
            throttle: Throttle::new(wiring.local.tenants()),
        };
        let inner = Arc::new(Inner {
            member: wiring.member,
            cluster: wiring.cluster,
            raft: wiring.raft.clone(),
            transport: wiring.transport,
            touches: wiring.touches,
            local: wiring.local,
            snapshots: wiring.snapshots,
            queue,
            steps,
            barrier: Barrier::default(),
            succession: Succession::new(wiring.lease),
            pacemaker: Pacemaker::new(wiring.heartbeat, wiring.lease),
            leadership: leadership.clone(),
            lost,
            births: wiring.births,
            acquaintances: wiring.acquaintances.clone(),
            starts_in_log: wiring.starts_in_log,
            starts_file: wiring.starts_file,
            name_id: wiring.name_id,
            fatal: watch::Sender::new(None),
            room_left: room_left.clone(),
            refusal,
            clock,
            link_lags: LinkLags::default(),
            health_reporter: Default::default(),
            beat: Beat::start(),
            timeouts: Timeouts::new(wiring.lease),
            serving: ServingState::default(),
            suspension: wiring.suspension,
            append_arriving: lease::Lease::new(Timeouts::new(wiring.lease).stall),
            disk_stall: watch::Sender::default(),
        });
        let tasks = vec![
            TaskGuard::spawn("leadership", follow_leadership(wiring.raft, leadership_sender)),
            TaskGuard::spawn("proposer", proposer.run()),
            TaskGuard::spawn("read barrier", read_barrier::run(inner.clone(), leadership)),
            TaskGuard::spawn("reconfiguration", reconfiguration::run(inner.clone(), asked)),
            TaskGuard::spawn("succession", fast_failover::run(inner.clone())),
            TaskGuard::spawn("pacemaker", raft_ticker::run(inner.clone())),
            TaskGuard::spawn("serving state", serving::run(inner.clone())),
            TaskGuard::spawn("watchdog", watchdog::run(inner.clone())),
            TaskGuard::spawn("disk monitor", watchdog::monitor_disk(inner.clone(), wiring.log)),
            TaskGuard::spawn("checkpoints", snapshots::run_checkpoints(inner.clone())),
            TaskGuard::spawn("acquaintances", peer_table::run(inner.clone())),
            TaskGuard::spawn("starts", peer_table::count_start(inner.clone())),
        ];
        (Replica { inner }, tasks)
    }

    /// Returns the beat that this member's periodic tasks share.
    pub fn beat(&self) -> Beat {
        self.inner.beat
    }

    /// Greets all other members, once. A member serves after that.
    ///
    /// # Errors
    /// It must not take part; says why, and what to do.
    pub async fn greet_everybody(&self) -> Result<(), FoundingError> {
        self.inner.greet_everybody().await
    }

    /// Which rules each member can follow, in id order.
    pub async fn rules_of_members(&self) -> Vec<MemberRules> {
        let greetings = self.inner.greetings().await.into_iter();
        greetings.map(|(member, answer)| MemberRules::new(MemberId(member), answer)).collect()
    }

    /// Whether the cluster has an id of its own, or is known by its name alone.
    pub fn has_own_id(&self) -> bool {
        self.inner.cluster != self.inner.name_id
    }

    /// Answers peers; goes behind the peer port.
    pub fn peer_service(&self) -> PeerService {
        PeerService { inner: self.inner.clone() }
    }

    /// The cluster's time, as far as this member knows.
    pub fn time(&self) -> Timestamp {
        self.inner.clock.time(&self.inner.voters())
    }

    /// How many milliseconds each member's wall clock is ahead of the cluster's time, of those that are known.
    pub fn clocks_ahead(&self) -> BTreeMap<u64, i64> {
        self.inner.clock.ahead(self.inner.member.0, &self.inner.voters())
    }

    /// Whether a member of this id answers at a peer address, in the cluster or waiting to be added.
    pub async fn is_at(&self, member: u64, address: &str) -> bool {
        let envelope = self.inner.envelope(member);
        let greeting = handshake::of(self.inner.member.0);
        let answer = handshake::ask(self.inner.transport.as_ref(), address, &envelope, &greeting).await;
        answer.is_ok_and(|answer| match answer {
            handshake::Answer::Greeting(theirs) => theirs.member == member,
            handshake::Answer::Old => true,
        })
    }

    /// Where ZooKeeper's clients connect to each member of which it is known.
    pub fn zookeeper_doors(&self) -> BTreeMap<u64, String> {
        self.inner.acquaintances.zookeeper_doors()
    }

    /// The cluster's id.
    pub fn cluster(&self) -> u128 {
        self.inner.cluster
    }

    /// Follows who leads.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Follows the count of times that proposed commands may have been lost.
    pub fn lost(&self) -> watch::Receiver<u64> {
        self.inner.lost.subscribe()
    }

    /// Queues commands that belong together, waiting for room.
    pub async fn propose(&self, group: Group) -> Result<(), Error> {
        self.inner.queue.push(group).await
    }

    /// Queues one command if there is room now; `Overloaded` otherwise.
    pub fn try_propose(&self, command: Bytes) -> Result<(), Error> {
        self.inner.queue.try_push(vec![command])
    }

    /// Queues one command that this member judged as the leader of `term`; it is dropped, here, if that is
    /// no longer so when its turn comes. `Overloaded` if there is no room.
    pub fn try_propose_as_leader(&self, term: u64, command: Bytes) -> Result<(), Error> {
        self.inner.queue.try_push_as_leader(term, command)
    }

    /// Returns whether commands are still queued, being forwarded or being replicated, as far as this member can see.
    pub fn has_commands_in_flight(&self) -> bool {
        let inner = &self.inner;
        let leader = inner.leadership.borrow().leader;
        let last = inner.raft.metrics().borrow_watched().last_log_index;
        inner.queue.depth() > 0
            || last > Some(inner.local.progress_now().index)
            || inner.append_arriving.is_valid()
            || leader.is_some_and(|leader| inner.stream_progress(leader.0, StreamKind::Propose).in_flight > 0)
    }

    /// Groups waiting to be proposed.
    pub fn proposal_queue_depth(&self) -> usize {
        self.inner.queue.depth()
    }

    /// Returns once this member has applied everything committed anywhere before the call.
    ///
    /// # Errors
    /// `Overloaded`, or `Unavailable` when the member stops; without a quorum it waits.
    pub async fn read_barrier(&self) -> Result<(), Error> {
        self.inner.read_barrier().await
    }

    /// Tells the leader that these sessions are alive; returns once it has completed a quorum round after
    /// that. What the leader knew then has applied here once this member reaches the index returned: a
    /// session that is still attached then, and not among those being ended, is alive.
    ///
    /// # Errors
    /// `Unavailable`: no leader or no quorum, or another leader meanwhile; ask again.
    pub async fn touch(&self, sessions: Vec<(SessionId, AttachEpoch)>) -> Result<Touched, Error> {
        let mut leadership = self.inner.leadership.clone();
        let leader = leadership.borrow_and_update().leader;
        tokio::select! {
            biased;
            // One that no longer leads may never answer.
            Ok(()) = leadership.changed() => {
                Err(Error::new(ErrorKind::Unavailable, "the leader changed meanwhile; ask again"))
            }
            touched = self.inner.touch_at(leader, sessions) => touched,
        }
    }

    /// This member's own view.
    pub fn own_status(&self) -> MemberStatus {
        self.inner.own_status()
    }

    /// Every member's digest at a mark, in id order; why there is none for those that don't answer.
    pub async fn digests_at(
        &self,
        mark: u64,
        recompute: bool,
        patience: Duration,
    ) -> Vec<(MemberId, Result<MemberDigest, String>)> {
        let asked = self.members().into_iter().map(|member| async move {
            let answer = if member.id == self.inner.member {
                self.inner.digest_at(mark, recompute).await
            } else {
                let request = PeerRequest::Digest { mark, recompute };
                match self.inner.ask_member(member.id.0, &request, patience).await {
                    Ok(PeerResponse::Digest(digest, again)) => Ok((digest, again)),
                    Ok(other) => Err(format!("unexpected answer {other:?}")),
                    Err(error) => Err(error.to_string()),
                }
            };
            (member.id, answer.map(|(digest, recomputed)| MemberDigest { digest, recomputed }))
        });
        futures_util::future::join_all(asked).await
    }

    /// What this member, if it leads, knows of its lag behind linked clusters.
    pub fn link_lags(&self) -> &LinkLags {
        &self.inner.link_lags
    }

    /// How far the leader is behind each linked cluster, in milliseconds. Nothing if it does not say.
    pub async fn ask_link_lags(&self) -> BTreeMap<String, u64> {
        let Some(MemberId(leader)) = self.inner.leadership.borrow().leader else { return BTreeMap::new() };
        if leader == self.inner.member.0 {
            return self.inner.link_lags.now();
        }
        match self.inner.ask_member(leader, &PeerRequest::LinkLags, STATUS_PATIENCE).await {
            Ok(PeerResponse::LinkLags(lags)) => lags,
            _ => BTreeMap::new(),
        }
    }

    /// How far each follower's log matches, as far as this member, if it leads, knows.
    pub fn matched_indexes(&self) -> BTreeMap<MemberId, u64> {
        let matched = self.inner.matched().into_iter();
        matched.filter_map(|(id, index)| Some((MemberId(id), index?))).collect()
    }

    /// The members that have answered this one lately, if it leads, and have almost all of its log.
    pub fn following(&self) -> BTreeSet<MemberId> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let answered = metrics
            .heartbeat
            .iter()
            .flatten()
            .filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < FOLLOWS));
        let matched = |id: &u64| metrics.replication.as_ref()?.get(id)?.as_ref().map(|log_id| log_id.index());
        let near = answered
            .filter(|(id, _)| matched(id).is_some_and(|index| index + membership::PROMOTE_LAG_MAX >= last));
        near.map(|(id, _)| MemberId(*id)).filter(|id| *id != self.inner.member).collect()
    }

    /// The voter, other than the leader, that is furthest ahead.
    pub async fn furthest_follower(&self) -> Result<MemberId, Error> {
        let leader = self.inner.leadership.borrow().leader;
        let mut best: Option<(u64, MemberId)> = None;
        for member in self.members().into_iter().filter(|member| member.is_voter && Some(member.id) != leader)
        {
            let last = if member.id == self.inner.member {
                Some(self.inner.own_status().last_log_index)
            } else {
                match self.inner.ask_member(member.id.0, &PeerRequest::Status, STATUS_PATIENCE).await {
                    Ok(PeerResponse::Status(status)) => Some(status.last_log_index),
                    Ok(_) | Err(_) => None,
                }
            };
            if let Some(last) = last
                && best.is_none_or(|(ahead, _)| last > ahead)
            {
                best = Some((last, member.id));
            }
        }
        best.map(|(_, member)| member)
            .ok_or_else(|| Error::new(ErrorKind::Unavailable, "no other voter answers"))
    }

    /// The last committed index that this member knows of.
    pub fn committed_index(&self) -> u64 {
        let metrics = self.inner.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        metrics.local_committed.as_ref().map_or(0, |log_id| log_id.index())
    }

    /// A consistent copy of everything applied here by now, as a snapshot file.
    ///
    /// # Errors
    /// `Unavailable` if no checkpoint became durable in time.
    pub async fn snapshot(&self) -> Result<snapshots::Export, Error> {
        let unavailable = |reason: String| Error::new(ErrorKind::Unavailable, reason);
        self.wait_for_id().await;
        let applied = self.inner.local.progress_now().index;
        let deadline = Instant::now() + SNAPSHOT_PATIENCE;
        while self.inner.snapshots.durable_index() < applied {
            if Instant::now() >= deadline {
                return Err(unavailable(format!("no checkpoint within {} s", SNAPSHOT_PATIENCE.as_secs())));
            }
            self.inner.raft.trigger().snapshot().await.map_err(|fatal| unavailable(fatal.to_string()))?;
            tokio::time::sleep(SNAPSHOT_LOOK).await;
        }
        self.inner.snapshots.export().await.map_err(unavailable)
    }

    /// What the log's entries from `first` on carry, up to `last` or as much as one message takes; and up to where that is.
    ///
    /// # Errors
    /// `WatchGap` if the log begins later.
    pub fn log_entries(&self, first: u64, last: u64) -> Result<(Vec<(u64, Bytes)>, u64), Error> {
        let entries = self.inner.snapshots.entries(first, last)?;
        let through = entries.last().map_or(last, |entry| entry.log_id.index);
        let commands = entries.into_iter().filter_map(|entry| match entry.payload {
            EntryPayload::Normal(payload) => Some((entry.log_id.index, payload.0)),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        Ok((commands.collect(), through))
    }

    /// Gives a new cluster a moment to write its id into the state: whoever is restored from the snapshot must know
    /// where it came from.
    async fn wait_for_id(&self) {
        let mut progress = self.inner.local.progress();
        let is_there = || self.inner.local.with_state(|state| state.cluster().id != 0);
        if self.has_own_id() && !is_there() {
            let _ = tokio::time::timeout(ID_PATIENCE, progress.wait_for(|_| is_there())).await;
        }
    }

    /// Tells members whose digest at a mark is not the majority's to stop.
    pub async fn stop_different(&self, mark: u64, majority: u128, members: &[MemberId]) {
        for member in members {
            if *member == self.inner.member {
                self.inner.stop_if_different(mark, majority);
                continue;
            }
            let request = PeerRequest::Differs { mark, majority };
            if let Err(error) = self.inner.ask_member(member.0, &request, STATUS_PATIENCE).await {
                tracing::error!(%member, %error, "a member's state differs from the majority's, and it cannot be told");
            }
        }
    }

    /// Why nothing can be written now, if the leader has said so.
    pub fn refusal(&self) -> Option<String> {
        self.inner.refusal.borrow().clone()
    }

    /// What is wrong with this member, for its operator.
    pub fn problems(&self) -> Vec<String> {
        let room = match *self.inner.room_left.borrow() {
            Room::Enough => None,
            Room::LittleMemory => Some("next to no memory is left; delete data, or give it more"),
            Room::LittleDisk => Some("free disk space is below the reserve (disk_reserve_mb); make room"),
            Room::NoDisk => {
                Some("free disk space is below a quarter of the reserve (disk_reserve_mb); make room")
            }
        };
        let disk = self.disk_stalled_for().map(|duration| {
            format!("this member's disk has not completed a write for {} s", duration.as_secs())
        });
        let suspended = self.inner.suspension.reason().filter(|_| disk.is_none());
        let suspended =
            suspended.map(|reason| format!("this member will not lead until it recovers: {reason}"));
        room.map(str::to_owned).into_iter().chain(self.refusal()).chain(disk).chain(suspended).collect()
    }

    /// How much disk there is from now on: what this member refuses to propose while it leads.
    pub fn set_room(&self, room: Room) {
        self.inner.room_left.send_if_modified(|known| std::mem::replace(known, room) != room);
    }

    /// Resolves when this member must stop by itself (a failed disk, a damaged state), with the reason.
    pub async fn failed(&self) -> String {
        let mut fatal = self.inner.fatal.subscribe();
        tokio::select! {
            reason = self.raft_failed() => reason,
            reason = async {
                let reason = fatal.wait_for(Option::is_some).await.map(|reason| reason.clone());
                match reason {
                    Ok(reason) => reason.unwrap_or_default(),
                    Err(_) => std::future::pending().await,
                }
            } => reason,
        }
    }

    async fn raft_failed(&self) -> String {
        // Only the full metrics have the reason, but they change with every entry. openraft writes it there before it
        // closes both (`RaftCore::main`).
        let mut rare = self.inner.raft.server_metrics();
        while rare.changed().await.is_ok() {}
        let metrics = self.inner.raft.metrics();
        let fatal = metrics.borrow_watched().running_state.as_ref().err().map(ToString::to_string);
        fatal.unwrap_or_else(|| "raft has stopped".into())
    }

    /// Hands the leadership to another voter, if this member has it and somebody can take it.
    pub async fn hand_over(&self) {
        if self.inner.leadership.borrow().leader != Some(self.inner.member) {
            return;
        }
        let best = self.furthest_follower().await.ok().map(|member| member.0);
        if let Some(to) = best {
            let change = membership::MembershipChange::Transfer { to };
            if let Err(error) = self.inner.change_membership_here(change, Healthy::Stays).await {
                tracing::warn!(%error, to, "leadership could not be handed over; an election follows");
            }
        }
    }

    /// Stops Raft.
    pub async fn shut_down(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
    }
}

impl Inner {
    /// How far each other member's log matches, where that is known; empty where this member does not
    /// lead.
    fn matched(&self) -> BTreeMap<u64, Option<u64>> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let peers = metrics.replication.iter().flatten();
        peers.map(|(id, matched)| (*id, matched.as_ref().map(|log_id| log_id.index()))).collect()
    }

    /// Returns a counter that grows while entries or a snapshot arrive at a follower, also within one message.
    fn bytes_acknowledged(&self, member: u64) -> u64 {
        let kinds = [StreamKind::Append, StreamKind::Snapshot];
        kinds.into_iter().map(|kind| self.stream_progress(member, kind).acknowledged).sum()
    }

    fn stream_progress(&self, member: u64, kind: StreamKind) -> StreamProgress {
        let address = self.peer_address(member);
        address.map(|address| self.transport.progress(&address, kind)).unwrap_or_default()
    }

    fn peer_address(&self, member: u64) -> Option<String> {
        let stored = self.membership();
        Some(self.acquaintances.address_of(member, &stored.membership().get_node(&member)?.peer))
    }

    fn voters(&self) -> Vec<u64> {
        self.membership().membership().voter_ids().collect()
    }

    async fn read_barrier(&self) -> Result<(), Error> {
        let index = self.barrier.index().await?;
        if is_broken(Break::ReadsDoNotWait) {
            return Ok(());
        }
        self.local.wait_applied(index).await
    }

    async fn touch_at(
        &self,
        leader: Option<MemberId>,
        sessions: Vec<(SessionId, AttachEpoch)>,
    ) -> Result<Touched, Error> {
        match leader {
            None => Err(Error::new(ErrorKind::Unavailable, "no leader")),
            Some(leader) if leader == self.member => {
                let touched = tokio::time::timeout(TOUCH_PATIENCE, self.touch_here(&sessions)).await;
                touched.map_err(|_| Error::new(ErrorKind::Unavailable, "no quorum answered; ask again"))?
            }
            Some(MemberId(leader)) => self
                .ask_member(leader, &PeerRequest::Touch(sessions), TOUCH_PATIENCE)
                .await
                .map_err(|error| Error::new(ErrorKind::Unavailable, error.to_string()))
                .and_then(|answer| match answer {
                    PeerResponse::Touched(touched) => Ok(touched),
                    other => Err(Error::new(ErrorKind::Unavailable, format!("unexpected answer {other:?}"))),
                }),
        }
    }

    /// Tells what judges the sessions here that these are alive, and shows that this member still leads.
    async fn touch_here(&self, sessions: &[(SessionId, AttachEpoch)]) -> Result<Touched, Error> {
        let unavailable = |why| Error::new(ErrorKind::Unavailable, why);
        let leading = *self.leadership.borrow();
        if leading.leader != Some(self.member) {
            return Err(unavailable("this member does not lead"));
        }
        let ending = self.touches.touch(sessions);
        if is_broken(Break::HeartbeatWithoutQuorum) {
            return Ok(Touched::default());
        }
        // The touch counts only if we still lead *after* it: one more quorum round.
        let index = self.barrier.index().await?;
        // A round that another leader has confirmed says nothing of a touch that it never heard.
        if *self.leadership.borrow() != leading {
            return Err(unavailable("the leader changed meanwhile; ask again"));
        }
        Ok(Touched { index, ending })
    }

    fn envelope(&self, to: u64) -> Envelope {
        Envelope { cluster: self.cluster, from: self.member.0, to }
    }

    /// Asks another member by id.
    async fn ask_member(
        &self,
        member: u64,
        request: &PeerRequest,
        patience: Duration,
    ) -> Result<PeerResponse, PeerError> {
        let Some(address) = self.peer_address(member) else {
            return Err(PeerError::Unreachable(format!("member {member} has no known address")));
        };
        let request = encode(&self.envelope(member), request);
        let answer = self.transport.call(&address, request, patience).await?;
        Ok(decode(&answer)?.1)
    }

    fn own_status(&self) -> MemberStatus {
        let (term, last_log_index) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_term, metrics.last_log_index.unwrap_or(0))
        };
        let leadership = *self.leadership.borrow();
        let sizes = self.local.sizes();
        let (applied_index, zxid, digest) =
            self.local.with_applied_state(|index, state| (index, state.zxid(), state.digest()));
        MemberStatus {
            member: self.member.0,
            version: env!("CARGO_PKG_VERSION").into(),
            term,
            leader: leadership.leader.map(|leader| leader.0),
            applied_index,
            last_log_index,
            zxid: zxid.0,
            digest: digest.0,
            znodes: sizes.state.znodes,
            sessions: sizes.attached as u64,
            checkpoint_index: self.snapshots.durable_index(),
            purged_index: self.snapshots.purged_index(),
            log_bytes: self.snapshots.log_bytes(),
        }
    }
}

impl Inner {
    /// This member's digest at a mark; recomputed, it is what all records give *now*, corrected by
    /// what has changed since the mark.
    async fn digest_at(&self, mark: u64, recompute: bool) -> Result<(u128, Option<u128>), String> {
        let mut progress = self.local.progress();
        let applied = progress.wait_for(|_| self.local.digest_at_mark(mark).is_some());
        let digest = match tokio::time::timeout(DIGEST_PATIENCE, applied).await {
            Ok(Ok(_)) => self.local.digest_at_mark(mark),
            Ok(Err(_)) | Err(_) => None,
        };
        let Some(digest) = digest else {
            return Err("has not applied the mark (it lags, or installed a snapshot since); ask again".into());
        };
        let again = recompute.then(|| {
            self.local.with_state(|state| {
                let drift = state.recompute_digest().0.wrapping_sub(state.digest().0);
                digest.wrapping_add(drift)
            })
        });
        Ok((digest, again))
    }

    fn stop_if_different(&self, mark: u64, majority: u128) {
        if let Some(own) = self.local.digest_at_mark(mark)
            && own != majority
        {
            self.fatal.send_replace(Some(format!(
                "this member's state differs from the majority's (digest {own:032x}, theirs {majority:032x}): its memory or disk \
                 is damaged. Its data cannot be trusted; replace it under a new id: quorate cluster replace"
            )));
        }
    }

    /// What this member tells one that founds or joins.
    fn hello(&self) -> Hello {
        let stored = self.membership();
        let voters: BTreeSet<u64> = stored.membership().voter_ids().collect();
        let members = stored.membership().nodes().map(|(id, _)| (*id, voters.contains(id))).collect();
        Hello::Member { births: self.births.clone(), members }
    }
}

/// Which rules a member can follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRules {
    /// The member.
    pub member: MemberId,
    /// The release that it runs; empty if it does not answer.
    pub release: String,
    /// The newest rules that it knows; `None` if it does not answer.
    pub newest: Option<Rules>,
}

impl MemberRules {
    fn new(member: MemberId, answer: Option<Answer>) -> MemberRules {
        let (release, newest) = match answer {
            Some(Answer::Greeting(greeting)) => (greeting.release, Some(Rules(greeting.rules_newest))),
            Some(Answer::Old) => ("0.1.0".into(), Some(Rules::FIRST)),
            None => (String::new(), None),
        };
        MemberRules { member, release, newest }
    }
}

/// One member's digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberDigest {
    /// As maintained, at the mark.
    pub digest: u128,
    /// Equal to `digest` exactly if the records give what is maintained.
    pub recomputed: Option<u128>,
}

/// Turns Raft's metrics into our own words.
async fn follow_leadership(raft: QuorateRaft, sender: watch::Sender<Leadership>) {
    let mut metrics = raft.server_metrics();
    loop {
        let now = {
            let metrics = metrics.borrow_watched();
            let term = metrics.vote.leader_id().term;
            Leadership { leader: metrics.current_leader.map(MemberId), term }
        };
        sender.send_if_modified(|known| {
            let is_new = *known != now;
            if let Some(leader) = now.leader
                && is_new
            {
                tracing::info!(%leader, term = now.term, "there is a leader");
            }
            *known = now;
            is_new
        });
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
