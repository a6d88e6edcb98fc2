//! The leader lease: how long this member supports the current leader or candidate. Until it expires, the member
//! neither campaigns nor grants a pre-vote. It only prevents needless elections; no read depends on it.
//!
//! - A leader has the lease while its messages arrive, this member's read index rounds complete, and its commits
//!   have not stalled.
//! - A candidate has it for the length of an election, which grows while elections have no result.

use quorate_core::automatic_actions::AutomaticAction;

use super::types::{Ballot, Time};
use crate::leadership::Reason;
use crate::leadership::timeouts::Timeouts;

/// What this member has seen of one leader or candidate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LeaderLease {
    granted_at: Time,
    /// The number of failed elections before this one.
    failures: u32,
    heard_at: Time,
    /// When a read index round last completed.
    pub confirmed_at: Option<Time>,
    /// The heartbeats that wait for this member's disk. The leader sends the next only after the response.
    pub heartbeats: u32,
    /// Whether the leader's append stream has broken since its last message.
    pub is_disconnected: bool,
    /// When a part of an incomplete append last arrived. On a slow link, it delays all other messages.
    pub receiving_at: Option<Time>,
    /// Since when the leader has reported stalled commits.
    pub stalled_since: Option<Time>,
    /// Whether a leader whose commits advance is sending this member a snapshot.
    pub awaits_snapshot: bool,
}

impl LeaderLease {
    pub fn new(now: Time, failures: u32) -> LeaderLease {
        LeaderLease { granted_at: now, failures, heard_at: now, ..LeaderLease::default() }
    }

    /// Records a message of the leader.
    pub fn renew(&mut self, now: Time) {
        self.heard_at = now;
        self.is_disconnected = false;
    }

    /// Records this member's response to a heartbeat.
    pub fn finish_heartbeat(&mut self, now: Time) {
        self.heard_at = now;
        self.heartbeats = self.heartbeats.saturating_sub(1);
    }

    /// Returns the number of consecutive failed elections, should this lease expire.
    pub fn failures_at_expiry(&self) -> u32 {
        // A leader that has completed a read index round has worked, so its election has not failed.
        if self.confirmed_at.is_some() { 0 } else { self.failures.saturating_add(1) }
    }

    /// Returns when the lease of `holder` expires unless it is renewed, and why.
    pub fn expiry(&self, now: Time, holder: Ballot, timeouts: Timeouts) -> (Time, Reason) {
        let election = timeouts.election(self.failures);
        if !holder.is_won {
            return (self.granted_at + election, Reason::ElectionFailed);
        }
        // The leader cannot send another heartbeat while it waits for this member's response.
        let heard_at = if self.heartbeats > 0 { now } else { self.heard_at };
        // A read index round replaces heartbeats until the leader must have reopened a stuck connection. It does
        // not after a disconnect: a suspended leader of release 0.3 closes its streams, but still serves reads.
        let round_at = self.confirmed_at.filter(|_| !self.is_disconnected).unwrap_or_default();
        let alive_at = round_at.clamp(heard_at, heard_at + 2 * timeouts.unconfirmed());
        let silent = alive_at + timeouts.leader_lease(self.is_disconnected);

        // Heartbeats alone do not show that the leader has a quorum, or accepts connections.
        let unconfirmed = match self.confirmed_at {
            // A quorum that needs this member could commit only after another leader had sent the snapshot again.
            _ if self.awaits_snapshot => Time::MAX,
            Some(at) => at + timeouts.unconfirmed(),
            // A new leader gets time for its first round.
            None => self.granted_at + timeouts.stall().max(election),
        };
        // The simulator can switch off a rule that is due, to measure what it gains.
        let applies = |expiry, action: AutomaticAction| now < expiry || action.attempt();
        let (expiry, reason) =
            if unconfirmed < silent && applies(unconfirmed, AutomaticAction::DeposeUnconfirmed) {
                (unconfirmed, Reason::Unconfirmed)
            } else {
                (silent, if self.is_disconnected { Reason::Disconnected } else { Reason::TimedOut })
            };

        // An append in transit delays the heartbeats and the rounds. It does not excuse stalled commits.
        let expiry = self.receiving_at.map_or(expiry, |at| expiry.max(at + timeouts.unconfirmed()));
        match self.stalled_since.map(|since| since + timeouts.stall()) {
            Some(stalled) if stalled < expiry && applies(stalled, AutomaticAction::DeposeStalled) => {
                (stalled, Reason::Stalled)
            }
            _ => (expiry, reason),
        }
    }
}
