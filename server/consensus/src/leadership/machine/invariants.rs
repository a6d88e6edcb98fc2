//! What must hold after each step of the [state machine](Machine). Debug builds check it, and so does every seed of the
//! simulator.

use super::{Action, Machine, View};

impl Machine {
    /// Checks the state.
    pub(super) fn check_invariants(&self) {
        if self.leads() {
            debug_assert!(
                self.ballot.is_won && self.ballot.member == self.member,
                "a leader has won the highest ballot"
            );
            debug_assert!(self.leader_lease.is_some(), "a leader supports itself");
            debug_assert_eq!(self.announced, self.ballot, "a leader has announced its election");
        }
        debug_assert!(self.announced <= self.ballot, "only an observed ballot is announced");
        debug_assert!(
            self.handover.is_none_or(|handover| handover.transfer.from == self.ballot),
            "a hand-over ends with its ballot, or it would hold the next leader's writes"
        );
    }

    /// Checks the actions that one poll has decided on.
    pub(super) fn check_actions(&self, actions: &[Action], view: &View) {
        for action in actions {
            match action {
                Action::SendHeartbeats => {
                    debug_assert!(
                        self.ballot.member == self.member,
                        "heartbeats are for this member's ballot"
                    );
                }
                Action::RequestPreVote { voter, request, .. } => {
                    self.check_candidacy(view);
                    debug_assert!(view.voters.contains(*voter), "only voters are polled");
                    debug_assert!(
                        request.ballot > self.ballot,
                        "a pre-vote is for a term that Raft could grant"
                    );
                }
                Action::Elect(_) => {
                    self.check_candidacy(view);
                    debug_assert!(self.pending_votes > 0, "the campaign waits until its own vote is stored");
                }
                Action::Transfer(transfer) => {
                    debug_assert!(self.leads() && transfer.from == self.ballot, "only the leader hands over");
                    debug_assert!(transfer.to != self.member, "the successor is another member");
                    debug_assert!(
                        self.handover.is_some(),
                        "writes wait, so that the successor gets the whole log"
                    );
                }
                Action::StepDown(_) => {
                    debug_assert!(!view.is_voter && !self.leads(), "only a removed leader steps down");
                }
                Action::Test { voter, .. } => {
                    debug_assert!(
                        self.leads() && *voter != self.member,
                        "a leader tests its possible successors"
                    );
                }
                Action::CheckLeader
                | Action::Probe
                | Action::RequestTransfer { .. }
                | Action::Announce(..) => {}
            }
        }
    }

    fn check_candidacy(&self, view: &View) {
        debug_assert!(self.is_campaigning(), "a member with a valid lease disturbs no leader");
        debug_assert!(view.is_voter, "an observer never campaigns");
        debug_assert!(!self.is_repairing, "a member that may lack acknowledged entries never campaigns");
        debug_assert!(self.suspension.is_none(), "a suspended member could win, but not lead");
    }
}
