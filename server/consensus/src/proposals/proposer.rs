//! The proposer: batches commands into log entries on the leader, or forwards them to the leader.
//!
//! A single task drains the proposal queue. On the leader, it batches the waiting commands up to a size and
//! count limit, adds a header with a timestamp and random bytes, and submits the batch to Raft as one entry.
//! The [window](super::window) module limits how many entries are in flight. On a follower, the task forwards
//! the commands to the leader in order, on one stream.
//!
//! Callers get their results when the entry is applied, not from Raft's response. Commands may be lost when a
//! stream breaks or a leader steps down. The proposer then increments its `lost` counter, which makes the
//! request-handling layer propose its unapplied commands again. Writes without a request id cannot be repeated, so
//! during a planned transfer all commands stay in the queue, and go to the next leader.
//!
//! A command that has [expired or been withdrawn](quorate_state::proposal) is neither forwarded nor appended.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use openraft::impls::ProgressResponder;
use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_core::operations::batch::BatchBuilder;
use quorate_core::operations::command::EntryHeader;
use quorate_core::operations::reserve::Source;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_storage::types::{CommittedLeaderId, Payload, TypeConfig};
use quorate_transport::peer::{PeerError, StreamKind};
use quorate_transport::rejection::Rejection;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;

use super::admission::admit;
use super::cluster_clock::ClusterClock;
use super::forwarding::LeaderClock;
use super::in_flight::{InFlight, Outcome};
use super::queue::{LeaderCommand, ProposalReceiver};
use super::throttle::Throttle;
use super::window::{Load, Window};
use super::{Capacity, ENTRY_BYTES, Group, Proposals, disk_full_rejection};
use crate::Leadership;
use crate::leadership::elector::Elector;
use crate::peers::Peers;
use crate::raft::Node;

/// The maximum number of the leader's own commands, such as session expiries, that are dequeued at once. They
/// can be expensive to apply: each may delete a session with all its ephemeral nodes.
const TAKE_LEADER_ONLY: usize = 256;
/// The number of messages buffered for the leader before forwarding blocks.
const FORWARD_DEPTH: usize = 16;
/// How long a follower pauses before it forwards proposals again to a leader that has reported a full disk.
/// If the leader then reports no error for the same length of time, the follower assumes that the disk has
/// space again.
const DISK_FULL_RETRY: Duration = Duration::from_millis(200);

/// The task that serves the proposal queue.
pub(crate) struct Proposer {
    pub node: Node,
    pub peers: Arc<Peers>,
    pub elector: Arc<Elector>,
    pub proposals: Arc<Proposals>,
    pub queue: ProposalReceiver,
    pub clock: Arc<ClusterClock>,
    pub throttle: Throttle,
    pub environment: Environment,
    pub metrics: Metrics,
}

impl Proposer {
    /// Serves the queue until shutdown.
    pub async fn run(mut self) {
        let mut leadership = self.node.leadership.clone();
        loop {
            let known = *leadership.borrow_and_update();
            // A previous leader's rejection no longer applies.
            self.proposals.set_write_rejection(None);
            self.proposals.cannot_connect.store(false, Ordering::Relaxed);
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                _stopped = self.serve(known) => return,
            }
            if known.leader.is_some() {
                self.proposals.note_lost();
            }
        }
    }

    /// Serves the queue under one leader. Like the methods below, it returns `None` when the member stops.
    async fn serve(&mut self, Leadership { leader, term }: Leadership) -> Option<()> {
        let Some(leader) = leader else { return std::future::pending().await };
        if leader == self.node.member {
            return self.lead(term).await;
        }
        let mut backoff = Backoff::default();
        loop {
            // A new member may learn of the leader before it has the membership entry with its address.
            match self.peers.address(leader.0) {
                Some(address) => self.forward(term, leader, &address).await?,
                None if is_injected(InjectedBug::ForgetsNewLeader) => std::future::pending().await,
                None => {}
            }
            backoff.wait().await;
        }
    }

    async fn lead(&mut self, term: u64) -> Option<()> {
        let member = self.node.member;
        let mut capacities = self.proposals.capacity.subscribe();
        let mut in_flight = InFlight::new(self.proposals.earliest_deadline.clone());
        self.clock.settle(&self.node.voter_ids(), self.peers.timing.of_quorum().quorum_round()).await;
        let mut window = Window::new(Instant::now());
        let mut backoff = Backoff::default();
        let mut taken = Vec::<Group>::new();
        let mut leader_only = Vec::<LeaderCommand>::new();
        loop {
            let capacity = *capacities.borrow_and_update();
            let is_full = capacity == Capacity::DiskFull;
            self.proposals.set_write_rejection(is_full.then(|| disk_full_rejection(member).to_string()));
            let load = in_flight.load();
            let has_slot = window.has_slot(load) && !is_full;
            tokio::select! {
                biased;
                Some(outcome) = in_flight.next() => {
                    if let Outcome::Applied { bytes, took } = outcome {
                        window.applied(bytes, took, self.peers.timing.of_quorum().round_trip(), in_flight.load());
                    }
                    self.collect_rejected(outcome, &mut in_flight, &mut taken).await;
                    if taken.is_empty() {
                        continue;
                    }
                    backoff.wait().await;
                }
                () = handover_begun(&self.elector, term, member) => {}
                Ok(()) = capacities.changed() => continue,
                () = next_slot(&self.peers, &window, load), if window.can_grow(load) => {
                    window.grow(load);
                    continue;
                }
                received = self.queue.leader_only.recv_many(&mut leader_only, TAKE_LEADER_ONLY), if has_slot => {
                    if received == 0 {
                        return None;
                    }
                    // Include client commands, so that they are not starved when thousands of sessions expire
                    // at once.
                    self.queue.take_more(&mut taken);
                    let of_this_term = leader_only.drain(..).filter(|leader_only| leader_only.term == term);
                    taken.insert(0, of_this_term.map(|leader_only| leader_only.command.into()).collect());
                    admit(&mut self.throttle, &mut taken, Source::Leader, capacity).await;
                }
                is_open = self.queue.groups.next(&mut taken), if has_slot => {
                    if !is_open {
                        return None;
                    }
                    self.queue.take_more(&mut taken);
                    admit(&mut self.throttle, &mut taken, Source::Client, capacity).await;
                }
            }
            // The successor needs the whole log to win, so nothing is appended during a hand-over.
            handover_ended(&self.elector, term, member).await;
            let now = Instant::now();
            self.append(term, now, &mut taken, &mut in_flight).await?;
            window.proposed(now);
        }
    }

    /// If Raft has rejected an entry, moves its commands and those of later rejected entries to `rejected`, in order.
    /// Raft does that until a new leader has heard from a quorum.
    async fn collect_rejected(&self, first: Outcome, in_flight: &mut InFlight, rejected: &mut Vec<Group>) {
        let mut next = Some(first);
        while let Some(outcome) = next {
            match outcome {
                Outcome::Applied { .. } => {}
                Outcome::Rejected(group) => rejected.push(group),
                Outcome::Unknown => self.proposals.note_lost(),
            }
            next = if rejected.is_empty() { None } else { in_flight.next().await };
        }
    }

    /// Submits the commands to Raft in as few entries as possible. Raft appends them only if
    /// this member is still the leader of `term`, because the proposer's view may lag behind Raft's.
    async fn append(
        &self,
        term: u64,
        now: Instant,
        groups: &mut Vec<Group>,
        in_flight: &mut InFlight,
    ) -> Option<()> {
        let leader = CommittedLeaderId { term, node_id: self.node.member.0 };
        for batch in batches(groups, now) {
            let time = self.clock.next_timestamp(term, || self.node.voter_ids());
            let mut builder = BatchBuilder::new(EntryHeader { time, entropy: self.environment.entropy() });
            builder.extend(batch.iter().map(|proposal| &proposal.command[..]));
            self.metrics.commands_proposed.inc_by(batch.len() as u64);
            self.metrics.commands_per_entry.observe(batch.len() as f64);
            let payload = Payload(builder.finish());
            let (responder, response) = ProgressResponder::<TypeConfig, _>::complete_only();
            in_flight.push(batch, payload.len(), now, response.map(Result::ok).boxed());
            self.node.raft.write(payload).with_leader(leader).responder(responder).await.ok()?;
        }
        Some(())
    }

    /// Forwards commands on one stream, until it ends.
    async fn forward(&mut self, term: u64, leader: MemberId, address: &str) -> Option<()> {
        let (sender, receiver) = mpsc::channel::<Bytes>(FORWARD_DEPTH);
        let outbound = ReceiverStream::new(receiver);
        let timeout = self.peers.timing.of_peer(leader.0).quorum_round();
        let opened =
            self.peers.transport.stream(address, StreamKind::Propose, Box::pin(outbound), timeout).await;
        let is_connected = matches!(opened, Ok(_) | Err(PeerError::Rejected(_)));
        self.proposals.cannot_connect.store(!is_connected, Ordering::Relaxed);
        let mut inbound = match opened {
            Ok(inbound) => inbound,
            Err(error) => {
                tracing::debug!(%error, %leader, "failed to open a proposal stream to the leader");
                self.proposals.set_write_rejection(None);
                return Some(());
            }
        };
        let envelope = self.peers.envelope(leader.0);
        let mut clock = LeaderClock::start();
        // The first, empty message asks the leader for readings of its clock.
        let mut taken = Vec::new();
        let mut unsent = VecDeque::from([Group::new()]);
        let accepted_at = Instant::now() + DISK_FULL_RETRY;
        let error = loop {
            let is_rejecting = self.proposals.write_rejection.borrow().is_some();
            tokio::select! {
                biased;
                response = inbound.next() => match response.map(|reading| LeaderClock::from_reading(&reading?)) {
                    Some(Ok(reading)) => clock = reading,
                    ended => break ended.and_then(Result::err),
                },
                () = async { sleep_until(accepted_at).await }, if is_rejecting => self.proposals.set_write_rejection(None),
                permit = sender.reserve(), if !unsent.is_empty() => match permit.ok().zip(unsent.pop_front()) {
                    Some((permit, batch)) => permit.send(clock.encode(&envelope, batch)),
                    None => break None,
                },
                is_open = next_to_forward(&self.elector, term, leader, &mut self.queue, &mut taken), if unsent.is_empty() => {
                    if !is_open {
                        return None;
                    }
                    self.queue.take_more(&mut taken);
                    unsent = batches(&mut taken, Instant::now());
                }
            }
        };
        self.proposals.note_lost();
        if let Some(PeerError::Rejected(why @ Rejection::DiskFull(_))) = error {
            self.proposals.set_write_rejection(Some(why.to_string()));
            sleep(DISK_FULL_RETRY).await;
        }
        Some(())
    }
}

/// Waits for the pause after which the window may grow.
async fn next_slot(peers: &Peers, window: &Window, load: Load) {
    let timeouts = peers.timing.of_quorum();
    match window.paced_slot(load, timeouts.round_trip()) {
        Some(opens) => sleep_until(opens).await,
        None => sleep(timeouts.batch()).await,
    }
}

/// Waits for commands, but leaves them in the queue while `leader` hands over. Returns false if the queue is closed.
async fn next_to_forward(
    elector: &Elector,
    term: u64,
    leader: MemberId,
    queue: &mut ProposalReceiver,
    taken: &mut Vec<Group>,
) -> bool {
    loop {
        tokio::select! {
            biased;
            () = handover_begun(elector, term, leader) => handover_ended(elector, term, leader).await,
            is_open = queue.groups.next(taken) => return is_open,
        }
    }
}

/// Resolves if `leader` is handing over. Registers no waker: the result matters only when the queue wakes the
/// task, so a biased `select!` polls this future before the queue.
async fn handover_begun(elector: &Elector, term: u64, leader: MemberId) {
    poll_fn(|_| if elector.is_handing_over(term, leader) { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Waits until a hand-over of `leader` has failed. If it succeeds, the change of leader cancels the caller.
async fn handover_ended(elector: &Elector, term: u64, leader: MemberId) {
    let mut backoff = Backoff::default();
    while elector.is_handing_over(term, leader) {
        backoff.wait().await;
    }
}

/// Moves the commands that are still valid into batches of bounded size, in order.
fn batches(groups: &mut Vec<Group>, now: Instant) -> VecDeque<Group> {
    let mut batches = VecDeque::<Group>::new();
    let mut bytes = 0;
    for proposal in groups.drain(..).flatten().filter(|proposal| proposal.is_valid(now)) {
        bytes += proposal.command.len();
        match batches.back_mut().filter(|_| bytes <= ENTRY_BYTES) {
            Some(batch) => batch.push(proposal),
            None => {
                bytes = proposal.command.len();
                batches.push_back(vec![proposal]);
            }
        }
    }
    batches
}
