//! The timing model: shares the measured [delays](super::delays) among this member's tasks, as [`Timeouts`].
//!
//! Handshakes measure the round trip to each peer, and carry the peer's sync time and pauses. The estimates affect only
//! speed: reads and session heartbeats rely on a real quorum round.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::ticker::Ticker;
use quorate_storage::log_store::LogReader;
use tokio::time::Instant;

use super::delays::{Delay, Delays};
use super::pauses::{Pauses, TIMER_PERIOD};
use super::timeouts::{RESPONSE_WAIT_MAX, SYNC_SLOW, Timeouts};
use crate::config::Timing;
use crate::membership::voters::Voters;

/// The delays that this member has measured.
pub struct TimingModel {
    member: u64,
    floors: Timing,
    log: LogReader,
    origin: Instant,
    measured: Mutex<Measured>,
}

struct Measured {
    delays: Delays,
    /// The leader or candidate that has this member's leader lease.
    leader: Option<u64>,
    /// The delay of a quorum with `leader`. Requests read it often, so it is computed at each update.
    quorum: Delay,
    own_pause: Duration,
}

impl TimingModel {
    pub(crate) fn new(member: u64, floors: Timing, log: LogReader) -> TimingModel {
        let measured = Measured {
            delays: Delays::new(member),
            leader: None,
            quorum: Delay::default(),
            own_pause: Duration::ZERO,
        };
        TimingModel { member, floors, log, origin: Instant::now(), measured: Mutex::new(measured) }
    }

    /// Returns the timeouts for an exchange with one peer.
    pub fn of_peer(&self, member: u64) -> Timeouts {
        let Delay { round_trip, sync, pause } =
            self.measured.lock().delays.of_peer(self.origin.elapsed(), member);
        Timeouts { floors: self.floors, round_trip, sync, pause: pause.max(self.own_pause()) }
    }

    /// Returns the timeouts for work that needs the leader and a quorum.
    pub fn of_quorum(&self) -> Timeouts {
        self.with_own_delays(|measured| measured.quorum)
    }

    /// Returns the age at which this member's data is stale.
    pub(crate) fn stale_after(&self) -> Duration {
        let own_pause = self.own_pause();
        // Pauses explain a late round only while a quorum still responds. A member that is cut off gains nothing by waiting.
        if self.measured.lock().delays.hears_quorum(self.origin.elapsed(), own_pause) {
            self.of_quorum().stale()
        } else {
            self.of_quorum().without_pauses().stale()
        }
    }

    /// Returns the round trip to a peer, if it has responded.
    pub fn round_trip(&self, member: u64) -> Option<Duration> {
        self.measured.lock().delays.round_trip(member)
    }

    /// Returns the usual duration of a synced write to this member's log, if it has written.
    pub fn own_sync(&self) -> Option<Duration> {
        self.log.sync_time()
    }

    /// Returns for how long at a time this member gets no CPU, or zero unless that keeps happening.
    pub fn own_pause(&self) -> Duration {
        self.measured.lock().own_pause
    }

    /// Measures the pauses of the calling thread until the future is dropped.
    pub(crate) async fn measure_pauses(self: Arc<Self>, ticker: Ticker) {
        let mut pauses = Pauses::default();
        loop {
            let tick = ticker.next(TIMER_PERIOD);
            let due = tick.deadline();
            tick.await;
            if is_injected(InjectedBug::PausesIgnored) {
                continue;
            }
            let pause = pauses.record(self.origin.elapsed(), due.elapsed());
            let previous = std::mem::replace(&mut self.measured.lock().own_pause, pause);
            if previous.is_zero() && !pause.is_zero() {
                tracing::info!(
                    pause_ms = pause.as_millis(),
                    "this member is short of CPU time; extending its timeouts"
                );
            }
        }
    }

    /// Returns the duration of the slowest of the log's latest writes, including one in progress.
    pub fn slowest_sync(&self) -> Duration {
        self.log.slowest_sync_time().unwrap_or_default().max(self.log.write_in_progress())
    }

    /// Returns how long the current write to the log has taken, if that is far longer than usual.
    pub fn disk_stall(&self) -> Option<Duration> {
        Some(self.log.write_in_progress())
            .filter(|taken| *taken >= SYNC_SLOW + 2 * (self.expected_sync() + self.own_pause()))
    }

    /// Returns how long this member's next synced write is expected to take.
    pub(crate) fn expected_sync(&self) -> Duration {
        self.log.expected_sync_time().min(RESPONSE_WAIT_MAX)
    }

    /// Returns the timeouts for work that needs `member` and a quorum.
    pub(crate) fn with(&self, member: u64) -> Timeouts {
        self.with_own_delays(|measured| measured.delays.with(self.origin.elapsed(), member))
    }

    /// Returns the timeouts for an election without `leader`.
    pub(super) fn without(&self, leader: MemberId) -> Timeouts {
        self.with_own_delays(|measured| measured.delays.without(self.origin.elapsed(), leader.0))
    }

    /// Returns the timeouts after which `leader` is suspected.
    pub(super) fn of_leader(&self, leader: MemberId) -> Timeouts {
        self.with_own_delays(|measured| measured.delays.of_leader(self.origin.elapsed(), leader.0))
    }

    /// Returns the round trip that this member would have to its quorum if it replaced `leader`.
    pub(super) fn alternative(&self, leader: MemberId) -> Option<Duration> {
        let measured = self.measured.lock();
        Some(measured.delays.alternative(self.origin.elapsed(), leader.0)?.max(measured.own_pause))
    }

    /// Returns the peers that have responded to a recent handshake.
    pub(crate) fn reached(&self) -> BTreeSet<u64> {
        self.measured.lock().delays.reached(self.origin.elapsed())
    }

    pub(crate) fn floors(&self) -> Timing {
        self.floors
    }

    /// Records the duration of a handshake, and the delays that the peer reported in it.
    pub(crate) fn record(&self, member: u64, round_trip: Duration, sync: Duration, pause: Duration) {
        self.update(|measured| {
            measured.delays.record(self.origin.elapsed(), member, Delay { round_trip, sync, pause })
        });
    }

    /// Records that a handshake with `member` has failed or is overdue.
    pub(crate) fn suspect(&self, member: u64) {
        self.update(|measured| measured.delays.suspect(member));
    }

    /// Forgets the peers that were removed, and records which ones vote.
    pub(crate) fn set_peers(&self, is_peer: impl Fn(u64) -> bool, voters: Voters) {
        self.update(|measured| measured.delays.set_peers(is_peer, voters));
    }

    /// Records the holder of this member's leader lease. `None` means that it has expired.
    pub(super) fn set_leader(&self, leader: Option<u64>) {
        self.update(|measured| {
            if let (Some(previous), None) = (std::mem::replace(&mut measured.leader, leader), leader) {
                measured.delays.suspect(previous);
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut Measured)) {
        let mut measured = self.measured.lock();
        change(&mut measured);
        measured.quorum = measured.delays.with(self.origin.elapsed(), measured.leader.unwrap_or(self.member));
    }

    fn with_own_delays(&self, select: impl FnOnce(&Measured) -> Delay) -> Timeouts {
        let Delay { round_trip, sync, pause } = select(&self.measured.lock());
        Timeouts {
            floors: self.floors,
            round_trip,
            sync: sync.max(self.expected_sync()),
            pause: pause.max(self.own_pause()),
        }
    }
}

impl std::fmt::Debug for TimingModel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TimingModel").field("floors", &self.floors).finish_non_exhaustive()
    }
}
