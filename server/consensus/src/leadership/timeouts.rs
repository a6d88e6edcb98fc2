//! Derives every timeout between members from a round trip, a sync time and the length of scheduling pauses.
//!
//! Each timeout is a floor for a fast network, plus the round trips and syncs that its operation needs.
//! docs/internals/decisions/0003-timeouts.md has the reasons.

use std::time::Duration;

use crate::config::Timing;

/// How long a handshake or a vote waits for a response that is later than the measurements predict. It is also the
/// ceiling of each measurement, and of the time for which a leader goes unsuspected.
pub(crate) const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(16);
/// How often a successful handshake is repeated, because addresses, releases and delays change.
pub(crate) const MEASURING_INTERVAL: Duration = Duration::from_secs(2);
/// A leader with a longer round trip endangers sessions of the default timeout.
pub(crate) const ROUND_TRIP_SLOW: Duration = Duration::from_millis(500);
/// A slow leader is replaced only by a voter that is this many times as fast, in round trip or in bandwidth.
pub(super) const SPEEDUP_MIN: u32 = 4;
/// The assumed round trip to a peer that has not responded yet.
pub(super) const ROUND_TRIP_UNMEASURED: Duration = Duration::from_millis(150);
/// A sync time counts up to this limit where a failing disk would otherwise delay the detection of a failure.
pub(super) const SYNC_SLOW: Duration = SECOND;
/// A quorum that has been silent for this long has not merely paused. Pauses also hide that a member is cut off.
pub const QUORUM_SILENCE_MAX: Duration = Duration::from_secs(8);
/// While a quorum responds, pauses raise the age at which a member is stale up to this ceiling.
const STARVED_STALE_MAX: Duration = Duration::from_secs(12);
/// The floor of the election timeout doubles with each failed election, but at most this often.
const ELECTION_DOUBLINGS_MAX: u32 = 8;
const SECOND: Duration = Duration::from_secs(1);

/// The timeouts for one round trip and sync time.
///
/// Most allow for a new connection, which takes three round trips with TLS, and for a retransmission.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    pub(super) floors: Timing,
    pub(super) round_trip: Duration,
    pub(super) sync: Duration,
    pub(super) pause: Duration,
}

impl Timeouts {
    pub(crate) fn unmeasured(floors: Timing) -> Timeouts {
        Timeouts { floors, round_trip: ROUND_TRIP_UNMEASURED, sync: Duration::ZERO, pause: Duration::ZERO }
    }

    /// Returns the timeouts for a round trip of at least `round_trip`.
    pub(super) fn at_least(self, round_trip: Duration) -> Timeouts {
        Timeouts { round_trip: self.round_trip.max(round_trip), ..self }
    }

    /// Returns the timeouts that the network and the disks need by themselves.
    pub(crate) fn without_pauses(self) -> Timeouts {
        // A measured round trip can include a pause of each member, and a sync one pause.
        let round_trip = self.round_trip.saturating_sub(2 * self.pause);
        Timeouts { round_trip, sync: self.sync.saturating_sub(self.pause), pause: Duration::ZERO, ..self }
    }

    pub(crate) fn round_trip(self) -> Duration {
        self.round_trip
    }

    /// Returns whether a member that the work needs is short of CPU time.
    pub fn is_starved(self) -> bool {
        !self.pause.is_zero()
    }

    /// Returns the time that the network may add to a request.
    pub fn network_delay(self) -> Duration {
        self.delay(6, 0)
    }

    /// Returns the timeout of a request that the peer responds to at once.
    pub fn request(self) -> Duration {
        SECOND + self.network_delay()
    }

    /// Returns the timeout of a request that the leader confirms with a quorum. A stream may be silent as long.
    pub fn quorum_round(self) -> Duration {
        2 * SECOND + self.delay(10, 0)
    }

    /// Returns the time without progress after which replication counts as stalled.
    pub fn stall(self) -> Duration {
        (3 * self.floors.election_max).max(2 * SECOND) + self.delay(10, 4)
    }

    /// Returns the time within which a healthy peer responds. A silent peer is noticed before it counts as stalled.
    pub fn responsive(self) -> Duration {
        self.stall() * 3 / 4
    }

    /// Returns the time without progress after which a replication stream is reopened. A leader yields earlier.
    pub(crate) fn append_stream(self) -> Duration {
        self.stall() * 3
    }

    /// Returns the age at which a member's data is stale. It covers a failover, so that one disconnects no client.
    pub fn stale(self) -> Duration {
        self.failover().min(STARVED_STALE_MAX).max(self.without_pauses().failover())
    }

    fn failover(self) -> Duration {
        (5 * self.floors.election_max).max(3 * SECOND) + self.delay(24, 8)
    }

    /// Returns the timeout of a wait for a new leader and its first writes.
    pub fn new_leader(self) -> Duration {
        self.failover() + self.stall()
    }

    /// Returns how long a request waits for this member to apply a write that it depends on.
    pub fn catch_up(self) -> Duration {
        self.new_leader() + 5 * SECOND
    }

    /// Returns the timeout of a test message of about 100 KiB, which TCP sends in many rounds under packet loss.
    pub fn transfer(self) -> Duration {
        3 * SECOND + self.delay(20, 0)
    }

    /// Returns the time without progress after which a snapshot is sent again. It covers the installation.
    pub(crate) fn snapshot(self) -> Duration {
        30 * SECOND + self.delay(10, 100)
    }

    /// Returns how long a follower supports the leader after a heartbeat. The next one follows the response.
    /// If the leader has closed its stream, there is no allowance for a retransmission.
    pub(crate) fn leader_lease(self, is_disconnected: bool) -> Duration {
        let measured = self.floors.heartbeat + self.delay(if is_disconnected { 1 } else { 5 }, 0);
        measured.min(RESPONSE_WAIT_MAX).max(self.floors.election_max)
    }

    /// Returns how long a follower supports the leader after a read index round.
    pub(super) fn unconfirmed(self) -> Duration {
        let measured = Timeouts { sync: self.sync.min(SYNC_SLOW), ..self }.stall();
        measured.min(RESPONSE_WAIT_MAX).max(3 * self.floors.election_max)
    }

    /// Returns how long writes wait for a successor to sync its log and request votes.
    pub(crate) fn handover(self) -> Duration {
        SECOND + self.delay(8, 4)
    }

    /// Returns the time from a leader lease's expiry until every member could have won a pre-vote.
    pub(super) fn first_turn(self) -> Duration {
        2 * self.floors.election_max + self.delay(6, 0)
    }

    /// Returns how long a candidate has to win and send a heartbeat, after `failures` elections without a result.
    pub(crate) fn election(self, failures: u32) -> Duration {
        self.floors.election_min * (1 << failures.min(ELECTION_DOUBLINGS_MAX)) + self.delay(6, 3)
    }

    /// Returns the time between two members' campaigns in which the second learns of the first.
    pub(crate) fn campaign_stagger(self) -> Duration {
        self.floors.election_min / 5 + self.delay(2, 0)
    }

    /// Returns how long commands wait for the entries in flight before they get an entry of their own.
    pub(crate) fn batch(self) -> Duration {
        // A starved member that waited longer would run into its next pause.
        (SECOND / 100).max(Timeouts { pause: Duration::ZERO, ..self }.append() / 8)
    }

    /// Returns the expected duration of an append.
    pub(crate) fn append(self) -> Duration {
        self.delay(1, 1)
    }

    /// Returns the time that this many round trips and syncs take.
    fn delay(self, round_trips: u32, syncs: u32) -> Duration {
        // A message finds its receiver halfway through a pause on average.
        (self.round_trip + self.pause / 2) * round_trips + self.sync * syncs
    }
}
