//! Whether this member still leads: a majority of the voters says so, each from Raft's own state.
//!
//! ```text
//!   leader                                   voters
//!     index to apply = what is committed, or the first entry of its own term
//!     "have you a vote above mine?" ────────▶ Raft's vote, as it is when the question comes
//!     a majority has none ◀────────────────── so nobody else had committed anything before the question
//! ```
//! openraft has such a confirmation too; docs/decisions/0021-confirmed-reads.md tells why it is not enough. Members
//! of release 0.1.0 do not know the question. Where it takes them to make a majority, the leader commits an empty
//! entry instead: nobody but a leader can.
//!
//! Each voter has one task, and so at most one question under way: one that answers slowly is asked next for
//! the newest round only.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::Fatal;
use openraft::vote::RaftLeaderId;
use openraft::{RaftState, ReadPolicy};
use quorate_core::breaks::{Break, is_broken};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::Inner;
use crate::messages::{MALFORMED, PeerRequest, PeerResponse};
use quorate_runtime::tasks::TaskGuard;
use quorate_storage::types::{TypeConfig, Vote};
use quorate_transport::peer::PeerError;

/// How long a voter may take to answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a majority may take to answer before an entry is committed instead, if some voters do not know the
/// question.
const SOME_DO_NOT_KNOW: Duration = Duration::from_millis(100);
/// Pause before a voter is asked again that could not be reached.
const RETRY: Duration = Duration::from_millis(50);
/// Answers that wait for the round to read them; there is at most one a voter.
const ANSWERS_MAX: usize = 64;

/// Asks the voters, round after round.
#[derive(Debug)]
pub(super) struct Confirmation {
    inner: Arc<Inner>,
    round: u64,
    questions: watch::Sender<Option<Question>>,
    answers: mpsc::Receiver<Answer>,
    answer: mpsc::Sender<Answer>,
    voters: BTreeMap<u64, TaskGuard>,
}

#[derive(Clone, Copy, Debug)]
struct Question {
    round: u64,
    vote: Vote,
}

#[derive(Clone, Copy, Debug)]
struct Answer {
    round: u64,
    voter: u64,
    /// `None`: it did not answer.
    agrees: Option<bool>,
}

/// What a leader holds for true until a majority has been asked.
#[derive(Clone, Debug)]
struct Claim {
    vote: Vote,
    index: u64,
    /// One set of voters, or both during a change of members.
    voters: Vec<BTreeSet<u64>>,
}

impl Claim {
    fn of(state: &RaftState<TypeConfig>, member: u64) -> Option<Claim> {
        let vote = *state.vote_ref();
        if !vote.is_committed() || *vote.leader_id().node_id() != member {
            return None;
        }
        let term = vote.leader_id().to_committed();
        let committed = state.cluster_committed().filter(|log_id| *log_id.committed_leader_id() == term);
        // Before its first entry is committed, a leader does not know what others have committed before it.
        let index = committed.or(state.log_ids.last())?.index();
        Some(Claim { vote, index, voters: state.membership_state.effective().get_joint_config().clone() })
    }

    fn is_majority(&self, of: &BTreeSet<u64>) -> bool {
        self.voters.iter().all(|voters| voters.intersection(of).count() > voters.len() / 2)
    }
}

impl Confirmation {
    /// Has asked nobody yet.
    pub fn new(inner: Arc<Inner>) -> Confirmation {
        let (answer, answers) = mpsc::channel(ANSWERS_MAX);
        let questions = watch::Sender::new(None);
        Confirmation { inner, round: 0, questions, answers, answer, voters: BTreeMap::new() }
    }

    /// The index to apply before answering a read that arrived before this call; `None` if this member does not
    /// lead, or a majority does not say so.
    ///
    /// # Cancel safety
    /// The next round takes nothing over from one that was dropped.
    pub async fn round(&mut self) -> Option<u64> {
        let member = self.inner.member.0;
        let claim = self.inner.raft.with_raft_state(move |state| Claim::of(state, member)).await.ok()??;
        let voters: BTreeSet<u64> = claim.voters.iter().flatten().copied().collect();
        let knows = |voter: &u64| *voter == member || self.inner.acquaintances.has_greeted(*voter);
        let knowing: BTreeSet<u64> = voters.iter().copied().filter(knows).collect();
        if is_broken(Break::TrustsOpenraftsReadIndex) {
            let (read, _) = self.inner.raft.get_read_log_id(ReadPolicy::ReadIndex).await.ok()?;
            return Some(read.index());
        }
        if knowing == voters || is_broken(Break::OldMembersDoNotCount) {
            return self.majority_agrees(&claim, knowing).await.then_some(claim.index);
        }
        if claim.is_majority(&knowing)
            && let Ok(true) = timeout(SOME_DO_NOT_KNOW, self.majority_agrees(&claim, knowing)).await
        {
            return Some(claim.index);
        }
        let committed = self.inner.raft.write_blank().await.ok()?;
        Some(committed.log_id().index())
    }

    /// Asks those who know the question, until a majority agrees or cannot any more.
    async fn majority_agrees(&mut self, claim: &Claim, knowing: BTreeSet<u64>) -> bool {
        self.ask(&knowing, claim.vote);
        let (mut agree, mut may_agree) = (BTreeSet::from([self.inner.member.0]), knowing);
        while !claim.is_majority(&agree) && !is_broken(Break::OneVoterConfirms) {
            if !claim.is_majority(&may_agree) {
                return false;
            }
            let Some(answer) = self.answers.recv().await else { return false };
            match answer.agrees {
                _ if answer.round != self.round => {}
                Some(true) => _ = agree.insert(answer.voter),
                Some(false) | None => _ = may_agree.remove(&answer.voter),
            }
        }
        true
    }

    fn ask(&mut self, knowing: &BTreeSet<u64>, vote: Vote) {
        self.voters.retain(|voter, _| knowing.contains(voter));
        for voter in knowing.iter().filter(|voter| **voter != self.inner.member.0) {
            self.voters.entry(*voter).or_insert_with(|| {
                let asking = ask(self.inner.clone(), *voter, self.questions.subscribe(), self.answer.clone());
                TaskGuard::spawn("confirmation", asking)
            });
        }
        self.round += 1;
        self.questions.send_replace(Some(Question { round: self.round, vote }));
    }
}

/// Asks one voter the newest question whenever it has answered the one before.
async fn ask(
    inner: Arc<Inner>,
    voter: u64,
    mut questions: watch::Receiver<Option<Question>>,
    answers: mpsc::Sender<Answer>,
) {
    // The question that it was made for may be there already.
    questions.mark_changed();
    while questions.changed().await.is_ok() {
        let Some(Question { round, vote }) = *questions.borrow_and_update() else { continue };
        let agrees = match inner.ask_member(voter, &PeerRequest::Confirm(vote), PATIENCE).await {
            Ok(PeerResponse::Confirmed(agrees)) => Some(agrees),
            Err(PeerError::Refused(why)) if why.starts_with(MALFORMED) => {
                // It went back to release 0.1.0.
                inner.acquaintances.forget_greeting(voter);
                None
            }
            Ok(_) | Err(_) => None,
        };
        if answers.send(Answer { round, voter, agrees }).await.is_err() {
            return;
        }
        if agrees.is_none() {
            sleep(RETRY).await;
        }
    }
}

impl Inner {
    /// Whether this member has no vote above a leader's.
    pub(super) async fn confirms(&self, vote: Vote) -> Result<bool, Fatal<TypeConfig>> {
        self.raft.with_raft_state(move |state| *state.vote_ref() <= vote).await
    }
}
