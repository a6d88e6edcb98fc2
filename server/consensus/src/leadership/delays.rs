//! Estimates the delay to each peer and to a quorum, from handshakes. It takes the time as an argument.
//!
//! - An estimate ages: a peer that has stopped responding soon stops counting.
//! - The estimate for a quorum comes from the fastest voters that form one. A slow voter counts only while it is
//!   needed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::machine::Time;
use super::pauses::PAUSE_MAX;
use super::timeouts::{
    MEASURING_INTERVAL, QUORUM_SILENCE_MAX, RESPONSE_WAIT_MAX, ROUND_TRIP_SLOW, ROUND_TRIP_UNMEASURED,
    SYNC_SLOW,
};
use crate::membership::voters::Voters;

/// How much later than its pauses predict a handshake may complete.
const HANDSHAKE_SLACK: Duration = Duration::from_secs(1);

/// A round trip, a sync time, and the length of recurring scheduling pauses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Delay {
    pub round_trip: Duration,
    pub sync: Duration,
    pub pause: Duration,
}

/// One member's measurements of its peers.
#[derive(Debug)]
pub(super) struct Delays {
    member: u64,
    voters: Voters,
    peers: BTreeMap<u64, Peer>,
}

#[derive(Debug)]
struct Peer {
    /// The latest round trips, newest first.
    samples: [Duration; 3],
    sync: Duration,
    pause: Duration,
    measured_at: Time,
    /// Whether a handshake has failed or its leader lease has expired since the measurement.
    is_suspected: bool,
}

impl Peer {
    /// Returns the shortest sample. The others may include a new connection, a retransmission or a pause.
    fn round_trip(&self) -> Duration {
        self.samples.into_iter().min().unwrap_or_default()
    }

    /// Returns false once two handshakes should have succeeded since the last one.
    fn is_recent(&self, now: Time) -> bool {
        now < self.measured_at + 2 * MEASURING_INTERVAL + 4 * (self.round_trip() + self.pause)
    }
}

impl Delays {
    pub fn new(member: u64) -> Delays {
        Delays { member, voters: Voters::default(), peers: BTreeMap::new() }
    }

    /// Records the duration of a handshake, and the delays that the peer reported in it.
    pub fn record(&mut self, now: Time, member: u64, delay: Delay) {
        let round_trip = delay.round_trip.min(RESPONSE_WAIT_MAX);
        let sync = delay.sync.min(RESPONSE_WAIT_MAX);
        let [first, second, _] = self.peers.get(&member).map_or([round_trip; 3], |peer| peer.samples);
        let peer = Peer {
            samples: [round_trip, first, second],
            sync,
            pause: delay.pause.min(PAUSE_MAX),
            measured_at: now,
            is_suspected: false,
        };
        self.peers.insert(member, peer);
    }

    /// Prefers other voters to `member` until it is measured again.
    pub fn suspect(&mut self, member: u64) {
        if let Some(peer) = self.peers.get_mut(&member) {
            peer.is_suspected = true;
        }
    }

    /// Forgets the peers that were removed, and records which ones vote.
    pub fn set_peers(&mut self, is_peer: impl Fn(u64) -> bool, voters: Voters) {
        self.peers.retain(|member, _| is_peer(*member));
        self.voters = voters;
    }

    /// Returns the last known round trip to a peer, however old it is.
    pub fn round_trip(&self, member: u64) -> Option<Duration> {
        self.peers.get(&member).map(Peer::round_trip)
    }

    /// Returns the peers with a recent measurement.
    pub fn reached(&self, now: Time) -> BTreeSet<u64> {
        self.peers.iter().filter(|(_, peer)| peer.is_recent(now)).map(|(id, _)| *id).collect()
    }

    /// Returns whether the handshakes with a quorum keep completing as often as the pauses allow.
    pub fn hears_quorum(&self, now: Time, own_pause: Duration) -> bool {
        // A handshake can wait for this member twice: to send the request, and to read the response.
        let is_on_time = |peer: &Peer| {
            let duration = peer.round_trip() + peer.pause + 2 * own_pause;
            now < peer.measured_at + (MEASURING_INTERVAL + duration + HANDSHAKE_SLACK).min(QUORUM_SILENCE_MAX)
        };
        self.voters.has_quorum(|voter| voter == self.member || self.peers.get(&voter).is_some_and(is_on_time))
    }

    pub fn of_peer(&self, now: Time, member: u64) -> Delay {
        match self.peers.get(&member) {
            Some(peer) if peer.is_recent(now) => {
                Delay { round_trip: peer.round_trip(), sync: peer.sync, pause: peer.pause }
            }
            // An outdated measurement may shorten the timeouts, but never lengthens them.
            old => {
                let round_trip = old.map_or(Duration::MAX, Peer::round_trip).min(ROUND_TRIP_UNMEASURED);
                Delay { round_trip, ..Delay::default() }
            }
        }
    }

    /// Returns the delay of the fastest working quorum that includes this member and `other`.
    pub fn with(&self, now: Time, other: u64) -> Delay {
        self.slowest(now, &self.quorum(now, [self.member, other].into(), None))
    }

    /// Returns the delay of the fastest working quorum that could replace `leader`.
    pub fn without(&self, now: Time, leader: u64) -> Delay {
        self.slowest(now, &self.quorum(now, [self.member].into(), Some(leader)))
    }

    /// Returns the delay for the leader lease of `leader`. Beyond [`ROUND_TRIP_SLOW`], its round trip counts only as
    /// far as a quorum without it is slow too. A degrading link would otherwise lengthen the timeout that should detect
    /// it.
    pub fn of_leader(&self, now: Time, leader: u64) -> Delay {
        let delay = self.with(now, leader);
        let ceiling =
            self.alternative(now, leader).map_or(Duration::MAX, |theirs| theirs.max(ROUND_TRIP_SLOW));
        // Likewise, a starved leader is replaced if the others are not starved.
        let pause = delay.pause.min(self.without(now, leader).pause);
        Delay { round_trip: delay.round_trip.min(ceiling), pause, ..delay }
    }

    /// Returns a pessimistic round trip to a quorum without `leader`, if there is one. It follows a slowdown at
    /// once, even while the first slow handshake is still in flight.
    pub fn alternative(&self, now: Time, leader: u64) -> Option<Duration> {
        let quorum = self.quorum(now, [self.member].into(), Some(leader));
        if !self.voters.has_quorum(|voter| voter != leader && quorum.contains(&voter)) {
            return None;
        }
        let latest = |peer: &Peer| {
            // The next handshake has been in flight since the measuring interval ended.
            peer.samples[0].max(peer.pause).max(now.saturating_sub(peer.measured_at + MEASURING_INTERVAL))
        };
        Some(quorum.iter().filter_map(|voter| self.peers.get(voter)).map(latest).max().unwrap_or_default())
    }

    /// Adds recently measured voters to `members`, best first, until they are a quorum or none is left.
    fn quorum(&self, now: Time, mut members: BTreeSet<u64>, avoided: Option<u64>) -> BTreeSet<u64> {
        let usable = self.peers.iter().filter(|(id, peer)| self.voters.contains(**id) && peer.is_recent(now));
        let mut usable: Vec<_> = usable.collect();
        usable.sort_by_key(|(id, peer)| {
            (Some(**id) == avoided, peer.is_suspected, peer.round_trip() + peer.sync + peer.pause)
        });
        for (id, _) in usable {
            if self.voters.has_quorum(|voter| members.contains(&voter)) {
                break;
            }
            members.insert(*id);
        }
        members
    }

    fn slowest(&self, now: Time, members: &BTreeSet<u64>) -> Delay {
        let peers = members.iter().filter_map(|id| self.peers.get(id)).filter(|peer| peer.is_recent(now));
        peers.fold(Delay::default(), |delay, peer| Delay {
            round_trip: delay.round_trip.max(peer.round_trip()),
            sync: delay.sync.max(peer.sync.min(SYNC_SLOW)),
            pause: delay.pause.max(peer.pause),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Returns the estimates of member 1, which has measured members 2 and 3 at time zero.
    fn measured(round_trips_ms: [u64; 2]) -> Delays {
        let mut delays = Delays::new(1);
        delays.set_peers(|_| true, Voters(vec![[1, 2, 3].into()]));
        for (member, round_trip) in (2..).zip(round_trips_ms.map(ms)) {
            delays.record(ms(0), member, Delay { round_trip, sync: round_trip, pause: ms(0) });
        }
        delays
    }

    #[test]
    fn a_slow_voter_counts_only_while_the_quorum_needs_it() {
        let mut delays = measured([2, 900]);
        assert_eq!(delays.with(ms(0), 1).round_trip, ms(2));
        assert_eq!(delays.with(ms(0), 3).round_trip, ms(900));
        assert_eq!(delays.without(ms(0), 2).round_trip, ms(900));
        delays.suspect(2);
        assert_eq!(delays.with(ms(0), 1).round_trip, ms(900));
    }

    #[test]
    fn a_leaders_pauses_lengthen_its_lease_only_if_the_others_are_starved_too() {
        let starved = Delay { pause: ms(900), ..Delay::default() };
        let mut delays = measured([2, 2]);
        delays.record(ms(0), 3, starved);
        assert_eq!(delays.with(ms(0), 1).pause, ms(0));
        assert_eq!(delays.with(ms(0), 3).pause, ms(900));
        assert_eq!(delays.of_leader(ms(0), 3).pause, ms(0));
        delays.record(ms(0), 2, starved);
        assert_eq!(delays.of_leader(ms(0), 3).pause, ms(900));
        assert_eq!(delays.alternative(ms(0), 3), Some(ms(900)));
    }

    #[test]
    fn a_voter_that_is_gone_stops_counting() {
        let delays = measured([2, 900]);
        assert_eq!(delays.with(ms(8_000), 3), Delay::default());
        assert_eq!(
            delays.of_peer(ms(8_000), 3),
            Delay { round_trip: ROUND_TRIP_UNMEASURED, ..Delay::default() }
        );
    }

    #[test]
    fn a_leaders_round_trip_has_a_ceiling_unless_the_others_are_slow_too() {
        assert_eq!(measured([2, 3_000]).of_leader(ms(0), 3).round_trip, ROUND_TRIP_SLOW);
        assert_eq!(measured([3_000, 3_000]).of_leader(ms(0), 3).round_trip, ms(3_000));
    }

    #[test]
    fn an_overdue_handshake_counts_against_a_successor() {
        let delays = measured([2, 900]);
        assert_eq!(delays.alternative(ms(1_000), 3), Some(ms(2)));
        assert_eq!(delays.alternative(ms(2_700), 3), Some(ms(700)));
        assert_eq!(delays.alternative(ms(5_000), 3), None);
    }
}
