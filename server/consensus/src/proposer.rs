//! The proposer: batches commands into log entries on the leader, or forwards them to the leader.
//!
//! A single task drains the proposal queue. On the leader, it batches the waiting commands up to a size and
//! count limit, adds a header with a timestamp and random bytes, and submits the batch to Raft as one entry.
//! The [window](crate::window) module limits how many entries are in flight. On a follower, the task forwards
//! the commands to the leader in order, on one stream.
//!
//! Callers get their results when the entry is applied, not from Raft's response. Commands may be lost when a
//! stream breaks or a leader steps down. The proposer then increments its `lost` counter, which makes the
//! request-handling layer propose its unapplied commands again. Writes without a request id cannot be repeated, so
//! during a planned transfer all commands stay in the queue, and go to the next leader.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_core::operations::batch::BatchBuilder;
use quorate_core::operations::command::EntryHeader;
use quorate_core::operations::reserve::Source;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_storage::types::{CommittedLeaderId, MemberAddress, Payload, TypeConfig, Vote};
use quorate_transport::peer::{PeerError, PeerTransport, StreamKind};
use quorate_transport::rejection::Rejection;
use tokio::sync::{mpsc, watch};
use tokio::time::{Duration, Instant, sleep, sleep_until, timeout};

use crate::admission::admit;
use crate::cluster_clock::ClusterClock;
use crate::lease::Lease;
use crate::messages::{Envelope, encode};
use crate::peer_table::PeerTable;
use crate::proposal_queue::{LeaderCommand, ProposalReceiver};
use crate::throttle::Throttle;
use crate::timing::TimingModel;
use crate::window::Window;
use crate::{Leadership, QuorateRaft};

/// The maximum number of the leader's own commands, such as session expiries, that are dequeued at once. They
/// can be expensive to apply: each may delete a session with all its ephemeral nodes.
const TAKE_LEADER_ONLY: usize = 256;
/// The maximum size of the commands batched into one log entry, in bytes. A larger command gets an entry of
/// its own.
pub(super) const ENTRY_BYTES: usize = 512 << 10;
/// The number of messages buffered for the leader before forwarding blocks.
const FORWARD_DEPTH: usize = 16;
/// How long a follower pauses before it forwards proposals again to a leader that has reported a full disk.
/// If the leader then reports no error for the same length of time, the follower assumes that the disk has
/// space again.
const DISK_FULL_RETRY: Duration = Duration::from_millis(200);

/// Commands that are proposed together, in order.
pub type Group = Vec<Bytes>;

/// The disk space and memory left on a member's machine. On the leader it limits writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capacity {
    /// Free disk space and memory are both above their reserves.
    Sufficient,
    /// Memory is low: writes that grow the tree are rejected.
    LowMemory,
    /// Disk space is below the reserve: writes that grow the tree are rejected.
    LowDisk,
    /// The disk is almost full: nothing is proposed. Queued commands wait, and new calls are rejected.
    DiskFull,
}

/// The task that serves the proposal queue.
pub struct Proposer {
    pub(super) raft: QuorateRaft,
    pub(super) transport: Arc<dyn PeerTransport>,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) envelope: Envelope,
    pub(super) peer_table: Arc<PeerTable>,
    pub(super) environment: Environment,
    pub(super) clock: Arc<ClusterClock>,
    pub(super) timing: Arc<TimingModel>,
    pub(super) lease: Arc<Lease>,
    pub(super) metrics: Metrics,
    pub(super) lost: watch::Sender<u64>,
    pub(super) capacity: watch::Receiver<Capacity>,
    /// Why the leader currently rejects all writes, if it does.
    pub(super) write_rejection: watch::Sender<Option<String>>,
    pub(super) queue: ProposalReceiver,
    pub(super) throttle: Throttle,
    pub(super) backoff: Backoff,
}

/// Why the proposer left its current loop, in which it either proposes commands as the leader or forwards
/// them as a follower.
enum Exit {
    /// The leader has changed or is unknown.
    LeaderChanged,
    /// The member is shutting down.
    Stopped,
}

type InFlight = futures_util::future::BoxFuture<'static, (Payload, Option<ClientWriteResult<TypeConfig>>)>;

impl Proposer {
    /// Serves the queue until shutdown.
    pub async fn run(mut self) {
        loop {
            let leadership = *self.leadership.borrow_and_update();
            if leadership.leader.is_none_or(|leader| leader.0 == self.envelope.from) {
                // A previous leader's rejection no longer applies.
                self.set_write_rejection(None);
            }
            let exit = match leadership.leader {
                Some(MemberId(leader)) if leader == self.envelope.from => self.lead(leadership).await,
                Some(MemberId(leader)) => match self.address_of(leader) {
                    Some(address) => self.forward(leadership.term, leader, &address).await,
                    None if is_injected(InjectedBug::ForgetsNewLeader) => self.wait_for_change().await,
                    None => self.wait_for_address(leader).await,
                },
                None => self.wait_for_change().await,
            };
            if matches!(exit, Exit::Stopped) {
                return;
            }
        }
    }

    async fn back_off(&mut self) {
        let delay = self.backoff.next_delay();
        self.pause(delay).await;
    }

    /// Pauses, but not beyond a change of leader.
    async fn pause(&mut self, duration: Duration) {
        if timeout(duration, self.leadership.clone().changed()).await.is_ok() {
            self.backoff.reset();
        }
    }

    async fn wait_for_change(&mut self) -> Exit {
        match self.leadership.changed().await {
            Ok(()) => Exit::LeaderChanged,
            Err(_) => Exit::Stopped,
        }
    }

    /// Waits for the leader's address. A new member may learn of the leader before it has the membership
    /// entry with that address.
    async fn wait_for_address(&mut self, leader: u64) -> Exit {
        let mut metrics = self.raft.server_metrics();
        while self.address_of(leader).is_none() {
            tokio::select! {
                changed = self.leadership.changed() => {
                    return if changed.is_ok() { Exit::LeaderChanged } else { Exit::Stopped };
                }
                changed = metrics.changed() => if changed.is_err() { return Exit::Stopped },
            }
        }
        Exit::LeaderChanged
    }

    fn address_of(&self, member: u64) -> Option<MemberAddress> {
        let metrics = self.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        membership.membership().get_node(&member).cloned()
    }

    fn voters(&self) -> Vec<u64> {
        self.raft.server_metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    async fn lead(&mut self, leadership: Leadership) -> Exit {
        self.clock.settle(&self.voters(), self.timing.of_quorum().quorum_round()).await;
        let mut in_flight: FuturesOrdered<InFlight> = FuturesOrdered::new();
        let mut taken: Vec<Group> = Vec::new();
        let mut leader_only: Vec<LeaderCommand> = Vec::new();
        let mut window = Window::default();
        self.backoff.reset();
        loop {
            let capacity = *self.capacity.borrow_and_update();
            self.set_write_rejection(
                (capacity == Capacity::DiskFull)
                    .then(|| disk_full_rejection(MemberId(self.envelope.from)).to_string()),
            );
            tokio::select! {
                biased;
                changed = self.leadership.changed() => {
                    self.note_lost();
                    return if changed.is_ok() { Exit::LeaderChanged } else { Exit::Stopped };
                }
                Some((payload, result)) = in_flight.next(), if !in_flight.is_empty() => {
                    if is_rejected(&result) {
                        match self.propose_again(leadership, payload, &mut in_flight).await {
                            Some(again) => in_flight = again,
                            None => {
                                self.note_lost();
                                return self.wait_for_change().await;
                            }
                        }
                    } else if result.is_none() || matches!(result, Some(Err(_))) {
                        self.note_lost();
                    }
                }
                remaining = handover(&self.lease, leadership.term, self.envelope.from) => self.pause(remaining).await,
                Ok(()) = self.capacity.changed() => {}
                () = async { sleep(self.timing.of_quorum().batch()).await }, if window.can_grow(in_flight.len()) => {
                    window.grow(in_flight.len());
                }
                count = self.queue.leader_only.recv_many(&mut leader_only, TAKE_LEADER_ONLY),
                    if window.has_slot(in_flight.len()) && capacity != Capacity::DiskFull => {
                    if count == 0 {
                        return Exit::Stopped;
                    }
                    // Include client commands, so that they are not starved when thousands of sessions expire
                    // at once.
                    self.queue.take_more(&mut taken);
                    let of_this_term = leader_only.drain(..).filter(|leader_only| leader_only.term == leadership.term);
                    taken.insert(0, of_this_term.map(|leader_only| leader_only.command).collect());
                    admit(&mut self.throttle, &mut taken, Source::Leader, capacity).await;
                    if self.propose_all(leadership.term, &mut taken, &mut in_flight, &mut window).await.is_none() {
                        return Exit::Stopped;
                    }
                }
                is_open = self.queue.groups.next(&mut taken),
                    if window.has_slot(in_flight.len()) && capacity != Capacity::DiskFull => {
                    if !is_open {
                        return Exit::Stopped;
                    }
                    self.queue.take_more(&mut taken);
                    admit(&mut self.throttle, &mut taken, Source::Client, capacity).await;
                    if self.propose_all(leadership.term, &mut taken, &mut in_flight, &mut window).await.is_none() {
                        return Exit::Stopped;
                    }
                }
            }
        }
    }

    /// Batches commands into as few entries as the size limit allows.
    fn build_entries(&self, term: u64, commands: impl Iterator<Item = Bytes>) -> Vec<Payload> {
        let time = self.clock.next_timestamp(term, || self.voters());
        let header = EntryHeader { time, entropy: self.environment.entropy() };
        let mut payloads = Vec::new();
        let mut builder = BatchBuilder::new(header);
        let (mut bytes, mut count) = (0, 0_u32);
        for command in commands {
            if count > 0 && bytes + command.len() > ENTRY_BYTES {
                payloads.push(Payload(std::mem::replace(&mut builder, BatchBuilder::new(header)).finish()));
                self.metrics.commands_per_entry.observe(f64::from(count));
                (bytes, count) = (0, 0);
            }
            bytes += command.len();
            count += 1;
            self.metrics.commands_proposed.inc();
            builder.push(&command);
        }
        if count > 0 {
            payloads.push(Payload(builder.finish()));
            self.metrics.commands_per_entry.observe(f64::from(count));
        }
        payloads
    }

    /// Batches and proposes the commands. Returns `None` if Raft has stopped.
    async fn propose_all(
        &self,
        term: u64,
        groups: &mut Vec<Group>,
        in_flight: &mut FuturesOrdered<InFlight>,
        window: &mut Window,
    ) -> Option<()> {
        let payloads = self.build_entries(term, groups.drain(..).flatten());
        window.proposed(in_flight.len(), payloads.iter().map(|payload| payload.0.len()).sum());
        for payload in payloads {
            in_flight.push_back(self.propose(term, payload).await?);
        }
        Some(())
    }

    /// Submits one entry to Raft, which appends it only if this member is still the leader of `term`. The
    /// condition is needed because the proposer's view of the current term may lag behind Raft's.
    async fn propose(&self, term: u64, payload: Payload) -> Option<InFlight> {
        let (responder, response) = ProgressResponder::complete_only();
        let leader = CommittedLeaderId { term, node_id: self.envelope.from };
        self.raft.write(payload.clone()).with_leader(leader).responder(responder).await.ok()?;
        Some(response.map(move |result| (payload, result.ok())).boxed())
    }

    /// Proposes again, in order, the entries that Raft rejected because the leader has not heard from a
    /// quorum yet. Returns `None` if this member is no longer the leader.
    async fn propose_again(
        &mut self,
        leadership: Leadership,
        first: Payload,
        in_flight: &mut FuturesOrdered<InFlight>,
    ) -> Option<FuturesOrdered<InFlight>> {
        let mut rejected = VecDeque::from([first]);
        while let Some((payload, result)) = in_flight.next().await {
            if is_rejected(&result) {
                rejected.push_back(payload);
            }
        }
        self.back_off().await;
        if *self.leadership.borrow() != leadership {
            return None;
        }
        let mut again = FuturesOrdered::new();
        for payload in rejected {
            again.push_back(self.propose(leadership.term, payload).await?);
        }
        Some(again)
    }

    async fn forward(&mut self, term: u64, leader: u64, address: &MemberAddress) -> Exit {
        let (sender, receiver) = mpsc::channel::<Bytes>(FORWARD_DEPTH);
        let outbound = tokio_stream::wrappers::ReceiverStream::new(receiver);
        let address = self.peer_table.address_of(leader, &address.peer);
        let timeout = self.timing.of_peer(leader).quorum_round();
        let opening = self.transport.stream(&address, StreamKind::Propose, Box::pin(outbound), timeout);
        let opened = tokio::select! {
            biased;
            exit = self.wait_for_change() => return exit,
            opened = opening => opened,
        };
        let mut inbound = match opened {
            Ok(inbound) => inbound,
            Err(error) => {
                tracing::debug!(%error, leader, "failed to open a proposal stream to the leader");
                self.set_write_rejection(None);
                self.back_off().await;
                return Exit::LeaderChanged;
            }
        };
        let envelope = Envelope { to: leader, ..self.envelope };
        let mut taken: Vec<Group> = Vec::new();
        let accepted_at = Instant::now() + DISK_FULL_RETRY;
        loop {
            tokio::select! {
                biased;
                changed = self.leadership.changed() => {
                    self.note_lost();
                    return if changed.is_ok() { Exit::LeaderChanged } else { Exit::Stopped };
                }
                ended = inbound.next() => {
                    if let Some(Err(PeerError::Rejected(why @ Rejection::DiskFull(_)))) = ended {
                        self.set_write_rejection(Some(why.to_string()));
                        self.note_lost();
                        sleep(DISK_FULL_RETRY).await;
                        return Exit::LeaderChanged;
                    }
                    break;
                }
                remaining = handover(&self.lease, term, leader) => self.pause(remaining).await,
                () = sleep_until(accepted_at), if self.write_rejection.borrow().is_some() => self.set_write_rejection(None),
                is_open = self.queue.groups.next(&mut taken) => {
                    if !is_open {
                        return Exit::Stopped;
                    }
                    self.queue.take_more(&mut taken);
                    let commands: Group = taken.drain(..).flatten().collect();
                    for part in parts(commands) {
                        let message = encode(&envelope, &part);
                        tokio::select! {
                            biased;
                            exit = self.wait_for_change() => {
                                self.note_lost();
                                return exit;
                            }
                            _ = inbound.next() => {
                                self.note_lost();
                                self.back_off().await;
                                return Exit::LeaderChanged;
                            }
                            sent = sender.send(message) => if sent.is_err() {
                                self.note_lost();
                                return Exit::LeaderChanged;
                            },
                        }
                    }
                }
            }
        }
        self.note_lost();
        self.back_off().await;
        Exit::LeaderChanged
    }

    fn set_write_rejection(&self, why: Option<String>) {
        self.write_rejection.send_if_modified(|known| {
            let has_changed = *known != why;
            *known = why;
            has_changed
        });
    }

    fn note_lost(&self) {
        self.lost.send_modify(|count| *count += 1);
    }
}

/// Returns how long to wait for the successor of `leader`, if it is handing over. Registers no waker: the result
/// matters only when the queue wakes the task, so a biased `select!` polls this future before the queue.
async fn handover(lease: &Lease, term: u64, leader: u64) -> Duration {
    let vote = Vote::new_committed(term, leader);
    poll_fn(|_| lease.remaining_handover(vote).map_or(Poll::Pending, Poll::Ready)).await
}

/// Returns the error with which `leader` rejects proposals when its disk is almost full.
pub(super) fn disk_full_rejection(leader: MemberId) -> Rejection {
    Rejection::DiskFull(format!(
        "free space on the leader, {leader}, is below a quarter of its reserve (disk_reserve_mb), so nothing \
         can be written; free up disk space on that member"
    ))
}

/// Splits commands into messages of bounded size, in order.
fn parts(commands: Group) -> Vec<Group> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut bytes = 0;
    for command in commands {
        if bytes + command.len() > ENTRY_BYTES && !part.is_empty() {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
        bytes += command.len();
        part.push(command);
    }
    if !part.is_empty() {
        parts.push(part);
    }
    parts
}

/// Returns whether Raft rejected the entry without appending it, so that it is safe to propose again.
fn is_rejected(result: &Option<ClientWriteResult<TypeConfig>>) -> bool {
    matches!(result, Some(Err(ClientWriteError::ForwardToLeader(_))))
}
