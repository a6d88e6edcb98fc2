//! A campaign: a member without a leader waits for its turn, and then polls the voters with pre-votes.
//!
//! A pre-vote changes no state, so a member that cannot win never raises the term.

use std::collections::BTreeMap;

use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::backoff::Backoff;

use super::types::{Action, Ballot, LogPosition, PreVote, PreVoteResponse, Time, View};
use crate::leadership::Reason;
use crate::leadership::timeouts::Timeouts;

/// The state of a member from the expiry of a leader lease until the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Campaign {
    /// When the wait for this member's turn began.
    began_at: Time,
    pub reason: Reason,
    /// When polling begins. Responses to earlier requests are ignored.
    turn_at: Time,
    /// Whether this member has let a rival go first. It does so only once, since the rival may never win.
    has_yielded: bool,
    /// The first rival that got this member's pre-vote, and when.
    first_grant: Option<(MemberId, Time)>,
    /// The highest term that a voter has reported. It does not end the campaign: Raft learns it in the real vote.
    term: u64,
    polls: BTreeMap<MemberId, Poll>,
    /// The end of the log when the leader lease expired.
    initial_log: Option<LogPosition>,
}

/// The requests to one voter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Poll {
    /// When the next request is due.
    due: Time,
    /// When the latest request was sent, while it is in flight.
    sent_at: Option<Time>,
    backoff: Backoff,
    is_granted: bool,
}

impl Campaign {
    pub fn new(began_at: Time, turn_at: Time, reason: Reason, initial_log: Option<LogPosition>) -> Campaign {
        Campaign { began_at, reason, turn_at, initial_log, ..Campaign::default() }
    }

    /// Returns the log position that a rival must have for this member's pre-vote.
    ///
    /// Entries that arrived after the leader lease's expiry do not count. A leader that keeps appending would otherwise
    /// outdate every request in flight. The rival may lose the real vote, but its term ends that leadership.
    pub fn required_log(&self, view: &View) -> Option<LogPosition> {
        self.initial_log.min(view.last_log)
    }

    /// Discards the grants so far, and does not poll before `until`.
    pub fn postpone(&mut self, until: Time) -> Time {
        self.polls.clear();
        self.turn_at = self.turn_at.max(until);
        self.turn_at
    }

    /// Returns when `suspect`, whose leader lease has expired, may have this member's pre-vote. The other members go
    /// first, or one that can win elections but cannot lead would win every one.
    ///
    /// A rival that already has this member's pre-vote may still lose the election because its log is short. The
    /// other members' turn then begins only after that election.
    pub fn turn_of(&self, suspect: MemberId, timeouts: Timeouts, failures: u32) -> Time {
        let rival = self.first_grant.filter(|(rival, _)| *rival != suspect);
        let others_turn =
            rival.map_or(self.began_at, |(_, at)| at + timeouts.election(0) + timeouts.election(failures));
        others_turn.max(self.began_at) + timeouts.first_turn()
    }

    pub fn record_grant(&mut self, now: Time, rival: MemberId) {
        self.first_grant.get_or_insert((rival, now));
    }

    /// Lets a rival go first. A member that is already polling yields only to a preferred rival, so that two do not
    /// both wait.
    pub fn yield_to_rival(&mut self, is_preferred: bool, until: Time) {
        if !self.has_yielded && (is_preferred || self.polls.is_empty()) {
            self.has_yielded = true;
            self.postpone(until);
        }
    }

    /// Records the result of a request. A response counts however late it is.
    pub fn record(&mut self, now: Time, voter: MemberId, sent_at: Time, response: Option<PreVoteResponse>) {
        let Some(poll) = self.polls.get_mut(&voter).filter(|_| sent_at >= self.turn_at) else { return };
        // Only the latest request determines when the next one is due.
        if poll.sent_at == Some(sent_at) {
            poll.sent_at = None;
            poll.due = now + poll.backoff.next_delay();
            poll.is_granted = false;
        }
        if let Some(response) = response {
            poll.is_granted = response.is_granted;
            self.term = self.term.max(response.term);
        }
    }

    /// Returns whether a quorum would vote for `member`.
    pub fn is_won(&self, now: Time, member: MemberId, view: &View) -> bool {
        let grants = |voter| voter == member || self.polls.get(&voter).is_some_and(|poll| poll.is_granted);
        now >= self.turn_at && view.voters.has_quorum(grants)
    }

    /// Returns how many elections to start from this member's `term`. Each raises the term by one.
    ///
    /// Raft rejects a rival with a short log without adopting its term. An election in that same term could lose
    /// to the rival's vote for itself, and cost a whole timeout.
    pub fn elections(&self, term: u64) -> u32 {
        if self.term == term + 1 { 2 } else { 1 }
    }

    /// Sends the requests that are due, and returns the next deadline. `term` is this member's current term.
    pub fn poll(
        &mut self,
        now: Time,
        member: MemberId,
        term: u64,
        view: &View,
        actions: &mut Vec<Action>,
    ) -> Time {
        if now < self.turn_at {
            return self.turn_at;
        }
        let ballot = Ballot { term: self.term.max(term) + 1, member, is_won: false };
        let last_log =
            if is_injected(InjectedBug::FailedTransferStalls) { self.initial_log } else { view.last_log };
        let request = PreVote { ballot, last_log };
        let overdue = now + view.without_leader.request();
        let mut deadline = overdue;
        for voter in view.voters.except(member) {
            let poll = self.polls.entry(voter).or_default();
            if now >= poll.due {
                // A voter that has stopped responding could not grant the real vote.
                poll.is_granted &= poll.sent_at.is_none();
                poll.sent_at = Some(now);
                poll.due = overdue;
                actions.push(Action::RequestPreVote { voter, request, sent_at: now });
            }
            deadline = deadline.min(poll.due);
        }
        deadline
    }
}
