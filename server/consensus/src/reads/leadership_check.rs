//! The read index check: confirms with a majority of the voters that this member is still the leader.
//!
//! ```text
//!   leader                                   voters
//!     read index = the commit index (the last log index until an entry of this term is committed)
//!     "do you have a higher vote?" ─────────▶ compare with Raft's current vote
//!     a majority says no ◀─────────────────── so no newer leader had committed before the request
//! ```
//! docs/internals/decisions/0021-confirmed-reads.md explains why openraft's own check is not used.
//!
//! One task per voter keeps at most one request in flight. If a voter is slow, its task skips the checks that
//! it has missed and sends only the newest request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::RaftState;
use openraft::vote::RaftLeaderId;
use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::tasks::TaskGuard;
use quorate_storage::types::{TypeConfig, Vote};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::leadership::elector::Elector;
use crate::leadership::machine::{Event, Machine};
use crate::leadership::timeouts::ROUND_TRIP_SLOW;
use crate::membership::voters::Voters;
use crate::peers::Peers;
use crate::peers::messages::{PeerRequest, PeerResponse};
use crate::proposals::Proposals;
use crate::raft::Node;

/// The capacity of the channel that carries the voters' responses to the leadership check.
const RESPONSES_MAX: usize = 64;

/// Runs rounds of leadership checks against the voters.
pub(super) struct LeadershipCheck {
    peers: Arc<Peers>,
    elector: Arc<Elector>,
    proposals: Arc<Proposals>,
    round: u64,
    requests: watch::Sender<Option<Request>>,
    responses: mpsc::Receiver<Response>,
    response_sender: mpsc::Sender<Response>,
    voters: BTreeMap<u64, TaskGuard>,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    round: u64,
    vote: Vote,
}

#[derive(Clone, Copy, Debug)]
struct Response {
    round: u64,
    voter: u64,
    /// Whether the voter still accepts this leader. `None` if the voter did not respond.
    agrees: Option<bool>,
}

/// What a leader assumes until a majority confirms it: its Raft vote, the read index and the voters.
#[derive(Clone, Debug)]
pub(super) struct LeaderView {
    pub vote: Vote,
    pub index: u64,
    pub voters: Voters,
}

impl LeaderView {
    /// Returns `None` unless this member leads, and wants to go on leading.
    pub async fn current(node: &Node, elector: &Elector, proposals: &Proposals) -> Option<LeaderView> {
        if elector.read(Machine::has_resigned) {
            return None;
        }
        let member = node.member.0;
        let has_overdue_write =
            proposals.earliest_deadline.borrow().is_some_and(|deadline| deadline <= Instant::now());
        node.raft.with_raft_state(move |state| LeaderView::of(state, member, has_overdue_write)).await.ok()?
    }

    fn of(state: &RaftState<TypeConfig>, member: u64, has_overdue_write: bool) -> Option<LeaderView> {
        let vote = *state.vote_ref();
        if !vote.is_committed() || *vote.leader_id().node_id() != member {
            return None;
        }
        let term = vote.leader_id().to_committed();
        let committed = state.cluster_committed().filter(|log_id| *log_id.committed_leader_id() == term);
        // Until a leader has committed an entry of its own term, it does not know what earlier leaders
        // committed. It then uses its last log index instead. So it does while a write is past its deadline but
        // may still commit, because the caller now relies on a read to show the outcome.
        let index = committed.filter(|_| !has_overdue_write).or(state.log_ids.last())?.index();
        debug_assert!(
            committed.is_none_or(|committed| committed.index() <= index),
            "a read index covers all that is committed"
        );
        Some(LeaderView {
            vote,
            index,
            voters: Voters(state.membership_state.effective().membership().get_joint_config().clone()),
        })
    }

    fn is_majority(&self, of: &BTreeSet<u64>) -> bool {
        self.voters.has_quorum(|voter| of.contains(&voter))
    }
}

impl LeadershipCheck {
    /// Creates the checker. The tasks for the voters start with the first round.
    pub fn new(peers: Arc<Peers>, elector: Arc<Elector>, proposals: Arc<Proposals>) -> LeadershipCheck {
        let (response_sender, responses) = mpsc::channel(RESPONSES_MAX);
        let requests = watch::Sender::new(None);
        LeadershipCheck {
            peers,
            elector,
            proposals,
            round: 0,
            requests,
            responses,
            response_sender,
            voters: BTreeMap::new(),
        }
    }

    /// Returns the index to apply before serving a read that arrived before this call. Returns `None` if this
    /// member is not the leader or no majority confirms it.
    ///
    /// # Cancel safety
    /// Cancel safe: the next round ignores responses to a cancelled one.
    pub async fn round(&mut self) -> Option<u64> {
        let view = LeaderView::current(&self.peers.node, &self.elector, &self.proposals).await?;
        let voters: BTreeSet<u64> = view.voters.0.iter().flatten().copied().collect();
        self.majority_agrees(&view, voters).await.then_some(view.index)
    }

    /// Asks `voters` to confirm that this member is still the leader. Returns `true` once a majority has agreed, and
    /// `false` once a majority is no longer possible.
    async fn majority_agrees(&mut self, view: &LeaderView, voters: BTreeSet<u64>) -> bool {
        self.start_round(&voters, view.vote);
        let (mut agree, mut may_agree) = (BTreeSet::from([self.peers.node.member.0]), voters);
        while !view.is_majority(&agree) && !is_injected(InjectedBug::OneVoterConfirms) {
            if !view.is_majority(&may_agree) {
                return false;
            }
            let Some(response) = self.responses.recv().await else { return false };
            debug_assert!(response.round <= self.round, "a response belongs to a round that has begun");
            match response.agrees {
                // The voter may have responded before the reads of this round arrived.
                _ if response.round != self.round && !is_injected(InjectedBug::StaleVoteConfirms) => {}
                Some(true) => _ = agree.insert(response.voter),
                Some(false) | None => _ = may_agree.remove(&response.voter),
            }
        }
        true
    }

    fn start_round(&mut self, voters: &BTreeSet<u64>, vote: Vote) {
        self.voters.retain(|voter, _| voters.contains(voter));
        for voter in voters.iter().filter(|voter| **voter != self.peers.node.member.0) {
            self.voters.entry(*voter).or_insert_with(|| {
                let task = query_voter(
                    self.peers.clone(),
                    self.elector.clone(),
                    *voter,
                    self.requests.subscribe(),
                    self.response_sender.clone(),
                );
                TaskGuard::spawn("leadership check", task)
            });
        }
        self.round += 1;
        self.requests.send_replace(Some(Request { round: self.round, vote }));
    }
}

/// Sends the leadership confirmation requests published on `requests` to `voter`, one at a time, and passes
/// the results to `responses`. If several are published while one is in flight, only the newest is sent.
async fn query_voter(
    peers: Arc<Peers>,
    elector: Arc<Elector>,
    voter: u64,
    mut requests: watch::Receiver<Option<Request>>,
    responses: mpsc::Sender<Response>,
) {
    // The request for which this task was spawned may already have been published.
    requests.mark_changed();
    let (mut backoff, mut is_slow) = (Backoff::default(), false);
    while requests.changed().await.is_ok() {
        let Some(Request { round, vote }) = *requests.borrow_and_update() else { continue };
        let (timeout, sent) = (peers.timing.of_peer(voter).quorum_round(), Instant::now());
        let agrees = match peers.call_extended(voter, &(PeerRequest::Confirm(vote), is_slow), timeout).await {
            Ok((PeerResponse::Confirmed(agrees), extension)) => {
                let round_trip = sent.elapsed();
                is_slow = round_trip > ROUND_TRIP_SLOW;
                elector.report(Event::Measured {
                    voter: MemberId(voter),
                    round_trip,
                    alternative: extension.read(),
                });
                Some(agrees)
            }
            Ok(_) | Err(_) => None,
        };
        if responses.send(Response { round, voter, agrees }).await.is_err() {
            return;
        }
        match agrees {
            Some(_) => backoff.reset(),
            None => backoff.wait().await,
        }
    }
}
