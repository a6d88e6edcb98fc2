//! Log retention for peers that are receiving a snapshot or catching up after one.
//!
//! The log is purged after each checkpoint. If checkpoints come faster than a snapshot is transferred and
//! installed, the receiver would find the following entries purged and need another snapshot, indefinitely.
//! So a *hold* retains the log from the snapshot's index until the receiver has caught up. A hold lasts as long as
//! the receiver makes progress and the leader's disk has space. A stalled transfer is ended by the network.
//! [`snapshots`](crate::snapshots) decides when to purge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the log is retained for a peer that has received its snapshot, but acknowledges no further entry.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The log index from which entries are retained for each peer.
#[derive(Debug, Default)]
pub struct LogHolds {
    holds: Mutex<Holds>,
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
    phase: Phase,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    /// The peer has not responded yet, so the transfer has no file.
    Connecting,
    Sending,
    /// Holds the time at which the snapshot arrived, or the peer last advanced after that.
    CatchingUp(Instant),
}

impl Hold {
    fn has_arrived(&self) -> bool {
        matches!(self.phase, Phase::CatchingUp(_))
    }
}

/// The state of the log and of replication at the time of a purge.
#[derive(Clone, Copy, Debug)]
pub struct Log<'a> {
    /// The index up to which the log could be purged if no entries were retained for snapshot transfers.
    pub purgeable: u64,
    /// The index of the latest checkpoint, up to which the next purge will go.
    pub checkpoint: u64,
    /// Whether the disk space that the log takes is needed.
    pub needs_space: bool,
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
    /// Retains the log after `index` while the snapshot at that index is sent to `peer`.
    pub fn begin(self: &Arc<Self>, peer: u64, index: u64) -> Transfer {
        let mut holds = self.holds.lock();
        holds.last_transfer += 1;
        let number = holds.last_transfer;
        holds.by_peer.insert(peer, Hold { transfer: number, index, phase: Phase::Connecting });
        Transfer { holds: self.clone(), peer, number }
    }

    /// Returns the index up to which the log may be purged without losing entries that a snapshot's receiver
    /// still needs. This call also stops retaining entries for peers that have caught up, were removed, or
    /// have stalled, and for all peers if the space is needed.
    pub fn limit(&self, log: Log<'_>) -> u64 {
        let now = Instant::now();
        let mut holds = self.holds.lock();
        holds.by_peer.retain(|peer, hold| {
            let Some(matched) = log.matched.get(peer) else { return false };
            let matched = matched.unwrap_or(0);
            if matched > hold.index {
                hold.index = matched;
                if let Phase::CatchingUp(at) = &mut hold.phase {
                    *at = now;
                }
            }
            if hold.index >= log.purgeable {
                // The hold costs nothing yet, and is needed until the peer is safe from the next purge too.
                return !hold.has_arrived() || matched < log.checkpoint;
            }
            let reason = if log.needs_space {
                "this member is low on disk space; add space, speed up the link or reduce the writes"
            } else if matches!(hold.phase, Phase::CatchingUp(at) if now >= at + CATCH_UP_TIMEOUT) {
                "it has stopped acknowledging entries; check that member and its link"
            } else {
                return true;
            };
            tracing::warn!(peer, "a member cannot catch up and will need another snapshot: {reason}");
            false
        });
        holds.by_peer.values().map(|hold| hold.index).fold(log.purgeable, u64::min)
    }

    /// Returns whether a snapshot is in flight.
    pub fn is_sending(&self) -> bool {
        self.holds.lock().by_peer.values().any(|hold| hold.phase == Phase::Sending)
    }
}

impl Transfer {
    /// Records that the peer responds, and is about to be sent the snapshot.
    pub fn start(&self) {
        if let Some(hold) = self.own(&mut self.holds.holds.lock()) {
            hold.phase = Phase::Sending;
        }
    }

    /// Records that the peer has received the whole snapshot. The log remains retained while the peer catches
    /// up.
    pub fn arrived(self) {
        if let Some(hold) = self.own(&mut self.holds.holds.lock()) {
            hold.phase = Phase::CatchingUp(Instant::now());
        }
    }

    fn own<'a>(&self, holds: &'a mut Holds) -> Option<&'a mut Hold> {
        holds.by_peer.get_mut(&self.peer).filter(|hold| hold.transfer == self.number)
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        let mut holds = self.holds.holds.lock();
        if self.own(&mut holds).is_some_and(|hold| !hold.has_arrived()) {
            holds.by_peer.remove(&self.peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Returns the index up to which `holds` allows the log to be purged.
    /// `matched` holds the matched indexes of members 2 and 3.
    fn limit(holds: &LogHolds, purgeable: u64, matched: [u64; 2]) -> u64 {
        limit_among(holds, purgeable, [(2, Some(matched[0])), (3, Some(matched[1]))])
    }

    fn limit_among<const N: usize>(
        holds: &LogHolds,
        purgeable: u64,
        matched: [(u64, Option<u64>); N],
    ) -> u64 {
        holds.limit(Log {
            purgeable,
            checkpoint: purgeable,
            needs_space: false,
            matched: &BTreeMap::from(matched),
        })
    }

    fn holds() -> Arc<LogHolds> {
        Arc::default()
    }

    #[tokio::test(start_paused = true)]
    async fn log_is_retained_until_the_snapshot_receiver_catches_up() {
        let holds = holds();
        assert_eq!(limit(&holds, 500, [900, 10]), 500, "no transfer is in progress");
        let transfer = holds.begin(3, 600);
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
        drop(holds.begin(3, 600));
        assert_eq!(limit(&holds, 800, [900, 10]), 800, "the transfer failed");
        holds.begin(3, 600).arrived();
        advance(CATCH_UP_TIMEOUT - Duration::from_secs(1)).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 600);
        advance(Duration::from_secs(1)).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 800, "the peer never caught up");
    }

    #[tokio::test(start_paused = true)]
    async fn hold_lasts_as_long_as_the_peer_makes_progress() {
        let holds = holds();
        let transfer = holds.begin(3, 600);
        advance(Duration::from_secs(86_400)).await;
        assert_eq!(limit(&holds, 1 << 40, [1 << 40, 10]), 600);
        transfer.arrived();
        for matched in 601..700 {
            advance(CATCH_UP_TIMEOUT / 2).await;
            assert_eq!(limit(&holds, 800, [900, matched]), matched);
        }
        let matched = &BTreeMap::from([(3, Some(850))]);
        assert_eq!(holds.limit(Log { purgeable: 800, checkpoint: 900, needs_space: false, matched }), 800);
        assert_eq!(limit(&holds, 900, [950, 860]), 860, "the peer had not reached the latest checkpoint");
    }

    #[tokio::test(start_paused = true)]
    async fn hold_is_released_on_low_disk_space_or_peer_removal() {
        let holds = holds();
        let transfer = holds.begin(3, 1600);
        assert_eq!(
            limit_among(&holds, 1800, [(2, Some(1800)), (3, None)]),
            1600,
            "the matched index is unknown"
        );
        assert_eq!(limit_among(&holds, 1800, [(2, Some(1800))]), 1800, "the peer was removed");
        drop(transfer);
        let transfer = holds.begin(3, 1800);
        assert_eq!(limit(&holds, 1900, [1900, 10]), 1800);
        let matched = &BTreeMap::from([(3, Some(10))]);
        holds.limit(Log { purgeable: 1900, checkpoint: 1900, needs_space: true, matched });
        assert_eq!(limit(&holds, 1900, [1900, 10]), 1900, "the disk is full");
        drop(transfer);
    }

    #[tokio::test(start_paused = true)]
    async fn superseded_transfer_does_not_affect_the_newer_hold() {
        let holds = holds();
        let (older, late) = (holds.begin(3, 500), holds.begin(3, 550));
        let newer = holds.begin(3, 600);
        drop(older);
        assert_eq!(limit(&holds, 800, [900, 10]), 600, "the newer transfer is in flight");
        late.arrived();
        advance(CATCH_UP_TIMEOUT).await;
        assert_eq!(limit(&holds, 800, [900, 10]), 600, "the newer transfer is still in flight");
        drop(newer);
        assert_eq!(limit(&holds, 800, [900, 10]), 800);
    }
}
