//! The state of a leader, and the rule by which it hands over to a faster majority.
//!
//! A session's heartbeat takes up to six round trips of the leader. A distant leader therefore ends the sessions
//! of clients whose own members are healthy.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::injected_bugs::{InjectedBug, is_injected};

use super::types::{LeaderStatus, Time, View};
use crate::leadership::Reason;
use crate::leadership::timeouts::{MEASURING_INTERVAL, ROUND_TRIP_SLOW, SPEEDUP_MIN};

/// The state of a member while it leads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    pub status: LeaderStatus,
    pub heartbeat_at: Time,
    /// Whether this leader, which has been removed, has tried to hand over.
    pub is_leaving: bool,
    links: BTreeMap<u64, Link>,
}

/// The latest measurement of the link to one voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Link {
    sent_at: Time,
    round_trip: Duration,
    /// When the first of the consecutive slow requests was sent.
    slow_since: Option<Time>,
    alternative: Option<Duration>,
}

impl Link {
    /// Returns whether the link has been slow for so long that the voter has measured its own links since.
    /// Before that, a slowdown of the whole network would look like one of the leader.
    fn is_slow(&self) -> bool {
        self.slow_since.is_some_and(|since| self.sent_at >= since + MEASURING_INTERVAL + ROUND_TRIP_SLOW)
    }
}

impl Leader {
    pub fn new(now: Time, reason: Reason) -> Leader {
        Leader {
            status: LeaderStatus { is_stalled: false, reason },
            heartbeat_at: now,
            is_leaving: false,
            links: BTreeMap::new(),
        }
    }

    pub fn record(&mut self, now: Time, voter: u64, round_trip: Duration, alternative: Option<Duration>) {
        let sent_at = now.saturating_sub(round_trip);
        let earlier = self.links.get(&voter).and_then(|link| link.slow_since);
        let slow_since = (round_trip > ROUND_TRIP_SLOW).then(|| earlier.unwrap_or(sent_at));
        self.links.insert(voter, Link { sent_at, round_trip, slow_since, alternative });
    }

    /// Forgets the voters that have stopped responding or voting.
    pub fn age(&mut self, now: Time, view: &View) {
        self.links.retain(|voter, link| {
            view.voters.contains(*voter) && now < link.sent_at + 4 * link.round_trip + 2 * MEASURING_INTERVAL
        });
    }

    /// Returns the voter with the shortest round trip, and that round trip.
    pub fn nearest_voter(&self) -> Option<(u64, Duration)> {
        self.links.iter().map(|(voter, link)| (*voter, link.round_trip)).min_by_key(|(_, delay)| *delay)
    }

    /// Chooses a successor if `member` has no fast quorum and another voter has one. Returns the successor and the
    /// round trip to it.
    pub fn faster_voter(&self, member: u64, view: &View) -> Option<(u64, Duration)> {
        let is_fast = |voter| voter == member || self.links.get(&voter).is_some_and(|link| !link.is_slow());
        if view.voters.has_quorum(is_fast) || is_injected(InjectedBug::SlowLeaderIsKept) {
            return None;
        }
        let own = self.links.values().filter(|link| link.is_slow()).map(|link| link.round_trip).min()?;
        let offers =
            self.links.iter().filter_map(|(voter, link)| Some((link.alternative?, *voter, link.round_trip)));
        let (_, voter, round_trip) = offers.min().filter(|(theirs, ..)| *theirs <= own / SPEEDUP_MIN)?;
        Some((voter, round_trip))
    }
}
