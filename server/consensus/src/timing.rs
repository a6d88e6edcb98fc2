//! The timing model: measures delays, and derives every timeout between members from them.
//!
//! Handshakes measure the round trip to each peer, and carry the peer's sync time. Each of the [`Timeouts`] is a
//! floor for a fast network, plus the round trips and syncs that its operation needs. The estimates affect only
//! speed: reads and session heartbeats rely on a real quorum round. docs/decisions/0003-timeouts.md has the reasons.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_storage::log_store::LogReader;

use crate::config::Timing;

/// How long a handshake or a vote waits for a response that is later than the measurements predict.
pub(crate) const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(16);
/// The assumed round trip to a peer that has not responded yet.
const ROUND_TRIP_UNMEASURED: Duration = Duration::from_millis(150);
/// A peer's sync time counts up to this limit in the timeouts for a quorum, so that one failing disk does not
/// slow every member's failure detection.
const PEER_SYNC_MAX: Duration = SECOND;
const SECOND: Duration = Duration::from_secs(1);

/// The delays that this member has measured.
pub struct TimingModel {
    floors: Timing,
    log: LogReader,
    measured: Mutex<Measured>,
}

#[derive(Default)]
struct Measured {
    peers: BTreeMap<u64, Peer>,
    voters: Vec<u64>,
}

struct Peer {
    /// The latest round trips, newest first.
    samples: [Duration; 3],
    sync: Duration,
}

impl Peer {
    /// Returns the shortest sample. The others may include a new connection, a retransmission or a pause.
    fn round_trip(&self) -> Duration {
        self.samples.into_iter().min().unwrap_or_default()
    }
}

impl TimingModel {
    pub(crate) fn new(floors: Timing, log: LogReader) -> TimingModel {
        TimingModel { floors, log, measured: Mutex::default() }
    }

    /// Returns the timeouts for an exchange with one peer.
    pub fn of_peer(&self, member: u64) -> Timeouts {
        match self.lock().peers.get(&member) {
            Some(peer) => Timeouts { floors: self.floors, round_trip: peer.round_trip(), sync: peer.sync },
            None => Timeouts::unmeasured(self.floors),
        }
    }

    /// Returns the timeouts for work that needs a quorum. After a failure, that may include the slowest voter.
    pub fn of_quorum(&self) -> Timeouts {
        let (mut round_trip, mut sync) = (Duration::ZERO, self.own_sync().unwrap_or_default());
        let measured = self.lock();
        for peer in measured.voters.iter().filter_map(|voter| measured.peers.get(voter)) {
            round_trip = round_trip.max(peer.round_trip());
            sync = sync.max(peer.sync.min(PEER_SYNC_MAX));
        }
        Timeouts { floors: self.floors, round_trip, sync }
    }

    /// Returns the round trip to a peer, if it has responded.
    pub fn round_trip(&self, member: u64) -> Option<Duration> {
        self.lock().peers.get(&member).map(Peer::round_trip)
    }

    /// Returns the usual duration of a synced write to this member's log, if it has written.
    pub fn own_sync(&self) -> Option<Duration> {
        self.log.sync_time()
    }

    /// Returns how long the current write to the log has taken, if that is far longer than usual.
    pub fn disk_stall(&self) -> Option<Duration> {
        let limit = SECOND + 2 * self.own_sync().unwrap_or_default();
        Some(self.log.write_in_progress()).filter(|taken| *taken >= limit)
    }

    pub(crate) fn floors(&self) -> Timing {
        self.floors
    }

    /// Records the duration of a handshake, and the sync time that the peer reported in it.
    pub(crate) fn record(&self, member: u64, round_trip: Duration, sync: Duration) {
        let mut measured = self.lock();
        let [first, second, _] = measured.peers.get(&member).map_or([round_trip; 3], |peer| peer.samples);
        measured
            .peers
            .insert(member, Peer { samples: [round_trip, first, second], sync: sync.min(RESPONSE_WAIT_MAX) });
    }

    /// Forgets the peers that were removed, and records which ones vote.
    pub(crate) fn set_peers(&self, is_peer: impl Fn(u64) -> bool, voters: Vec<u64>) {
        let mut measured = self.lock();
        measured.peers.retain(|member, _| is_peer(*member));
        measured.voters = voters;
    }

    fn lock(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for TimingModel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TimingModel").field("floors", &self.floors).finish_non_exhaustive()
    }
}

/// The timeouts for one round trip and sync time.
///
/// Most allow for a new connection, which takes three round trips with TLS, and for a retransmission.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    floors: Timing,
    round_trip: Duration,
    sync: Duration,
}

impl Timeouts {
    pub(crate) fn unmeasured(floors: Timing) -> Timeouts {
        Timeouts { floors, round_trip: ROUND_TRIP_UNMEASURED, sync: Duration::ZERO }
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

    /// Returns the time without progress after which a replication stream is reopened. The watchdog acts earlier.
    pub(crate) fn append_stream(self) -> Duration {
        self.stall() * 3
    }

    /// Returns the age at which a member's data is stale. It covers a failover, which so disconnects no client.
    pub fn stale(self) -> Duration {
        (5 * self.floors.election_max).max(3 * SECOND) + self.delay(24, 8)
    }

    /// Returns the timeout of a wait for a new leader and its first writes.
    pub fn new_leader(self) -> Duration {
        self.stale() + self.stall()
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
    pub(crate) fn lease(self, is_disconnected: bool) -> Duration {
        self.floors
            .election_max
            .max(self.floors.heartbeat + self.delay(if is_disconnected { 1 } else { 5 }, 0))
    }

    /// Returns how long a candidate has to win and send a heartbeat, after `failures` elections without a result.
    pub(crate) fn election(self, failures: u32) -> Duration {
        self.floors.election_min * (1 << failures.min(8)) + self.delay(6, 3)
    }

    /// Returns the time between two members' campaigns in which the second learns of the first.
    pub(crate) fn campaign_stagger(self) -> Duration {
        self.floors.election_min / 5 + self.delay(2, 0)
    }

    /// Returns how long commands wait for the entries in flight before they get an entry of their own.
    pub(crate) fn batch(self) -> Duration {
        (SECOND / 100).max(self.append() / 8)
    }

    /// Returns the expected duration of an append.
    pub(crate) fn append(self) -> Duration {
        self.delay(1, 1)
    }

    fn delay(self, round_trips: u32, syncs: u32) -> Duration {
        self.round_trip * round_trips + self.sync * syncs
    }
}
