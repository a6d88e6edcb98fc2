//! The read index check: confirms with a majority of the voters that this member is still the leader.
//!
//! ```text
//!   leader                                   voters
//!     read index = the commit index (the last log index until an entry of this term is committed)
//!     "do you have a higher vote?" ─────────▶ compare with Raft's current vote
//!     a majority says no ◀─────────────────── so no newer leader had committed before the request
//! ```
//! docs/decisions/0021-confirmed-reads.md explains why openraft's own check is not sufficient.
//!
//! One task per voter keeps at most one request in flight. If a voter is slow, its task skips the checks that
//! it has missed and sends only the newest request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::errors::Fatal;
use openraft::vote::RaftLeaderId;
use openraft::{RaftState, ReadPolicy};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::tasks::TaskGuard;
use quorate_storage::types::{TypeConfig, Vote};
use tokio::sync::{mpsc, watch};

use crate::Inner;
use crate::messages::{PeerRequest, PeerResponse};
use crate::voters::Voters;

/// The capacity of the channel that carries the voters' responses to the leadership check.
const RESPONSES_MAX: usize = 64;

/// Runs rounds of leadership checks against the voters.
#[derive(Debug)]
pub(super) struct LeadershipCheck {
    inner: Arc<Inner>,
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

/// A leadership claim that a majority has yet to confirm: this member's Raft vote and the read index.
#[derive(Clone, Debug)]
struct Claim {
    vote: Vote,
    index: u64,
    voters: Voters,
}

impl Claim {
    fn of(state: &RaftState<TypeConfig>, member: u64) -> Option<Claim> {
        let vote = *state.vote_ref();
        if !vote.is_committed() || *vote.leader_id().node_id() != member {
            return None;
        }
        let term = vote.leader_id().to_committed();
        let committed = state.cluster_committed().filter(|log_id| *log_id.committed_leader_id() == term);
        // Until a leader has committed an entry of its own term, it does not know what earlier leaders
        // committed. It then uses its last log index instead.
        let index = committed.or(state.log_ids.last())?.index();
        Some(Claim {
            vote,
            index,
            voters: Voters(state.membership_state.effective().get_joint_config().clone()),
        })
    }

    fn is_majority(&self, of: &BTreeSet<u64>) -> bool {
        self.voters.has_quorum(|voter| of.contains(&voter))
    }
}

impl LeadershipCheck {
    /// Creates the checker. The tasks for the voters start with the first round.
    pub fn new(inner: Arc<Inner>) -> LeadershipCheck {
        let (response_sender, responses) = mpsc::channel(RESPONSES_MAX);
        let requests = watch::Sender::new(None);
        LeadershipCheck { inner, round: 0, requests, responses, response_sender, voters: BTreeMap::new() }
    }

    /// Returns the index to apply before serving a read that arrived before this call. Returns `None` if this
    /// member is not the leader or no majority confirms it.
    ///
    /// # Cancel safety
    /// Cancel safe: the next round ignores responses to a cancelled one.
    pub async fn round(&mut self) -> Option<u64> {
        if self.inner.has_resigned() {
            return None;
        }
        let member = self.inner.member.0;
        let claim = self.inner.raft.with_raft_state(move |state| Claim::of(state, member)).await.ok()??;
        let voters: BTreeSet<u64> = claim.voters.0.iter().flatten().copied().collect();
        if is_injected(InjectedBug::TrustsOpenraftsReadIndex) {
            return Some(self.inner.raft.get_read_log_id(ReadPolicy::ReadIndex).await.ok()?.0.index());
        }
        self.majority_agrees(&claim, voters).await.then_some(claim.index)
    }

    /// Asks `voters` to confirm that this member is still the leader. Returns `true` once a majority has agreed, and
    /// `false` once a majority is no longer possible.
    async fn majority_agrees(&mut self, claim: &Claim, voters: BTreeSet<u64>) -> bool {
        self.start_round(&voters, claim.vote);
        let (mut agree, mut may_agree) = (BTreeSet::from([self.inner.member.0]), voters);
        while !claim.is_majority(&agree) && !is_injected(InjectedBug::OneVoterConfirms) {
            if !claim.is_majority(&may_agree) {
                return false;
            }
            let Some(response) = self.responses.recv().await else { return false };
            match response.agrees {
                _ if response.round != self.round => {}
                Some(true) => _ = agree.insert(response.voter),
                Some(false) | None => _ = may_agree.remove(&response.voter),
            }
        }
        true
    }

    fn start_round(&mut self, voters: &BTreeSet<u64>, vote: Vote) {
        self.voters.retain(|voter, _| voters.contains(voter));
        for voter in voters.iter().filter(|voter| **voter != self.inner.member.0) {
            self.voters.entry(*voter).or_insert_with(|| {
                let task = query_voter(
                    self.inner.clone(),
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
    inner: Arc<Inner>,
    voter: u64,
    mut requests: watch::Receiver<Option<Request>>,
    responses: mpsc::Sender<Response>,
) {
    // The request for which this task was spawned may already have been published.
    requests.mark_changed();
    let mut backoff = Backoff::default();
    while requests.changed().await.is_ok() {
        let Some(Request { round, vote }) = *requests.borrow_and_update() else { continue };
        let timeout = inner.timing.of_peer(voter).quorum_round();
        let agrees = match inner.call_member(voter, &PeerRequest::Confirm(vote), timeout).await {
            Ok(PeerResponse::Confirmed(agrees)) => Some(agrees),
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

impl Inner {
    /// Returns whether this member still accepts the leader: it has not stored a Raft vote higher than the
    /// leader's `vote`.
    pub(super) async fn confirms(&self, vote: Vote) -> Result<bool, Fatal<TypeConfig>> {
        self.raft.with_raft_state(move |state| *state.vote_ref() <= vote).await
    }
}
