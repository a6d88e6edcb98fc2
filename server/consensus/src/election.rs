//! Decides when to send heartbeats and when to hold an election.
//!
//! openraft's timers are fixed at startup, so they are switched off, and this module follows [`crate::timing`].
//! It also runs the pre-vote, which changes no state. openraft still grants, stores and counts the real votes.
//!
//! ```text
//!   the lease expires ─▶ wait for this member's turn ─▶ pre-vote ─▶ openraft's election
//! ```

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::environment::Environment;
use quorate_storage::types::{LogId, TypeConfig, Vote};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::Inner;
use crate::messages::{PeerRequest, PeerResponse};
use crate::voters::Voters;

type RaftResult<T> = Result<T, RaftError<TypeConfig>>;

/// The progress of this member's campaign, with which two campaigning members agree on who goes first.
#[derive(Debug, Default)]
pub(crate) struct Campaign {
    state: Mutex<CampaignState>,
    is_retired: AtomicBool,
}

#[derive(Debug, Default)]
struct CampaignState {
    is_polling: bool,
    /// When this member first granted a rival's pre-vote. It yields only once, since the rival may never win.
    yielded_at: Option<Instant>,
}

impl Campaign {
    /// Prevents all further campaigns.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, CampaignState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The part of Raft's state that an election depends on.
struct Ballot {
    vote: Vote,
    last_log_id: Option<LogId>,
    voters: Voters,
    is_voter: bool,
}

/// Sends heartbeats while this member leads, and otherwise campaigns when the lease expires.
pub(super) async fn run(inner: Arc<Inner>, environment: Environment) {
    let mut leadership = inner.leadership.clone();
    loop {
        let leads = leadership.borrow_and_update().leader == Some(inner.member);
        let role = async { if leads { lead(&inner).await } else { follow(&inner, &environment).await } };
        tokio::select! {
            biased;
            Ok(()) = leadership.changed() => {}
            _stopped = role => return,
        }
    }
}

async fn lead(inner: &Inner) -> RaftResult<()> {
    let vote = inner.ballot().await?.vote;
    // After a slow election, the predecessor's transfer would otherwise count as this leader's, and as overdue.
    inner.lease.renew(vote);
    loop {
        if inner.has_resigned() {
            // A leader that was removed from the cluster steps down here. This does not affect any other.
            inner.raft.trigger().refresh_server_state(Some(vote), None).await?;
        } else {
            inner.lease.renew(vote);
        }
        inner.raft.trigger().heartbeat().await?;
        inner.ticker.next(inner.timing.floors().heartbeat).await;
    }
}

async fn follow(inner: &Inner, environment: &Environment) -> RaftResult<()> {
    let floors = inner.timing.floors();
    loop {
        *inner.campaign.lock() = CampaignState::default();
        if let Some(remaining) = inner.lease.remaining() {
            // The lease can become shorter, for example when a large append is cut off.
            sleep(remaining.min(floors.election_max)).await;
            continue;
        }
        // If only the heartbeats' connection is stuck, a read index round renews the lease in time.
        let delay = campaign_delay(inner, environment);
        let _ = tokio::join!(sleep(delay), timeout(delay, inner.barrier.index()));
        if !campaign(inner).await? {
            sleep(floors.heartbeat).await;
        }
    }
}

/// Returns the time between the lease's expiry and this member's campaign.
fn campaign_delay(inner: &Inner, environment: &Environment) -> Duration {
    let (floors, voters) = (inner.timing.floors(), Voters::of(inner));
    let stagger = inner.timing.of_quorum().campaign_stagger();
    if let Some(leader) = inner.lease.disconnected_leader() {
        // All followers notice a crash at the same time, so they can take turns by id.
        stagger * voters.except(leader).range(..inner.member.0).count() as u32
    } else if inner.voters() == [inner.member.0] {
        Duration::ZERO
    } else {
        let spread = (floors.election_max - floors.election_min).max(stagger);
        floors.election_min + spread * (environment.random_u64() % 1000) as u32 / 1000
    }
}

/// Starts an election once a quorum would vote for this member. Returns false if it gave up before.
async fn campaign(inner: &Inner) -> RaftResult<bool> {
    let ballot = inner.ballot().await?;
    let is_alone = ballot.voters.except(inner.member.0).is_empty();
    if !ballot.is_voter
        || !(is_alone || win_pre_vote(inner, &ballot).await)
        || inner.ballot().await?.vote != ballot.vote
    {
        return Ok(false);
    }
    tracing::info!("no leader responds; starting an election");
    inner.raft.trigger().elect(false).await?;
    // Reading the new vote gives this member the lease.
    Ok(inner.ballot().await?.vote != ballot.vote)
}

/// Polls the voters until the latest responses of a quorum are grants. Returns false if the campaign has become
/// needless or outdated, or this member unfit to lead.
async fn win_pre_vote(inner: &Inner, ballot: &Ballot) -> bool {
    let poll = |voter, term, mut backoff: Backoff, is_retry| async move {
        if is_retry {
            backoff.wait().await;
        }
        (voter, backoff, request_pre_vote(inner, voter, term, ballot).await)
    };
    let mut term = ballot.vote.leader_id().term + 1;
    let (mut polls, mut granted) = (FuturesUnordered::new(), BTreeSet::new());
    while inner.lease.remaining().is_none()
        && !inner.campaign.is_retired.load(Ordering::Relaxed)
        && inner.suspension().is_none()
        && inner.timing.disk_stall().is_none()
    {
        let rival_until =
            inner.campaign.lock().yielded_at.map(|at| at + inner.timing.of_quorum().election(0));
        if let Some(until) = rival_until.filter(|until| *until > Instant::now()) {
            (polls, granted) = Default::default();
            sleep_until(until).await;
            continue;
        }
        if ballot.voters.has_quorum(|voter| voter == inner.member.0 || granted.contains(&voter)) {
            return true;
        }
        if polls.is_empty() {
            inner.campaign.lock().is_polling = true;
            let others = ballot.voters.except(inner.member.0);
            polls.extend(others.into_iter().map(|voter| poll(voter, term, Backoff::default(), false)));
        }
        let Some((voter, backoff, response)) = polls.next().await else { break };
        // The voters would reject an outdated log forever, so start again with the current one.
        if !inner.ballot().await.is_ok_and(|current| current.last_log_id == ballot.last_log_id) {
            break;
        }
        granted.remove(&voter);
        if let Some(response) = response {
            granted.extend(response.vote_granted.then_some(voter));
            // A higher term is no reason to lose: this member learns it from the real vote.
            term = term.max(response.vote.leader_id().term + 1);
        }
        polls.push(poll(voter, term, backoff, true));
    }
    false
}

async fn request_pre_vote(
    inner: &Inner,
    voter: u64,
    term: u64,
    ballot: &Ballot,
) -> Option<VoteResponse<TypeConfig>> {
    inner.peer_table.check(voter).await.ok()?;
    let request = PeerRequest::PreVote(VoteRequest::new(Vote::new(term, inner.member.0), ballot.last_log_id));
    match inner.query_member(voter, &request).await {
        Ok(PeerResponse::Vote(response)) => Some(response),
        Ok(_) | Err(_) => None,
    }
}

impl Inner {
    /// Responds whether this member would vote for the sender.
    pub(crate) async fn handle_pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> RaftResult<VoteResponse<TypeConfig>> {
        let Ballot { vote, last_log_id, .. } = self.ballot().await?;
        let is_granted =
            self.lease.remaining().is_none() && request.last_log_id >= last_log_id && request.vote >= vote;
        let is_preferred =
            request.last_log_id > last_log_id || request.vote.leader_id().node_id < self.member.0;
        let mut campaign = self.campaign.lock();
        if is_granted && (is_preferred || !campaign.is_polling) {
            campaign.yielded_at.get_or_insert_with(Instant::now);
        }
        Ok(VoteResponse::new(vote, last_log_id, is_granted))
    }

    /// Passes a request for a vote to Raft. The candidate has won a pre-vote, or was chosen by the leader.
    pub(crate) async fn handle_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> RaftResult<VoteResponse<TypeConfig>> {
        // The flag only skips openraft's own lease, which is too long to expire. Term and log are still checked.
        let response = self.raft.vote(VoteRequest { leadership_transfer: true, ..request }).await?;
        if response.vote_granted {
            self.lease.renew(response.vote);
        }
        Ok(response)
    }

    /// Returns whether this leader wants to be replaced. It then confirms no reads, so that its leases expire.
    pub(crate) fn has_resigned(&self) -> bool {
        self.suspension().is_some() || self.lease.is_transfer_overdue()
    }

    /// Reads Raft's state, after any vote that it is storing. A vote for a new candidate starts its lease.
    async fn ballot(&self) -> RaftResult<Ballot> {
        let member = self.member.0;
        let ballot = self.raft.with_raft_state(move |state| {
            let (effective, committed) =
                (state.membership_state.effective(), state.membership_state.committed());
            Ballot {
                vote: *state.vote_ref(),
                last_log_id: state.log_ids.last().copied(),
                voters: Voters(effective.get_joint_config().clone()),
                // A voter may be needed to commit its own removal.
                is_voter: effective.voter_ids().chain(committed.voter_ids()).any(|voter| voter == member),
            }
        });
        let ballot = ballot.await?;
        if !ballot.vote.is_committed() {
            self.lease.renew(ballot.vote);
        }
        Ok(ballot)
    }
}
