//! The task that drives the leadership [state machine](super::machine). It executes the actions and reports their
//! results, and decides nothing.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use openraft::errors::Fatal;
use openraft::raft::TransferLeaderRequest;
use quorate_core::id::MemberId;
use quorate_storage::types::{CommittedLeaderId, LogId, TypeConfig};
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout};

use super::Election;
use super::elector::Elector;
use super::machine::{Action, Ballot, Event, LogPosition, Machine, PreVote, PreVoteResponse, Test, Transfer};
use super::timeouts::RESPONSE_WAIT_MAX;
use super::{Leadership, probes};
use crate::membership::MembershipChange;
use crate::membership::successors::Successor;
use crate::peers::Peers;
use crate::peers::messages::{PeerRequest, PeerResponse};
use crate::peers::raft_messages::VoteRequest;
use crate::raft::Node;
use crate::reads::Reads;

type RaftResult = Result<(), Fatal<TypeConfig>>;

/// Connects the state machine to Raft and the peers.
pub(crate) struct Driver {
    pub elector: Arc<Elector>,
    pub node: Node,
    pub peers: Arc<Peers>,
    pub reads: Arc<Reads>,
    pub published: watch::Sender<Leadership>,
    pub elections: watch::Sender<Option<Election>>,
}

impl Driver {
    /// Runs until Raft stops.
    pub async fn run(self) {
        tokio::select! {
            biased;
            _stopped = self.follow_votes() => {}
            _stopped = self.follow_deadlines() => {}
        }
    }

    /// Reports each vote that Raft stores, and publishes the leader.
    async fn follow_votes(&self) -> RaftResult {
        let mut stored = self.node.raft.watch_vote_progress();
        let member = self.node.member;
        loop {
            let current = self.node.raft.with_raft_state(move |state| {
                let ballot = Ballot::from(*state.vote_ref());
                // Bootstrap stores a committed vote for this member without making it the leader.
                let leads = ballot.member != member || state.server_state.is_leader();
                Ballot { is_won: ballot.is_won && leads, ..ballot }
            });
            let ballot = current.await?;
            if ballot > self.elector.read(Machine::ballot) {
                self.elector.report(Event::Observed(ballot));
            }
            self.publish(Leadership { leader: ballot.is_won.then_some(ballot.member), term: ballot.term });
            stored.changed().await.map_err(|_| Fatal::Stopped)?;
        }
    }

    async fn follow_deadlines(&self) -> RaftResult {
        // Each action has a timeout, or waits for Raft, whose queue is bounded.
        let mut running = FuturesUnordered::new();
        loop {
            let (actions, deadline) = self.elector.poll(&self.node);
            for action in actions {
                match action {
                    Action::SendHeartbeats => self.execute(action).await?,
                    _ => running.push(self.execute(action)),
                }
            }
            tokio::select! {
                biased;
                Some(result) = running.next() => result?,
                () = self.elector.changed.notified() => {}
                () = sleep_until(deadline) => {}
            }
        }
    }

    async fn execute(&self, action: Action) -> RaftResult {
        let raft = &self.node.raft;
        let timing = &self.peers.timing;
        match action {
            Action::SendHeartbeats => raft.trigger().heartbeat().await?,
            Action::CheckLeader => _ = timeout(timing.of_quorum().request(), self.reads.index()).await,
            Action::RequestPreVote { voter, request, sent_at } => {
                let response = self.request_pre_vote(voter, request).await;
                self.elector.report(Event::Polled { voter, sent_at, response });
            }
            Action::Elect(reason) => {
                tracing::info!(%reason, "no leader responds; starting an election");
                raft.trigger().elect(false).await?;
                // The trigger only queues the election. This returns once Raft has handled it.
                self.node.vote_and_log().await?;
                self.elector.report(Event::VoteFinished);
            }
            Action::Transfer(transfer) => self.transfer(transfer).await?,
            Action::RequestTransfer { leader, reason } => {
                tracing::warn!(leader = leader.0, %reason, "asking the leader to hand over to this member");
                let request = PeerRequest::Membership(MembershipChange::Transfer { to: self.node.member.0 });
                let _ = self.peers.call_extended(leader.0, &(request, reason), RESPONSE_WAIT_MAX).await;
                self.elector.report(Event::TransferRequestEnded { leader });
            }
            Action::StepDown(ballot) => {
                self.publish(Leadership { leader: None, term: ballot.term });
                raft.trigger().refresh_server_state(Some(ballot.into()), None).await?;
            }
            Action::Probe => {
                let has_arrived = probes::reaches_quorum(&self.peers, None).await;
                self.elector.report(Event::Probed { has_arrived });
            }
            Action::Test { voter, test, sent_at } => {
                let has_passed = self.test(voter, test).await;
                self.elector.report(Event::Tested { sent_at, has_passed });
            }
            Action::Announce(Ballot { term, member, .. }, reason) => {
                tracing::info!(leader = %member, term, %reason, "a leader was elected");
                self.elections.send_replace(Some(Election { leader: member, term, reason }));
            }
        }
        Ok(())
    }

    async fn test(&self, MemberId(voter): MemberId, test: Test) -> bool {
        let rate = match test {
            Test::Reach => probes::ANY_RATE,
            Test::Bandwidth(rate) => rate,
            Test::Preferred => {
                let successor = Successor::query(&self.peers, voter).await;
                return successor.is_some_and(|successor| successor.is_preferred_to(&self.node))
                    && probes::delivers(&self.peers, MemberId(voter), probes::LARGE).await;
            }
        };
        let limit = 2 * self.peers.timing.with(voter).stall();
        let response = self.peers.call(voter, &PeerRequest::Bandwidth(rate), limit).await;
        matches!(response, Ok(PeerResponse::Confirmed(true)))
    }

    async fn request_pre_vote(&self, MemberId(voter): MemberId, request: PreVote) -> Option<PreVoteResponse> {
        self.peers.table.check(voter).await.ok()?;
        let log_id = |LogPosition { term, leader, index }| {
            LogId::new(CommittedLeaderId { term, node_id: leader.0 }, index)
        };
        let vote = request.ballot.into();
        let last_log_id = request.last_log.map(log_id);
        let request = PeerRequest::PreVote(VoteRequest { vote, last_log_id, leadership_transfer: false });
        match self.peers.call(voter, &request, RESPONSE_WAIT_MAX).await {
            Ok(PeerResponse::Vote(response)) => Some(PreVoteResponse {
                is_granted: response.vote_granted,
                term: response.vote.leader_id.term,
            }),
            Ok(_) | Err(_) => None,
        }
    }

    /// Asks the successor to campaign, and the other voters to hold their writes for it.
    ///
    /// This bypasses openraft's trigger, after which a leader rejects all writes until the next election.
    async fn transfer(&self, transfer: Transfer) -> RaftResult {
        let Transfer { from, to: MemberId(to), reason } = transfer;
        let avoid_leadership = self.elector.read(Machine::avoids_leadership).then_some(true);
        tracing::info!(to, %reason, avoid_leadership, "transferring the leadership");
        // The proposer has paused, so this is the end of the log.
        let (_, last_log_id) = self.node.vote_and_log().await?;
        let request = &PeerRequest::TransferLeader(TransferLeaderRequest::new(from.into(), to, last_log_id));
        let notify = |voter| async move {
            let response = self.peers.call_extended(voter, &(request, reason), RESPONSE_WAIT_MAX).await;
            if voter == to && !matches!(response, Ok((PeerResponse::TransferLeader(Ok(())), _))) {
                self.elector.report(Event::TransferFailed(transfer));
            }
        };
        join_all(self.node.voters().except(from.member.0).into_iter().map(notify)).await;
        Ok(())
    }

    fn publish(&self, leadership: Leadership) {
        self.published.send_if_modified(|known| std::mem::replace(known, leadership) != leadership);
    }
}
