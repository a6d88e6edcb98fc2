//! Transfers the leadership on request: checks the successor, and waits for the result.
//!
//! The hand-over itself is a state of the [leadership state machine](crate::leadership).

use quorate_core::automatic_actions::AutomaticAction;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_runtime::backoff::Backoff;
use tokio::time::timeout;

use super::quorum_check::{check_new_voters, wait_for_log};
use super::successors::Successor;
use super::voters::Voters;
use super::{Membership, unavailable};
use crate::leadership::machine::{Ballot, Event, Transfer};
use crate::leadership::{Leadership, Reason};
use crate::peers::messages::{PeerRequest, PeerResponse};

const UNREACHABLE: &str = "is unreachable or not replicating";

impl Membership {
    /// Waits until `member` is known to lead, and returns its term. Returns `None` after a timeout.
    pub async fn wait_for_leader(&self, member: MemberId) -> Option<u64> {
        self.wait_for_successor(member.0, |known| known.leader == Some(member)).await.map(|known| known.term)
    }

    /// If this member is the leader, tries its successors in turn until one leads. In a shortage, it tries only
    /// those with more resources.
    pub async fn hand_over(&self, reason: Reason) {
        let own = *self.capacity.borrow();
        if self.node.leads() {
            let mut successors = self.successors().await;
            let voters = self.node.voters();
            // When the whole cluster stops, no member can lead. That is no failed transfer to warn of.
            successors.retain(|successor| successor.can_lead(&voters, Some(self.node.member.0)));
            if reason == Reason::Shortage {
                successors.retain(|successor| {
                    successor.capacity() < own && AutomaticAction::YieldInShortage.attempt()
                });
            }
            self.hand_over_to_first(&successors, reason).await;
        }
    }

    /// Checks that the other voters can do without this leader, and hands over. Returns the successor.
    pub(super) async fn hand_over_for_removal(&self) -> Result<u64, Error> {
        let member = self.node.member;
        let voters = self.node.voter_ids().into_iter().collect();
        let remaining = self.node.voters().except(member.0);
        check_new_voters(&self.peers, &voters, &remaining).await?;
        let remaining = Voters(vec![remaining]);
        let mut successors = self.successors().await;
        successors.retain(|successor| successor.can_lead(&remaining, None));
        if successors.is_empty() {
            let detail = format!(
                "without member {member}, no voter that may lead reaches a quorum. Nothing was changed. To find the \
                 cause, run: quorate cluster check"
            );
            return Err(Error::new(ErrorKind::NewConfigNoQuorum, detail));
        }
        let successor = self.hand_over_to_first(&successors, Reason::Removal).await.ok_or_else(|| {
            unavailable(format!(
                "member {member} was not removed, because no other voter took over; try again"
            ))
        })?;
        // The successor can change the membership only after it has committed an entry.
        if self.peers.timing.disk_stall().is_none() {
            self.confirm_quorum().await?;
        }
        Ok(successor.0)
    }

    /// Returns the member that leads instead of this one, if any does.
    async fn hand_over_to_first(&self, successors: &[Successor], reason: Reason) -> Option<MemberId> {
        let member = self.node.member;
        for successor in successors {
            let to = successor.member;
            let error = match self.begin_transfer(successor, reason).await {
                Ok(term) => {
                    let has_ended =
                        |known: Leadership| known.term > term || !self.elector.is_handing_over(term, member);
                    match self.wait_for_successor(to, has_ended).await.and_then(|known| known.leader) {
                        Some(leader) if leader != member => return Some(leader),
                        _ => unavailable(timed_out(to)),
                    }
                }
                Err(error) => error,
            };
            tracing::warn!(%error, to, "leadership transfer failed");
        }
        self.node.leader().filter(|leader| *leader != member)
    }

    /// Checks the successor and starts the hand-over. Returns the term that is to end.
    async fn begin_transfer(&self, successor: &Successor, reason: Reason) -> Result<u64, Error> {
        let to = successor.member;
        let member = self.node.member.0;
        if !successor.can_lead(&self.node.voters(), Some(member)) {
            return Err(self.unusable(to, "has a fault or reaches no quorum"));
        }
        wait_for_log(&self.peers, to, self.unusable(to, UNREACHABLE)).await?;
        let from =
            Ballot { term: self.node.leadership.borrow().term, member: self.node.member, is_won: true };
        let transfer = Transfer { from, to: MemberId(to), reason };
        self.elector.report(Event::HandOver(transfer, self.peers.timing.with(to).handover()));
        Ok(from.term)
    }

    fn unusable(&self, target: u64, why: &str) -> Error {
        unavailable(format!(
            "member {target} {why}, so member {} remains the leader; choose another voter",
            self.node.member
        ))
    }

    /// Transfers this member's leadership to the voter `to`, and waits for the result, even for a late one.
    pub(crate) async fn transfer(&self, to: u64, reason: Reason) -> Result<(), Error> {
        if !self.node.voters().contains(to) {
            return Err(Error::bad_arguments(format!(
                "cannot transfer leadership: member {to} is not a voter"
            )));
        }
        if to == self.node.member.0 {
            return Ok(());
        }
        // The follower keeps its clients waiting until it has a response.
        if reason == Reason::LostWrites && !self.elector.accepts_takeover() {
            return Err(self.unusable(to, "asked during a snapshot, or too soon after another hand-over"));
        }
        let successor = self.describe(to).await.ok_or_else(|| self.unusable(to, UNREACHABLE))?;
        if successor.avoids_leadership {
            return Err(Error::bad_arguments(format!(
                "cannot transfer leadership: member {to} has avoid_leadership set, and would hand it back"
            )));
        }
        let term = self.begin_transfer(&successor, reason).await?;
        let elected = self.wait_for_successor(to, |known| known.term > term).await;
        let detail = match elected.and_then(|known| known.leader) {
            Some(MemberId(leader)) if leader == to => return Ok(()),
            Some(MemberId(leader)) => format!("member {leader} won the election instead of member {to}"),
            None => timed_out(to),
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

fn timed_out(to: u64) -> String {
    format!("member {to} did not become the leader in time")
}
