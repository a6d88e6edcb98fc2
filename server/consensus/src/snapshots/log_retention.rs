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

/// The maximum time for which the log is retained during one snapshot transfer. A peer that takes longer
/// needs a new snapshot.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a peer may take to install a received snapshot and catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The log index from which entries are retained for each peer.
#[derive(Debug)]
pub struct LogHolds {
    holds: Mutex<Holds>,
    growth_max: u64,
}

#[derive(Debug, Default)]
struct Holds {
    by_peer: BTreeMap<u64, Hold>,
    last_transfer: u64,
}

#[derive(Debug)]
struct Hold {
    /// The number of the snapshot transfer for which this `Hold` retains log entries. Transfers are numbered
    /// in the order in which they begin.
    transfer: u64,
    index: u64,
    /// The total number of bytes that had been appended to the log when the snapshot transfer began.
    appended: u64,
    has_arrived: bool,
    until: Instant,
}

/// The state of the log and of replication at the time of a purge.
#[derive(Clone, Copy, Debug)]
pub struct Log<'a> {
    /// The index up to which the log could be purged if no entries were retained for snapshot transfers.
    pub purgeable: u64,
    /// The total bytes ever appended to the log.
    pub appended: u64,
    /// Each peer's matched index, if known. Removed members are absent.
    pub matched: &'a BTreeMap<u64, Option<u64>>,
}

/// A guard that prevents log entries from being purged while a snapshot is sent to a peer. Dropping the guard
/// before the snapshot has arrived allows the purge again. The guard has no effect once a newer transfer to
/// the same peer has begun.
#[derive(Debug)]
#[must_use = "dropping the guard allows the retained log entries to be purged"]
pub struct Transfer {
    holds: Arc<LogHolds>,
    peer: u64,
    number: u64,
}

impl LogHolds {
    /// Creates a tracker that retains no log entries yet. Entries are retained for a peer only until the log
    /// has grown by more than `growth_max` bytes since the peer's snapshot transfer began.
    pub fn new(growth_max: u64) -> LogHolds {
        LogHolds { holds: Mutex::default(), growth_max }
    }

    /// Retains the log after `index` while the snapshot at that index is sent to `peer`. `appended` is the
    /// total number of bytes appended to the log so far.
    pub fn begin(self: &Arc<Self>, peer: u64, index: u64, appended: u64) -> Transfer {
        let mut holds = self.lock();
        holds.last_transfer += 1;
        let number = holds.last_transfer;
        let until = Instant::now() + TRANSFER_TIMEOUT;
        holds.by_peer.insert(peer, Hold { transfer: number, index, appended, has_arrived: false, until });
        Transfer { holds: self.clone(), peer, number }
    }

    /// Returns the index up to which the log may be purged without losing entries that a snapshot's receiver
    /// still needs. This call also stops retaining entries for peers that have caught up, were removed, or
    /// have exceeded the time or size limit.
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

    /// Stops retaining log entries for snapshot transfers. Called when disk space is low.
    pub fn clear(&self) {
        self.lock().by_peer.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Holds> {
        self.holds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Transfer {
    /// Records that the peer has received the whole snapshot. The log remains retained while the peer catches
    /// up.
    pub fn arrived(self) {
        if let Some(hold) = self.own(&mut self.holds.lock()) {
            hold.has_arrived = true;
            hold.until = Instant::now() + CATCH_UP_TIMEOUT;
        }
    }

    fn own<'a>(&self, holds: &'a mut Holds) -> Option<&'a mut Hold> {
        holds.by_peer.get_mut(&self.peer).filter(|hold| hold.transfer == self.number)
    }
}

impl Drop for Transfer {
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

    /// Returns the index up to which `holds` allows the log to be purged, assuming one byte per log entry.
    /// `matched` holds the matched indexes of members 2 and 3.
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
    async fn log_is_retained_until_the_snapshot_receiver_catches_up() {
        let holds = holds();
        assert_eq!(limit(&holds, 500, [900, 10]), 500, "no transfer is in progress");
        let transfer = holds.begin(3, 600, 600);
        assert_eq!(limit(&holds, 500, [900, 10]), 500, "the purge ends before the hold");
        assert_eq!(limit(&holds, 800, [900, 10]), 600);
        transfer.arrived();
        assert_eq!(limit(&holds, 900, [900, 10]), 600, "the peer is installing the snapshot");
        assert_eq!(limit(&holds, 900, [900, 700]), 700, "the peer is catching up");
        assert_eq!(limit(&holds, 900, [950, 900]), 900);
        assert_eq!(limit(&holds, 990, [990, 950]), 990, "the hold is released");
    }

    #[tokio::test(start_paused = true)]
    async fn hold_is_released_on_transfer_failure_or_timeout() {
        let holds = holds();
        drop(holds.begin(3, 600, 600));
        assert_eq!(limit(&holds, 800, [900, 10]), 800, "the transfer failed");
        let transfer = holds.begin(3, 600, 600);
        advance(TRANSFER_TIMEOUT).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 800, "the transfer stalled");
        drop(transfer);
        holds.begin(3, 600, 600).arrived();
        advance(CATCH_UP_TIMEOUT - Duration::from_secs(1)).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 600);
        advance(Duration::from_secs(1)).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 800, "the peer never caught up");
    }

    #[tokio::test(start_paused = true)]
    async fn hold_is_released_on_log_growth_or_peer_removal() {
        let holds = holds();
        let transfer = holds.begin(3, 600, 600);
        assert_eq!(limit(&holds, 1600, [1600, 10]), 600);
        assert_eq!(limit(&holds, 1601, [1601, 10]), 1601, "the log grew by 1,001 bytes");
        assert_eq!(limit(&holds, 1602, [1602, 10]), 1602, "the hold stays released");
        drop(transfer);
        let transfer = holds.begin(3, 1600, 1600);
        assert_eq!(
            limit_among(&holds, 1800, [(2, Some(1800)), (3, None)]),
            1600,
            "the matched index is unknown"
        );
        assert_eq!(limit_among(&holds, 1800, [(2, Some(1800))]), 1800, "the peer was removed");
        drop(transfer);
        let transfer = holds.begin(3, 1800, 1800);
        assert_eq!(limit(&holds, 1900, [1900, 10]), 1800);
        holds.clear();
        assert_eq!(limit(&holds, 1900, [1900, 10]), 1900, "the disk is full");
        drop(transfer);
    }

    #[tokio::test(start_paused = true)]
    async fn superseded_transfer_does_not_affect_the_newer_hold() {
        let holds = holds();
        let (older, late) = (holds.begin(3, 500, 500), holds.begin(3, 550, 550));
        let newer = holds.begin(3, 600, 600);
        drop(older);
        assert_eq!(limit(&holds, 800, [900, 10]), 600, "the newer transfer is in flight");
        late.arrived();
        advance(CATCH_UP_TIMEOUT).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 600, "the newer transfer is still in flight");
        drop(newer);
        assert_eq!(limit(&holds, 800, [900, 10]), 800);
    }
}
