//! Transfers the leadership on request: chooses and checks the successor, and waits for the result.
//!
//! The hand-over itself is a state of the [leadership state machine](crate::leadership).

use futures_util::future::join_all;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_runtime::backoff::Backoff;
use tokio::time::timeout;

use super::quorum_check::{check_new_voters, check_transfer_target};
use super::{Membership, PROMOTE_LAG_MAX, unavailable};
use crate::leadership::machine::{Ballot, Event, Transfer};
use crate::leadership::{Leadership, Reason};
use crate::peers::messages::{PeerRequest, PeerResponse};

impl Membership {
    /// Returns the best successor of the leader: of the voters that are nearly caught up, the one with the shortest
    /// round trip and sync time.
    ///
    /// # Errors
    /// `Unavailable` if no other voter responds.
    pub async fn best_successor(&self) -> Result<MemberId, Error> {
        let (leader, timing) = (self.node.leader(), &self.peers.timing);
        let followers = self.node.voter_ids().into_iter().filter(|voter| Some(MemberId(*voter)) != leader);
        let candidates = followers.map(|voter| async move {
            if voter == self.node.member.0 {
                return Some((voter, self.node.last_index(), timing.expected_sync()));
            }
            match self.peers.query(voter, &PeerRequest::Status).await {
                Ok(PeerResponse::Status(status)) => {
                    Some((voter, status.last_log_index, timing.of_peer(voter).append()))
                }
                Ok(_) | Err(_) => None,
            }
        });
        let candidates: Vec<_> = join_all(candidates).await.into_iter().flatten().collect();
        let last = candidates.iter().map(|(_, index, _)| *index).max().unwrap_or(0);
        // A follower with a stalled disk reports its status, but acknowledges no heartbeats.
        let responding = self.peers.responding_followers();
        let best = candidates.into_iter().min_by_key(|(voter, index, delay)| {
            (!responding.contains(voter), index + PROMOTE_LAG_MAX < last, *delay)
        });
        best.map(|(voter, ..)| MemberId(voter))
            .ok_or_else(|| unavailable("cannot transfer leadership: no voter other than the leader responds"))
    }

    /// Waits until `member` is known to lead, and returns its term. Returns `None` after a timeout.
    pub async fn wait_for_leader(&self, member: MemberId) -> Option<u64> {
        self.wait_for_successor(member.0, |known| known.leader == Some(member)).await.map(|known| known.term)
    }

    /// If this member is the leader, transfers leadership to its best successor.
    pub async fn hand_over(&self, reason: Reason) {
        if self.node.leads()
            && let Ok(MemberId(to)) = self.best_successor().await
            && let Err(error) = self.transfer(to, reason).await
        {
            tracing::warn!(%error, to, "leadership transfer failed");
        }
    }

    /// Checks that the other voters can do without this leader, and hands over. Returns the successor.
    pub(super) async fn hand_over_for_removal(&self) -> Result<u64, Error> {
        let voters = self.node.voter_ids().into_iter().collect();
        check_new_voters(&self.peers, &voters, &self.node.voters().except(self.node.member.0)).await?;
        let MemberId(successor) = self.best_successor().await?;
        self.transfer(successor, Reason::Removal).await?;
        // The successor can change the membership only after it has committed an entry.
        self.confirm_quorum().await?;
        Ok(successor)
    }

    /// Transfers this member's leadership to the voter `to`, and waits for the result of the election.
    pub(super) async fn transfer(&self, to: u64, reason: Reason) -> Result<(), Error> {
        check_transfer_target(&self.peers, to).await?;
        let (term, member) = (self.node.leadership.borrow().term, self.node.member.0);
        let from = Ballot { term, member, is_won: true };
        self.elector
            .report(Event::HandOver(Transfer { from, to, reason }, self.peers.timing.with(to).handover()));
        let elected = self.wait_for_successor(to, |known| known.term > term).await;
        let detail = match elected.and_then(|known| known.leader) {
            Some(MemberId(leader)) if leader == to => return Ok(()),
            Some(MemberId(leader)) => format!("member {leader} won the election instead of member {to}"),
            None => format!("member {to} did not become the leader in time"),
        };
        Err(Error::new(ErrorKind::OutcomeUnknown, format!("{detail}; run: quorate cluster status")))
    }

    /// Waits for a leader that `is_awaited` accepts, during a transfer to `to`. Returns `None` after a timeout.
    async fn wait_for_successor(
        &self,
        to: u64,
        is_awaited: impl Fn(Leadership) -> bool,
    ) -> Option<Leadership> {
        let elected = async {
            let mut backoff = Backoff::default();
            loop {
                let mut known = *self.node.leadership.borrow();
                // This member learns of a new term only after storing it, so with a stalled disk it must ask.
                if self.peers.timing.disk_stall().is_some()
                    && let Ok(PeerResponse::Status(status)) = self.peers.query(to, &PeerRequest::Status).await
                {
                    known = Leadership { leader: status.leader.map(MemberId), term: status.term };
                }
                if known.leader.is_some() && is_awaited(known) {
                    return known;
                }
                backoff.wait().await;
            }
        };
        timeout(self.peers.timing.with(to).new_leader(), elected).await.ok()
    }
}
