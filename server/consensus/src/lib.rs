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

/// A member that has not responded to the leader for this long does not count as following it.
const FOLLOWS: Duration = Duration::from_secs(2);
/// The log filter for openraft: only fatal errors. Otherwise it would log an unreachable member several times
/// per second, and an error on every clean shutdown. [`quorate_runtime::log_throttle`] reports persistent
/// conditions instead.
pub const LOG_FILTER: &str = "openraft=error,openraft::raft=off,openraft::core::heartbeat=off";

/// openraft's `Raft` with Quorate's types.
pub type QuorateRaft = openraft::Raft<TypeConfig, StateMachine>;

/// How long the leader may take to confirm session heartbeats.
const TOUCH_PATIENCE: Duration = Duration::from_secs(2);
/// The timeout of a status request to a peer.
const STATUS_PATIENCE: Duration = Duration::from_secs(1);
/// How long a digest request waits for its mark to be applied.
const DIGEST_PATIENCE: Duration = Duration::from_secs(60);

/// How long a checkpoint for a snapshot may take.
const SNAPSHOT_PATIENCE: Duration = Duration::from_secs(60);
/// How long a snapshot of a new cluster waits for the cluster id to be stored in the state.
const ID_PATIENCE: Duration = Duration::from_secs(5);
/// The interval at which a snapshot request polls for a durable checkpoint.
const SNAPSHOT_LOOK: Duration = Duration::from_millis(100);

/// The current leader and term, as known to this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// The current term.
    pub term: u64,
}

/// Receives session heartbeats on the leader. Implementations must not block.
pub trait SessionTouches: Send + Sync + fmt::Debug + 'static {
    /// Records a heartbeat for each session. Returns the sessions that are already being expired: their
    /// heartbeats must not be acknowledged, because the expiry may still commit.
    fn touch(&self, sessions: &[(SessionId, AttachEpoch)]) -> Vec<(SessionId, AttachEpoch)>;

    /// Returns the time since the session's last heartbeat.
    fn silence(&self, session: SessionId) -> Option<Duration>;
}

/// A handle to this member's Raft node and its background tasks. Cheap to clone.
#[derive(Clone)]
pub struct Replica {
    inner: Arc<Inner>,
}

/// The state that this crate's modules share.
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
    /// The latest boot of each member that was found in the unapplied log at startup.
    starts_in_log: BTreeMap<u64, Start>,
    starts_file: StartsFile,
    /// The cluster id derived from the name alone, which bootstrapping and joining members use.
    name_id: u128,
    /// Set to the reason when this member must stop.
    fatal: watch::Sender<Option<String>>,
    /// Whether this machine is low on disk space or memory.
    room_left: watch::Sender<Room>,
    /// Why the leader currently rejects all writes, if it does.
    refusal: watch::Sender<Option<String>>,
    clock: Arc<ClusterClock>,
    link_lags: LinkLags,
    health_reporter: std::sync::OnceLock<std::sync::Weak<dyn health_report::HealthReporter>>,
    beat: Beat,
    timeouts: Timeouts,
    serving: ServingState,
    suspension: Arc<Suspension>,
    /// Valid while an incomplete append keeps arriving. On a slow link such an append delays heartbeats, but
    /// equally shows that the leader is alive. So this member neither campaigns nor grants pre-votes
    /// meanwhile.
    append_arriving: lease::Lease,
    /// How long the current log write has been stalled.
    disk_stall: watch::Sender<Duration>,
}

/// The components from which a [`Replica`] is built.
pub struct Wiring {
    /// This member's id.
    pub member: MemberId,
    /// The cluster's id.
    pub cluster: u128,
    /// The running Raft node.
    pub raft: QuorateRaft,
    /// Carries messages to peers.
    pub transport: Arc<dyn PeerTransport>,
    /// Receives session heartbeats.
    pub touches: Arc<dyn SessionTouches>,
    /// The local state to which committed entries are applied.
    pub local: Arc<LocalState>,
    /// The durable checkpoint.
    pub snapshots: Arc<Snapshots>,
    /// The incarnation ids of the initial members.
    pub births: BTreeMap<u64, Birth>,
    /// The cluster id derived from the name alone.
    pub name_id: u128,
    /// The peer table.
    pub acquaintances: Arc<Acquaintances>,
    /// The latest boot of each member that is recorded in the unapplied log.
    pub starts_in_log: BTreeMap<u64, Start>,
    /// The file with this member's boot counter.
    pub starts_file: StartsFile,
    /// A reader of Raft's log.
    pub log: LogReader,
    /// Shared with Raft's network.
    pub suspension: Arc<Suspension>,
    /// The length of the leader lease.
    pub lease: Duration,
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// Clock and randomness.
    pub environment: Environment,
    /// The member's metrics.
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
    /// Builds the replica and spawns its background tasks. Dropping the guards stops them.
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
            TaskGuard::spawn("fast failover", fast_failover::run(inner.clone())),
            TaskGuard::spawn("raft ticker", raft_ticker::run(inner.clone())),
            TaskGuard::spawn("serving state", serving::run(inner.clone())),
            TaskGuard::spawn("watchdog", watchdog::run(inner.clone())),
            TaskGuard::spawn("disk monitor", watchdog::monitor_disk(inner.clone(), wiring.log)),
            TaskGuard::spawn("checkpoints", snapshots::run_checkpoints(inner.clone())),
            TaskGuard::spawn("handshakes", peer_table::run(inner.clone())),
            TaskGuard::spawn("boot counter", peer_table::count_start(inner.clone())),
        ];
        (Replica { inner }, tasks)
    }

    /// Returns the ticker that this member's periodic tasks share.
    pub fn beat(&self) -> Beat {
        self.inner.beat
    }

    /// Attempts one handshake with every peer. Call this before serving clients.
    ///
    /// # Errors
    /// This member must not take part in the cluster.
    pub async fn greet_everybody(&self) -> Result<(), FoundingError> {
        self.inner.greet_everybody().await
    }

    /// Returns the newest cluster version that each member supports, in id order.
    pub async fn rules_of_members(&self) -> Vec<MemberRules> {
        let greetings = self.inner.greetings().await.into_iter();
        greetings.map(|(member, answer)| MemberRules::new(MemberId(member), answer)).collect()
    }

    /// Returns whether the cluster has a unique id, rather than one derived from its name alone.
    pub fn has_own_id(&self) -> bool {
        self.inner.cluster != self.inner.name_id
    }

    /// Returns the handler for requests on the peer port.
    pub fn peer_service(&self) -> PeerService {
        PeerService { inner: self.inner.clone() }
    }

    /// Returns this member's estimate of the current cluster time.
    pub fn time(&self) -> Timestamp {
        self.inner.clock.time(&self.inner.voters())
    }

    /// Returns how far each known member's wall clock is ahead of cluster time, in milliseconds.
    pub fn clocks_ahead(&self) -> BTreeMap<u64, i64> {
        self.inner.clock.ahead(self.inner.member.0, &self.inner.voters())
    }

    /// Returns whether `member` responds at a peer address. It need not have been added to the cluster yet.
    pub async fn is_at(&self, member: u64, address: &str) -> bool {
        let envelope = self.inner.envelope(member);
        let greeting = handshake::of(self.inner.member.0);
        let answer = handshake::ask(self.inner.transport.as_ref(), address, &envelope, &greeting).await;
        answer.is_ok_and(|answer| match answer {
            handshake::Answer::Greeting(theirs) => theirs.member == member,
            handshake::Answer::Old => true,
        })
    }

    /// Returns each member's ZooKeeper client address, where known.
    pub fn zookeeper_doors(&self) -> BTreeMap<u64, String> {
        self.inner.acquaintances.zookeeper_doors()
    }

    /// Returns the cluster id.
    pub fn cluster(&self) -> u128 {
        self.inner.cluster
    }

    /// Subscribes to leader changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Subscribes to a counter that increases whenever proposed commands may have been lost.
    pub fn lost(&self) -> watch::Receiver<u64> {
        self.inner.lost.subscribe()
    }

    /// Queues a group of commands in order, waiting while the queue is full.
    pub async fn propose(&self, group: Group) -> Result<(), Error> {
        self.inner.queue.push(group).await
    }

    /// Queues one command, or fails with `Overloaded` if the queue is full.
    pub fn try_propose(&self, command: Bytes) -> Result<(), Error> {
        self.inner.queue.try_push(vec![command])
    }

    /// Queues a leader-only command, fenced by `term`: it is dropped unless this member still leads in that
    /// term when it is dequeued. Fails with `Overloaded` if the queue is full.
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

    /// Returns the number of command groups waiting to be proposed.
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

    /// Sends session heartbeats to the leader, and returns once the leader has then confirmed its leadership
    /// with a quorum. A session is alive if it is not listed as ending, and is still attached after this
    /// member has applied the returned index.
    ///
    /// # Errors
    /// `Unavailable` if there is no leader or quorum, or the leader changed. The caller may retry.
    pub async fn touch(&self, sessions: Vec<(SessionId, AttachEpoch)>) -> Result<Touched, Error> {
        let mut leadership = self.inner.leadership.clone();
        let leader = leadership.borrow_and_update().leader;
        tokio::select! {
            biased;
            // A deposed leader may never respond.
            Ok(()) = leadership.changed() => {
                Err(Error::new(ErrorKind::Unavailable, "the leader changed during the request; retry"))
            }
            touched = self.inner.touch_at(leader, sessions) => touched,
        }
    }

    /// Returns this member's status.
    pub fn own_status(&self) -> MemberStatus {
        self.inner.own_status()
    }

    /// Returns every member's digest at a mark, or the error from that member, in id order.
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
                    Ok(other) => Err(format!("unexpected response {other:?}")),
                    Err(error) => Err(error.to_string()),
                }
            };
            (member.id, answer.map(|(digest, recomputed)| MemberDigest { digest, recomputed }))
        });
        futures_util::future::join_all(asked).await
    }

    /// Returns the replication lag behind linked clusters. Only the leader maintains it.
    pub fn link_lags(&self) -> &LinkLags {
        &self.inner.link_lags
    }

    /// Fetches the leader's lag behind each linked cluster, in milliseconds. Returns an empty map on failure.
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

    /// Returns each follower's matched log index. Empty unless this member is the leader.
    pub fn matched_indexes(&self) -> BTreeMap<MemberId, u64> {
        let matched = self.inner.matched().into_iter();
        matched.filter_map(|(id, index)| Some((MemberId(id), index?))).collect()
    }

    /// Returns the followers that have responded recently and are nearly caught up. Empty unless this member
    /// is the leader.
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

    /// Returns the voter with the highest last log index, excluding the leader.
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
            .ok_or_else(|| Error::new(ErrorKind::Unavailable, "no other voter responds"))
    }

    /// Returns the highest committed index that this member knows of.
    pub fn committed_index(&self) -> u64 {
        let metrics = self.inner.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        metrics.local_committed.as_ref().map_or(0, |log_id| log_id.index())
    }

    /// Exports a snapshot file that includes everything applied on this member so far.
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
                return Err(unavailable(format!(
                    "no checkpoint completed within {} s",
                    SNAPSHOT_PATIENCE.as_secs()
                )));
            }
            self.inner.raft.trigger().snapshot().await.map_err(|fatal| unavailable(fatal.to_string()))?;
            tokio::time::sleep(SNAPSHOT_LOOK).await;
        }
        self.inner.snapshots.export().await.map_err(unavailable)
    }

    /// Returns the payloads of log entries `first..=last`, limited to the size of one message, and the last
    /// index covered.
    ///
    /// # Errors
    /// `WatchGap` if entry `first` has been purged.
    pub fn log_entries(&self, first: u64, last: u64) -> Result<(Vec<(u64, Bytes)>, u64), Error> {
        let entries = self.inner.snapshots.entries(first, last)?;
        let through = entries.last().map_or(last, |entry| entry.log_id.index);
        let commands = entries.into_iter().filter_map(|entry| match entry.payload {
            EntryPayload::Normal(payload) => Some((entry.log_id.index, payload.0)),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        Ok((commands.collect(), through))
    }

    /// Waits briefly for a new cluster to store its id in the state, so that a cluster restored from the
    /// snapshot knows its origin.
    async fn wait_for_id(&self) {
        let mut progress = self.inner.local.progress();
        let is_there = || self.inner.local.with_state(|state| state.cluster().id != 0);
        if self.has_own_id() && !is_there() {
            let _ = tokio::time::timeout(ID_PATIENCE, progress.wait_for(|_| is_there())).await;
        }
    }

    /// Orders `members` to stop if their digest at `mark` differs from the majority's.
    pub async fn stop_different(&self, mark: u64, majority: u128, members: &[MemberId]) {
        for member in members {
            if *member == self.inner.member {
                self.inner.stop_if_different(mark, majority);
                continue;
            }
            let request = PeerRequest::Differs { mark, majority };
            if let Err(error) = self.inner.ask_member(member.0, &request, STATUS_PATIENCE).await {
                tracing::error!(%member, %error, "a member's state differs from the majority's, but the request to stop it failed");
            }
        }
    }

    /// Returns why the leader currently rejects all writes, if it does.
    pub fn refusal(&self) -> Option<String> {
        self.inner.refusal.borrow().clone()
    }

    /// Returns descriptions of this member's current problems, for the operator.
    pub fn problems(&self) -> Vec<String> {
        let room = match *self.inner.room_left.borrow() {
            Room::Enough => None,
            Room::LittleMemory => Some("memory is almost exhausted; delete data or add memory"),
            Room::LittleDisk => {
                Some("free disk space is below the reserve (disk_reserve_mb); free up disk space")
            }
            Room::NoDisk => Some(
                "free disk space is below a quarter of the reserve (disk_reserve_mb); free up disk space",
            ),
        };
        let disk = self.disk_stalled_for().map(|duration| {
            format!("this member's disk has not completed a write for {} s", duration.as_secs())
        });
        let suspended = self.inner.suspension.reason().filter(|_| disk.is_none());
        let suspended =
            suspended.map(|reason| format!("this member will not lead until it recovers: {reason}"));
        room.map(str::to_owned).into_iter().chain(self.refusal()).chain(disk).chain(suspended).collect()
    }

    /// Sets the remaining disk and memory capacity, which determines the writes that this member rejects as
    /// leader.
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
        // Only the full metrics contain the error, but they change with every entry, so wait on the server
        // metrics. openraft stores the error before it closes both channels (`RaftCore::main`).
        let mut rare = self.inner.raft.server_metrics();
        while rare.changed().await.is_ok() {}
        let metrics = self.inner.raft.metrics();
        let fatal = metrics.borrow_watched().running_state.as_ref().err().map(ToString::to_string);
        fatal.unwrap_or_else(|| "raft has stopped".into())
    }

    /// If this member is the leader, transfers leadership to the most up-to-date reachable voter.
    pub async fn hand_over(&self) {
        if self.inner.leadership.borrow().leader != Some(self.inner.member) {
            return;
        }
        let best = self.furthest_follower().await.ok().map(|member| member.0);
        if let Some(to) = best {
            let change = membership::MembershipChange::Transfer { to };
            if let Err(error) = self.inner.change_membership_here(change, Healthy::Stays).await {
                tracing::warn!(%error, to, "leadership transfer failed; the remaining members will hold an election");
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
    /// Returns each member's matched log index, where known. Empty unless this member is the leader.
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
                touched
                    .map_err(|_| Error::new(ErrorKind::Unavailable, "no quorum responded in time; retry"))?
            }
            Some(MemberId(leader)) => self
                .ask_member(leader, &PeerRequest::Touch(sessions), TOUCH_PATIENCE)
                .await
                .map_err(|error| Error::new(ErrorKind::Unavailable, error.to_string()))
                .and_then(|answer| match answer {
                    PeerResponse::Touched(touched) => Ok(touched),
                    other => {
                        Err(Error::new(ErrorKind::Unavailable, format!("unexpected response {other:?}")))
                    }
                }),
        }
    }

    /// Records session heartbeats on the leader, then confirms its leadership with a quorum.
    async fn touch_here(&self, sessions: &[(SessionId, AttachEpoch)]) -> Result<Touched, Error> {
        let unavailable = |why| Error::new(ErrorKind::Unavailable, why);
        let leading = *self.leadership.borrow();
        if leading.leader != Some(self.member) {
            return Err(unavailable("this member is not the leader"));
        }
        let ending = self.touches.touch(sessions);
        if is_broken(Break::HeartbeatWithoutQuorum) {
            return Ok(Touched::default());
        }
        // The heartbeats count only if this member is still the leader *after* recording them.
        let index = self.barrier.index().await?;
        // If another leader confirmed the round, that leader has not seen these heartbeats.
        if *self.leadership.borrow() != leading {
            return Err(unavailable("the leader changed during the request; retry"));
        }
        Ok(Touched { index, ending })
    }

    fn envelope(&self, to: u64) -> Envelope {
        Envelope { cluster: self.cluster, from: self.member.0, to }
    }

    /// Sends a request to a member by id and returns the response.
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
    /// Returns this member's digest at a mark. With `recompute`, also returns a digest computed from all
    /// current records and adjusted for the changes since the mark.
    async fn digest_at(&self, mark: u64, recompute: bool) -> Result<(u128, Option<u128>), String> {
        let mut progress = self.local.progress();
        let applied = progress.wait_for(|_| self.local.digest_at_mark(mark).is_some());
        let digest = match tokio::time::timeout(DIGEST_PATIENCE, applied).await {
            Ok(Ok(_)) => self.local.digest_at_mark(mark),
            Ok(Err(_)) | Err(_) => None,
        };
        let Some(digest) = digest else {
            return Err(
                "has not applied the digest mark (it lags, or has since installed a snapshot); retry".into(),
            );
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

    /// Builds the response to a bootstrapping or joining member's `Hello`.
    fn hello(&self) -> Hello {
        let stored = self.membership();
        let voters: BTreeSet<u64> = stored.membership().voter_ids().collect();
        let members = stored.membership().nodes().map(|(id, _)| (*id, voters.contains(id))).collect();
        Hello::Member { births: self.births.clone(), members }
    }
}

/// A member's release and the newest cluster version that it supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRules {
    /// The member's id.
    pub member: MemberId,
    /// The member's release; empty if it is unreachable.
    pub release: String,
    /// The newest cluster version that the member supports; `None` if it is unreachable.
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
    /// The incrementally maintained digest at the mark.
    pub digest: u128,
    /// The digest recomputed from all records. It differs from `digest` if the state is corrupt.
    pub recomputed: Option<u128>,
}

/// Publishes leader changes from openraft's metrics as [`Leadership`] values.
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
