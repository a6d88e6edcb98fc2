//! [`Replica`], the handle through which the layers above use consensus. It only delegates to the parts.

mod peer_service;
mod status;
mod wiring;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::cluster::version::MINIMUM_VERSION;
use quorate_core::error::Error;
use quorate_core::id::{AttachEpoch, MemberId, SessionId, Timestamp};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::opaque::Opaque;
use quorate_runtime::threads::Executor;
use quorate_runtime::ticker::Ticker;
use quorate_state::local_state::LocalState;
use quorate_state::proposal::Proposal;
use quorate_transport::peer::{PeerError, PeerHandler, StreamKind};
use tokio::sync::watch;
use tokio::time::timeout;

use self::peer_service::PeerService;
pub use self::status::{LeaderProgress, MemberProgress};
pub use self::wiring::Wiring;
use crate::MemberVersion;
use crate::bootstrap::BootstrapError;
use crate::leadership::elector::Elector;
use crate::leadership::machine::{Event, Machine};
use crate::leadership::timing::TimingModel;
use crate::leadership::{Leadership, Reason};
use crate::membership::{Member, Membership};
use crate::peers::Peers;
use crate::peers::handshaker::Handshaker;
use crate::peers::messages::{PeerRequest, PeerResponse, TouchResponse};
use crate::peers::routes::{Route, Routes, Topic};
use crate::proposals::cluster_clock::ClusterClock;
use crate::proposals::{Capacity, Group, Proposals};
use crate::raft::Node;
use crate::raft::service::RaftService;
use crate::reads::Reads;
use crate::reads::follower_quorum::FollowerQuorum;
use crate::reads::serving::{Serving, ServingState, StaleReason};
use crate::reads::session_touches::Touches;
use crate::repair::identity::Identity;
use crate::repair::{RepairHistory, RepairWait};
use crate::snapshots::Snapshots;
use crate::snapshots::export::Exporter;

/// A handle to this member's Raft node and its background tasks. Cheap to clone.
#[derive(Clone)]
pub struct Replica {
    parts: Opaque<Parts>,
}

/// The parts. None of them can reach this struct: each holds only what it needs.
struct Parts {
    node: Node,
    raft: Arc<RaftService>,
    peers: Arc<Peers>,
    handshaker: Arc<Handshaker>,
    routes: Routes,
    elector: Arc<Elector>,
    proposals: Arc<Proposals>,
    clock: Arc<ClusterClock>,
    reads: Arc<Reads>,
    touches: Touches,
    follower_quorum: FollowerQuorum,
    serving: ServingState,
    membership: Membership,
    snapshots: Arc<Snapshots>,
    repairs: Arc<RepairHistory>,
    identity: Arc<Identity>,
    repair_wait: watch::Receiver<Option<RepairWait>>,
    elections: watch::Receiver<Option<crate::leadership::Election>>,
    local: Arc<LocalState>,
    workers: Executor,
    ticker: Ticker,
    /// Set to the reason when this member must stop.
    fatal: watch::Sender<Option<String>>,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("member", &self.parts.node.member).finish_non_exhaustive()
    }
}

/// Writes.
impl Replica {
    /// Queues a group of commands in order, waiting while the queue is full.
    pub async fn propose(&self, group: Group) -> Result<(), Error> {
        self.parts.proposals.queue.push(group).await
    }

    /// Queues one command, or fails with `Overloaded` if the queue is full.
    pub fn try_propose(&self, proposal: impl Into<Proposal>) -> Result<(), Error> {
        self.parts.proposals.queue.try_push(vec![proposal.into()])
    }

    /// Queues a command that this member has issued as the leader of `term`, such as a session expiry. The
    /// command is dropped if the member is no longer the leader of that term when it is dequeued. Fails with
    /// `Overloaded` if the queue is full.
    pub fn try_propose_as_leader(&self, term: u64, command: Bytes) -> Result<(), Error> {
        self.parts.proposals.queue.try_push_as_leader(term, command)
    }

    /// Subscribes to a counter that increases whenever proposed commands may have been lost.
    pub fn lost(&self) -> watch::Receiver<u64> {
        self.parts.proposals.lost.subscribe()
    }

    /// Returns whether commands are still queued, being forwarded or being replicated, as far as this member can see.
    pub fn has_commands_in_flight(&self) -> bool {
        let Parts { node, peers, elector, proposals, local, .. } = &*self.parts;
        proposals.queue.depth() > 0
            || node.last_index() > local.progress_now().index
            || elector.read(Machine::is_receiving)
            || node
                .leader()
                .is_some_and(|leader| peers.stream_progress(leader.0, StreamKind::Propose).in_flight > 0)
    }

    /// Returns the number of command groups waiting to be proposed.
    pub fn proposal_queue_depth(&self) -> usize {
        self.parts.proposals.queue.depth()
    }

    /// Returns why the leader currently rejects all writes, if it does.
    pub fn write_rejection(&self) -> Option<String> {
        self.parts.proposals.write_rejection.borrow().clone()
    }

    /// Records whether this machine is low on disk space or memory. That determines which writes this member
    /// rejects while it is the leader.
    pub fn set_capacity(&self, capacity: Capacity) {
        self.parts
            .proposals
            .capacity
            .send_if_modified(|known| std::mem::replace(known, capacity) != capacity);
    }
}

/// Reads, and the serving state.
impl Replica {
    /// Returns once this member has applied everything committed anywhere before the call.
    ///
    /// # Errors
    /// `Overloaded` if too many reads are waiting; `Unavailable` if the member is stopping. Without a quorum,
    /// the call keeps waiting instead of failing.
    pub async fn read_barrier(&self) -> Result<(), Error> {
        self.parts.reads.barrier().await
    }

    /// Sends session heartbeats to the leader. Returns after the leader has recorded them and then confirmed
    /// its leadership with a quorum.
    ///
    /// Before acknowledging a heartbeat to its client, the caller must:
    /// 1. wait until this member has applied the log index in the response;
    /// 2. check that the session is still attached to the same connection;
    /// 3. check that the session is not in the response's `withheld` list, and has no recorded silence.
    ///
    /// # Errors
    /// `Unavailable` if there is no leader or quorum, or the leader changed. The caller may retry.
    pub async fn touch(&self, sessions: Vec<(SessionId, AttachEpoch)>) -> Result<TouchResponse, Error> {
        self.parts.touches.touch(sessions).await
    }

    /// Subscribes to the serving state.
    pub fn serving(&self) -> watch::Receiver<Serving> {
        self.parts.serving.state.subscribe()
    }

    /// Returns the serving state.
    pub fn serving_now(&self) -> Serving {
        *self.parts.serving.state.borrow()
    }

    /// Makes this member stop serving clients for good, because it is shutting down.
    pub fn stop_serving(&self) {
        self.parts.serving.publish(Serving::Stale(StaleReason::Stopping));
    }

    /// Returns an upper bound on the age of this member's data, or `None` if the member has not been up to
    /// date since it started.
    pub fn data_age(&self) -> Option<Duration> {
        self.parts.serving.current_at.borrow().map(|at| at.elapsed())
    }

    /// Returns whether this member is the leader and has recently confirmed that with a quorum. A partitioned
    /// leader may not know that it was replaced.
    pub fn is_leader(&self) -> bool {
        self.parts.node.leads() && self.serving_now() == Serving::Current
    }
}

/// The cluster and its members.
impl Replica {
    /// Subscribes to leader changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.parts.node.leadership.clone()
    }

    /// Returns the part that changes the members and the leader.
    pub fn membership(&self) -> &Membership {
        &self.parts.membership
    }

    /// Returns the effective membership in id order. It includes uncommitted changes, which may still be
    /// reverted.
    pub fn members(&self) -> Vec<Member> {
        self.parts.membership.members()
    }

    /// Returns the committed membership in id order, and its log index.
    pub fn committed_members(&self) -> (Vec<Member>, u64) {
        self.parts.membership.committed_members()
    }

    /// Returns whether the cluster is in joint consensus, with both the old and the new voters in effect.
    pub fn is_in_joint_consensus(&self) -> bool {
        self.parts.node.is_joint()
    }

    /// Returns the newest cluster version that each member supports, in id order.
    pub async fn member_versions(&self) -> Vec<MemberVersion> {
        self.parts.handshaker.member_versions().await
    }

    /// Returns whether `members` include a quorum of the voters.
    pub fn is_quorum(&self, members: &[MemberId]) -> bool {
        self.parts.node.voters().has_quorum(|voter| members.contains(&MemberId(voter)))
    }

    /// Returns whether this member's state has the cluster version that serving clients requires.
    pub fn has_minimum_version(&self) -> bool {
        self.parts.local.cluster().cluster_version >= MINIMUM_VERSION
    }

    /// Waits for [`Replica::has_minimum_version`].
    pub async fn until_minimum_version(&self) {
        let mut progress = self.parts.local.progress();
        while !self.has_minimum_version() {
            progress.changed().await.expect("the replica owns the state that reports its progress");
        }
    }

    /// Returns the client for the other members.
    pub fn peers(&self) -> &Peers {
        &self.parts.peers
    }

    /// Serves the other members' requests on `topic`, on the worker threads. `handler` gets the sender's id.
    pub fn serve<F>(
        &self,
        topic: Topic,
        handler: impl Fn(u64, PeerRequest) -> F + Send + Sync + 'static,
    ) -> Route
    where
        F: Future<Output = Result<PeerResponse, PeerError>> + Send + 'static,
    {
        self.parts.routes.add(topic, handler)
    }

    /// Returns the reader of snapshots and log entries for backups.
    pub fn exporter(&self) -> Exporter<'_> {
        let Parts { snapshots, node, .. } = &*self.parts;
        Exporter { snapshots, node, timing: self.timing() }
    }

    /// Returns the ticker that this member's periodic tasks share.
    pub fn ticker(&self) -> Ticker {
        self.parts.ticker
    }

    /// Returns the measured delays, and the timeouts that follow from them.
    pub fn timing(&self) -> &TimingModel {
        &self.parts.peers.timing
    }

    /// Returns the cluster id.
    pub fn cluster(&self) -> u128 {
        self.parts.peers.cluster
    }

    /// Returns whether the cluster has a unique id, rather than one derived from its name alone.
    pub fn has_own_id(&self) -> bool {
        self.parts.peers.cluster != self.parts.membership.name_id
    }

    /// Returns this member's estimate of the current cluster time, which is the clock that the leader uses to
    /// timestamp log entries.
    pub fn time(&self) -> Timestamp {
        self.parts.clock.time(&self.parts.node.voter_ids())
    }

    /// Returns the time of day, on which the voters' clocks agree.
    pub fn time_of_day(&self) -> Timestamp {
        self.parts.clock.time_of_day(&self.parts.node.voter_ids())
    }

    /// Returns how far each known member's wall clock is ahead of the clock that timestamps log entries (the
    /// cluster time), in milliseconds.
    pub fn clocks_ahead(&self) -> BTreeMap<u64, i64> {
        self.parts.clock.ahead(self.parts.node.member.0, &self.parts.node.voter_ids())
    }
}

/// Startup and shutdown.
impl Replica {
    /// Returns the handler for requests on the peer port.
    pub fn peer_service(&self) -> Arc<dyn PeerHandler> {
        Arc::new(PeerService(self.clone()))
    }

    /// Attempts one handshake with every peer. Call this before serving clients.
    ///
    /// # Errors
    /// A handshake showed that this member must not take part in the cluster, for example because its disk
    /// was rolled back.
    pub async fn handshake_with_all(&self) -> Result<(), BootstrapError> {
        self.parts.handshaker.handshake_with_all().await
    }

    /// Stops this member with a fatal error.
    pub fn fail(&self, reason: String) {
        self.parts.fatal.send_replace(Some(reason));
    }

    /// Waits for a fatal error that must stop this member, such as a failed disk or a corrupt state, and
    /// returns its description.
    pub async fn failed(&self) -> String {
        let mut fatal = self.parts.fatal.subscribe();
        tokio::select! {
            reason = self.parts.node.stopped() => reason,
            Ok(reason) = fatal.wait_for(Option::is_some) => reason.as_deref().unwrap_or_default().to_owned(),
        }
    }

    /// Returns the purpose of starting the member again at once, if that resolves the failure.
    pub fn restart_purpose(&self) -> Option<&'static str> {
        if self.parts.snapshots.unloaded().is_some() {
            return Some("to load a snapshot, because its memory cannot hold two trees");
        }
        self.parts.raft.log.is_damaged().then_some("to repair its damaged log")
    }

    /// Gives up the leadership and any further campaign, because this member is about to stop.
    pub async fn retire(&self) {
        self.parts.elector.report(Event::Retire);
        let term = self.parts.node.leadership.borrow().term;
        self.membership().hand_over(Reason::Shutdown).await;
        // Commands have waited in the queue during the hand-over, and must still reach the successor.
        if self.parts.node.leadership.borrow().term > term {
            let _ = timeout(self.timing().of_quorum().stall(), self.drain_proposals()).await;
        }
    }

    /// Waits until the queued commands, which include other members', have had time to reach the leader.
    async fn drain_proposals(&self) -> Result<(), Error> {
        let mut backoff = Backoff::default();
        while self.proposal_queue_depth() > 0 {
            backoff.wait().await;
        }
        self.read_barrier().await
    }

    /// Stops Raft.
    pub async fn shut_down(&self) {
        if let Err(error) = self.parts.node.raft.shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
    }
}
