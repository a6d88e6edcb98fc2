//! Log retention for peers that are receiving a snapshot or catching up after one.
//!
//! The log is purged after each checkpoint. If checkpoints come faster than a snapshot is transferred and
//! installed, the receiver would find the following entries purged and need another snapshot, indefinitely.
//! So a *hold* retains the log from the snapshot's index until the receiver has caught up. A hold is limited
//! in time, because the receiver may never catch up, and in size, so that it cannot fill the leader's disk.
//! [`snapshots`](crate::snapshots) decides when to purge.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The maximum time that the log is retained during one transfer. A peer that stalls for longer needs a new
/// snapshot.
const SENDING_MAX: Duration = Duration::from_secs(600);
/// How long a peer may take to install a received snapshot and catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

/// The log index from which entries are retained for each peer.
#[derive(Debug)]
pub struct LogHolds {
    holds: Mutex<Holds>,
    growth_max: u64,
}

#[derive(Debug, Default)]
struct Holds {
    by_peer: BTreeMap<u64, Hold>,
    last_sending: u64,
}

#[derive(Debug)]
struct Hold {
    /// The number of the transfer that created this hold.
    sending: u64,
    index: u64,
    /// The total bytes appended to the log when the hold was created.
    appended: u64,
    has_arrived: bool,
    until: Instant,
}

/// The state of the log and of replication at the time of a purge.
#[derive(Clone, Copy, Debug)]
pub struct Log<'a> {
    /// The index up to which the log could be purged without holds.
    pub purgeable: u64,
    /// The total bytes ever appended to the log.
    pub appended: u64,
    /// Each peer's matched index, if known. Removed members are absent.
    pub matched: &'a BTreeMap<u64, Option<u64>>,
}

/// A snapshot transfer in progress. Dropping it releases its hold. A newer transfer to the same peer takes
/// over the hold.
#[derive(Debug)]
#[must_use = "dropping it ends the hold"]
pub struct Sending {
    holds: Arc<LogHolds>,
    peer: u64,
    number: u64,
}

impl LogHolds {
    /// Creates an empty set of holds. A hold is released once the log has grown by more than `growth_max`
    /// bytes.
    pub fn new(growth_max: u64) -> LogHolds {
        LogHolds { holds: Mutex::default(), growth_max }
    }

    /// Creates a hold for sending the snapshot at `index` to `peer`. `appended` is the total bytes appended
    /// to the log so far.
    pub fn begin(self: &Arc<Self>, peer: u64, index: u64, appended: u64) -> Sending {
        let mut holds = self.lock();
        holds.last_sending += 1;
        let number = holds.last_sending;
        let until = Instant::now() + SENDING_MAX;
        holds.by_peer.insert(peer, Hold { sending: number, index, appended, has_arrived: false, until });
        Sending { holds: self.clone(), peer, number }
    }

    /// Releases finished or expired holds, and returns the index up to which the log may be purged.
    pub fn limit(&self, log: Log<'_>) -> u64 {
        let now = Instant::now();
        let mut holds = self.lock();
        holds.by_peer.retain(|peer, hold| {
            let Some(matched) = log.matched.get(peer) else { return false };
            let has = matched.unwrap_or(0);
            hold.index = hold.index.max(has);
            let has_caught_up = hold.has_arrived && has >= log.purgeable;
            let grown = log.appended.saturating_sub(hold.appended);
            if grown > self.growth_max {
                tracing::warn!(
                    peer,
                    grown_mb = grown >> 20,
                    "the log retained for a member that is installing a snapshot has grown too large and will be purged; the member will need a newer snapshot"
                );
            }
            now < hold.until && !has_caught_up && grown <= self.growth_max
        });
        holds.by_peer.values().map(|hold| hold.index).fold(log.purgeable, u64::min)
    }

    /// Releases all holds. Called when disk space is low.
    pub fn clear(&self) {
        self.lock().by_peer.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Holds> {
        self.holds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Sending {
    /// Records that the peer has received the whole snapshot. The hold remains while it catches up.
    pub fn arrived(self) {
        if let Some(hold) = self.own(&mut self.holds.lock()) {
            hold.has_arrived = true;
            hold.until = Instant::now() + CATCH_UP_MAX;
        }
    }

    fn own<'a>(&self, holds: &'a mut Holds) -> Option<&'a mut Hold> {
        holds.by_peer.get_mut(&self.peer).filter(|hold| hold.sending == self.number)
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        let mut holds = self.holds.lock();
        if self.own(&mut holds).is_some_and(|hold| !hold.has_arrived) {
            holds.by_peer.remove(&self.peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Returns the purge limit for a log with one byte per entry. `matched` holds the indexes of members 2
    /// and 3.
    fn limit(holds: &LogHolds, purgeable: u64, matched: [u64; 2]) -> u64 {
        limit_among(holds, purgeable, [(2, Some(matched[0])), (3, Some(matched[1]))])
    }

    fn limit_among<const N: usize>(
        holds: &LogHolds,
        purgeable: u64,
        matched: [(u64, Option<u64>); N],
    ) -> u64 {
        holds.limit(Log { purgeable, appended: purgeable, matched: &BTreeMap::from(matched) })
    }

    fn holds() -> Arc<LogHolds> {
        Arc::new(LogHolds::new(1000))
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_is_kept_from_a_snapshot_on_until_its_receiver_has_caught_up() {
        let holds = holds();
        assert_eq!(limit(&holds, 500, [900, 10]), 500, "no transfer is in progress");
        let sending = holds.begin(3, 600, 600);
        assert_eq!(limit(&holds, 500, [900, 10]), 500, "the purge ends before the hold");
        assert_eq!(limit(&holds, 800, [900, 10]), 600);
        sending.arrived();
        assert_eq!(limit(&holds, 900, [900, 10]), 600, "the peer is installing the snapshot");
        assert_eq!(limit(&holds, 900, [900, 700]), 700, "the peer is catching up");
        assert_eq!(limit(&holds, 900, [950, 900]), 900);
        assert_eq!(limit(&holds, 990, [990, 950]), 990, "the hold is released");
    }

    #[tokio::test(start_paused = true)]
    async fn a_hold_ends_with_a_sending_that_fails_and_with_time() {
        let holds = holds();
        drop(holds.begin(3, 600, 600));
        assert_eq!(limit(&holds, 800, [900, 10]), 800, "the transfer failed");
        let sending = holds.begin(3, 600, 600);
        advance(SENDING_MAX).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 800, "the transfer stalled");
        drop(sending);
        holds.begin(3, 600, 600).arrived();
        advance(CATCH_UP_MAX - Duration::from_secs(1)).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 600);
        advance(Duration::from_secs(1)).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 800, "the peer never caught up");
    }

    #[tokio::test(start_paused = true)]
    async fn a_hold_ends_with_the_growth_of_the_log_and_with_the_membership_of_its_peer() {
        let holds = holds();
        let sending = holds.begin(3, 600, 600);
        assert_eq!(limit(&holds, 1600, [1600, 10]), 600);
        assert_eq!(limit(&holds, 1601, [1601, 10]), 1601, "the log grew by 1,001 bytes");
        assert_eq!(limit(&holds, 1602, [1602, 10]), 1602, "the hold stays released");
        drop(sending);
        let sending = holds.begin(3, 1600, 1600);
        assert_eq!(
            limit_among(&holds, 1800, [(2, Some(1800)), (3, None)]),
            1600,
            "the matched index is unknown"
        );
        assert_eq!(limit_among(&holds, 1800, [(2, Some(1800))]), 1800, "the peer was removed");
        drop(sending);
        let sending = holds.begin(3, 1800, 1800);
        assert_eq!(limit(&holds, 1900, [1900, 10]), 1800);
        holds.clear();
        assert_eq!(limit(&holds, 1900, [1900, 10]), 1900, "the disk is full");
        drop(sending);
    }

    #[tokio::test(start_paused = true)]
    async fn a_sending_that_a_newer_one_has_taken_over_leaves_its_hold_alone() {
        let holds = holds();
        let (older, late) = (holds.begin(3, 500, 500), holds.begin(3, 550, 550));
        let newer = holds.begin(3, 600, 600);
        drop(older);
        assert_eq!(limit(&holds, 800, [900, 10]), 600, "the newer transfer is in flight");
        late.arrived();
        advance(CATCH_UP_MAX).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 600, "the newer transfer is still in flight");
        drop(newer);
        assert_eq!(limit(&holds, 800, [900, 10]), 800);
    }
}
