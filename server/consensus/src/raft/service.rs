//! Receives Raft's messages, and reports them to the leadership state machine.

use std::sync::Arc;

use futures_util::StreamExt;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteResponse};
use quorate_core::id::MemberId;
use quorate_storage::log_store::{LogMaintenance, LogReader};
use quorate_storage::types::{TypeConfig, Vote};
use quorate_transport::peer::{Inbound, PeerError};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::Node;
use super::append_backlog::{Backlog, Expected};
use crate::leadership::Reason;
use crate::leadership::elector::Elector;
use crate::leadership::machine::{Event, LeaderStatus, Machine, Transfer};
use crate::peers::messages::{PeerResponse, SnapshotOffer, decode, encode, encode_extended, rejected};
use crate::peers::raft_messages::{AppendResponse, Hint, VoteRequest, split_hint};
use crate::peers::streams::{Responses, serve};
use crate::peers::{NO_MEMBER, Peers};
use crate::reads::serving::StaleReason;
use crate::repair::lost_writes::CommitGuard;
use crate::snapshots::Snapshots;

/// The maximum number of an append stream's responses that are queued for the leader.
const APPEND_DEPTH: usize = 64;

/// Handles the Raft messages of other members.
pub(crate) struct RaftService {
    pub node: Node,
    pub peers: Arc<Peers>,
    pub elector: Arc<Elector>,
    pub snapshots: Arc<Snapshots>,
    pub log: LogReader,
    pub maintenance: LogMaintenance,
    /// Begins a repair, unless one is in progress.
    pub entries_lost: Arc<Notify>,
    pub commit_guard: CommitGuard,
}

impl RaftService {
    /// Handles a heartbeat, or a small append outside a stream.
    pub async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        status: LeaderStatus,
    ) -> Result<(PeerResponse, Option<Hint>), PeerError> {
        self.check_committed(&request).await?;
        let leader = request.vote.into();
        let arrived = Instant::now();
        let _handling =
            self.elector.report_span(Event::Heartbeat(leader, status), Event::HeartbeatHandled(leader));
        let is_repairing = self.elector.read(Machine::is_repairing);
        let (result, hint) =
            split_hint(self.node.raft.append_entries(request).await.map_err(rejected)?, is_repairing);
        // A leader takes the response as a sign that this member's disk works, and otherwise blames itself for
        // stalled replication. openraft responds without waiting for earlier writes, so wait for a slow one here.
        let interval = self.peers.timing.floors().heartbeat;
        while result.is_ok() && self.log.write_in_progress() > arrived.elapsed() + interval {
            sleep(interval).await;
        }
        Ok((PeerResponse::Append(AppendResponse::of(&result)), hint))
    }

    /// Responds whether this member would vote for the sender.
    pub async fn pre_vote(&self, request: VoteRequest) -> Result<PeerResponse, PeerError> {
        let (vote, last_log_id) = self.node.vote_and_log().await.map_err(rejected)?;
        Ok(PeerResponse::Vote(VoteResponse::new(
            vote,
            last_log_id,
            self.elector.pre_vote(&self.node, request),
        )))
    }

    /// Passes a request for a vote to Raft. The candidate has won a pre-vote, or was chosen by the leader.
    pub async fn vote(&self, request: VoteRequest) -> Result<PeerResponse, PeerError> {
        if !self.elector.read(Machine::may_vote) {
            return Err(rejected(StaleReason::Repairing));
        }
        let _voting = self.elector.report_span(Event::VoteStarted, Event::VoteFinished);
        let (current, _) = self.node.vote_and_log().await.map_err(rejected)?;
        // Naming the current leader only skips openraft's own leader lease, which is too long to expire. Term and
        // log are still checked.
        let VoteRequest { vote, last_log_id, .. } = request;
        let request =
            openraft::raft::VoteRequest { vote, last_log_id, leadership_transfer_from: Some(current) };
        let response = self.node.raft.vote(request).await.map_err(rejected)?;
        if response.vote_granted {
            self.elector.report(Event::Observed(response.vote.into()));
        }
        Ok(PeerResponse::Vote(response))
    }

    /// Handles the leader's hand-over. The successor campaigns once it has synced the leader's log.
    pub async fn transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
        reason: Reason,
    ) -> Result<(), String> {
        let transfer =
            Transfer { from: (*request.from_leader()).into(), to: MemberId(*request.to_node_id()), reason };
        let timing = &self.peers.timing;
        let limit = timing.with(transfer.to.0).handover().max(timing.of_quorum().handover());
        self.elector.report(Event::HandOver(transfer, limit));
        if let Some(reason) = self.elector.unfitness() {
            return Err(reason.to_string());
        }
        // A later campaign would depose the leader after it has resumed.
        let taken = timeout(limit, self.node.raft.handle_transfer_leader(request)).await;
        let taken = taken.map_err(|_| "the leader's log did not arrive in time")?;
        taken.map_err(|fatal| fatal.to_string())?.map_err(|error| error.to_string())
    }

    /// Responds whether this member still accepts the leader: it has not stored a vote higher than the leader's.
    pub async fn confirm(&self, leader: Vote) -> Result<PeerResponse, PeerError> {
        let (vote, _) = self.node.vote_and_log().await.map_err(rejected)?;
        Ok(PeerResponse::Confirmed(vote <= leader && self.elector.read(Machine::may_vote)))
    }

    /// Begins a repair if this member lacks entry `index`, which it has acknowledged to `leader`.
    pub async fn entry_lost(&self, leader: Vote, index: u64) -> Result<PeerResponse, PeerError> {
        if !self.maintenance.has_vote_file() {
            return Err(rejected("a repair needs cluster version 5"));
        }
        let (vote, last) = self.node.vote_and_log().await.map_err(rejected)?;
        // A delayed request finds the entry here, or another leader.
        if vote == leader && last.is_none_or(|last| last.index < index || last.leader_id != leader.leader_id)
        {
            self.entries_lost.notify_waiters();
        }
        Ok(PeerResponse::Done)
    }

    pub fn append_stream(self: Arc<Self>, input: Inbound) -> Inbound {
        serve("append stream", APPEND_DEPTH, |responses| async move {
            let (requests, receiver) = mpsc::channel(1);
            let expected = Expected::default();
            let mut respond = std::pin::pin!(self.respond(receiver, &expected, responses));
            // If the leader closes its side of the stream, respond to the remaining requests. If the stream
            // ends in any other way, close both sides; the leader then opens a new stream.
            tokio::select! {
                biased;
                ended = &mut respond => return ended,
                fed = self.feed(input, &expected, requests) => fed?,
            }
            respond.await
        })
    }

    pub fn snapshot_stream(self: Arc<Self>, input: Inbound) -> Inbound {
        serve("snapshot stream", 1, |responses| async move {
            let installed = self.install(input).await;
            let (leader, vote) = installed.inspect_err(
                |error| tracing::warn!(%error, "failed to install a snapshot from the leader"),
            )?;
            let _ = responses.send(Ok(encode(&self.peers.envelope(leader), &vote))).await;
            Ok(())
        })
    }

    async fn check_committed(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), PeerError> {
        let entries = request.entries.iter().map(|entry| entry.log_id);
        let known = request.prev_log_id.into_iter().chain(request.leader_commit).chain(entries);
        self.commit_guard.check(request.vote, known).await
    }

    /// Passes the requests to Raft. Those that arrive while it takes no more are merged.
    async fn feed(
        &self,
        mut input: Inbound,
        expected: &Expected,
        requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    ) -> Result<(), PeerError> {
        let mut end = StreamEnd { elector: &self.elector, vote: None };
        let mut backlog = Backlog::default();
        let mut is_open = true;
        loop {
            let bytes = tokio::select! {
                biased;
                permit = requests.reserve(), if !backlog.is_empty() => {
                    let (Ok(permit), Some(request)) = (permit, backlog.pop()) else { break };
                    permit.send(request);
                    continue;
                }
                next = input.next(), if is_open && !backlog.is_full() => next.transpose()?,
                else => break,
            };
            let Some(bytes) = bytes else {
                is_open = false;
                continue;
            };
            let (envelope, request) = decode::<AppendEntriesRequest<TypeConfig>>(&bytes)?;
            self.peers.check_envelope(&envelope)?;
            if end.vote.is_none() {
                self.peers.check_sender(envelope.from).await?;
            }
            self.check_committed(&request).await?;
            end.vote = Some(request.vote);
            self.elector.report(Event::Receiving(false));
            self.elector.report(Event::Observed(request.vote.into()));
            expected.push(request.last_log_id());
            backlog.push(request, bytes.len());
        }
        // A leader that ends its stream in order has not crashed.
        end.vote = None;
        Ok(())
    }

    async fn respond(
        &self,
        requests: mpsc::Receiver<AppendEntriesRequest<TypeConfig>>,
        expected: &Expected,
        responses: Responses,
    ) -> Result<(), PeerError> {
        let mut results = std::pin::pin!(self.node.raft.stream_append(ReceiverStream::new(requests)));
        let is_repairing = self.elector.read(Machine::is_repairing);
        let send = async |result, hint| {
            responses.send(Ok(encode_extended(&self.peers.envelope(NO_MEMBER), &result, hint))).await.is_ok()
        };
        while let Some(result) = results.next().await {
            let (result, hint) = split_hint(result.map_err(rejected)?, is_repairing);
            let Ok(matching) = result else {
                send(result, hint).await;
                break;
            };
            while let Some(last) = expected.pop_through(matching) {
                if !send(Ok(last), None).await {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Receives and installs a snapshot. Returns the sender and this member's vote.
    async fn install(&self, mut input: Inbound) -> Result<(u64, Vote), PeerError> {
        let first = input.next().await;
        let first = first.ok_or_else(|| rejected("the snapshot stream ended before its first message"))??;
        let (envelope, offer) = decode::<SnapshotOffer>(&first)?;
        self.peers.check_envelope(&envelope)?;
        self.peers.check_sender(envelope.from).await?;
        self.commit_guard.check(offer.vote, offer.meta.last_log_id.into_iter()).await?;
        let snapshot = self.snapshots.receive(offer.meta, &mut input).await.map_err(rejected)?;
        self.elector.report(Event::Observed(offer.vote.into()));
        let last = snapshot.meta.last_log_id;
        match self.node.raft.install_full_snapshot(offer.vote, snapshot).await {
            Ok(response) => {
                // Only the log's purge record would reveal the loss of the new checkpoint.
                self.node.flush(&self.maintenance).await.map_err(rejected)?;
                Ok((envelope.from, response.vote))
            }
            // Without an acknowledgement, the leader would send a newer snapshot after each restart.
            Err(_) if self.snapshots.unloaded().is_some_and(|id| Some(id) == last) => {
                Ok((envelope.from, offer.vote))
            }
            Err(fatal) => Err(rejected(fatal)),
        }
    }
}

/// A drop guard that reports the end of an append stream, even if the stream's task is aborted.
struct StreamEnd<'a> {
    elector: &'a Elector,
    vote: Option<Vote>,
}

impl Drop for StreamEnd<'_> {
    fn drop(&mut self) {
        self.elector.report(Event::Receiving(false));
        if let Some(vote) = self.vote {
            self.elector.report(Event::Disconnected(vote.into()));
        }
    }
}
