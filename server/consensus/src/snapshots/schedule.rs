//! Decides when to write a checkpoint, and how far to purge the log.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_runtime::ticker::Ticker;
use quorate_storage::checkpoint::Pressure;
use tokio::time::{Duration, Instant};

use super::log_retention::Log;
use super::{AFTER_ALL_FILES, Compaction, Snapshots};
use crate::raft::Node;

/// How often to check whether a checkpoint is due.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a warning is logged while a checkpoint is still being written.
const SLOW_CHECKPOINT: Duration = Duration::from_secs(60);
/// How often a warning is logged while a compaction does not fit on the disk.
const SHORTFALL_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Checkpoints are this many times less frequent during a bulk import of the whole znode tree: their
/// threshold, `Checkpoints::log_bytes`, is multiplied by this factor. Frequent checkpoints would slow the
/// import down.
const IMPORT_FACTOR: u64 = 4;

/// A log with more segments than this is long. That happens if much is written during a slow checkpoint.
const LONG_LOG_SEGMENTS: usize = 4;

impl Snapshots {
    /// Returns whether the checkpoint has all transactions, and a newer one would free no log segment. The applied index
    /// does not show that, because even an idle cluster appends an entry each minute to compare digests.
    pub(crate) fn is_current(&self) -> bool {
        let durable_zxid = self.durable.lock().as_ref().map(|meta| meta.zxid);
        durable_zxid == Some(self.local.progress_now().zxid) && self.log.stats().segments == 1
    }
}

/// Triggers checkpoints when they are due and purges the log after them, until shutdown.
pub(crate) async fn run_checkpoints(snapshots: Arc<Snapshots>, node: Node, ticker: Ticker) {
    // These two describe the moment at which the latest checkpoint began.
    let mut appended_at_start = snapshots.log.stats().bytes_written;
    let mut started_at = Instant::now();
    // Purge only up to the previous checkpoint, so that the latest checkpoint can be rebuilt from the log if
    // it turns out to be corrupt. A nearly full disk or a long log overrides this.
    let mut previous = snapshots.purged_index();
    let mut last = snapshots.durable_index();
    let mut purged = previous;
    let mut appended_at_last = appended_at_start;
    let mut warned_at = Duration::ZERO;
    let mut files_removed_before = 0;
    let mut next_shortfall_warning = Instant::now();
    loop {
        ticker.next(POLL_INTERVAL).await;
        let durable = snapshots.durable_index();
        if durable > last {
            previous = last;
            last = durable;
            appended_at_last = appended_at_start;
        }
        let log = snapshots.log.stats();
        let pressure = snapshots.budget.pressure(snapshots.live_bytes());
        let appended = log.bytes_written;
        let is_low_on_disk = pressure == Pressure::Severe;
        // A purge cannot free the active segment.
        let needs_space = is_low_on_disk && log.segments > 1;
        // Lagging peers get at least the usual amount of log between two checkpoints.
        let is_long = log.segments > LONG_LOG_SEGMENTS
            && appended.saturating_sub(appended_at_last) >= snapshots.policy.log_bytes;
        let purgeable = if needs_space || is_long { last } else { previous };
        let limit =
            snapshots.holds.limit(Log { purgeable, checkpoint: last, needs_space, matched: &node.matched() });
        // Raft defers a purge while it is sending the affected entries to a follower. So request a new purge
        // only after the previous one has finished. Otherwise the purge index would keep advancing into the
        // entries that a lagging follower is receiving, and nothing would ever be purged.
        if limit > purged && snapshots.purged_index() >= purged {
            if node.raft.trigger().purge_log(limit).await.is_err() {
                return;
            }
            purged = limit;
        }

        let applied = snapshots.local.progress_now().index;
        // An import of the whole tree makes checkpoints less frequent, unless the disk cannot take the longer log.
        let is_postponed = !is_low_on_disk && snapshots.local.cluster().imports.contains("/");
        let factor = if is_postponed { IMPORT_FACTOR } else { 1 };
        let is_in_flight = snapshots.frozen.lock().is_some();
        let has_waited = started_at.elapsed() >= snapshots.policy.interval;
        // An early checkpoint lets the rest of the log be purged, but must itself fit on the disk.
        let frees_log = needs_space
            && log.purged.map_or(0, |id| id.index) >= last
            && snapshots.budget.free() > log.disk_bytes;
        let compaction = snapshots.compaction();
        // An ordinary checkpoint takes the place of a failed compaction, before the next attempt is allowed.
        let is_retry = snapshots.budget.has_failed_since(started_at);
        let has_log_grown =
            appended.saturating_sub(appended_at_start) >= snapshots.policy.log_bytes.saturating_mul(factor);
        let is_outdated = || has_waited && !snapshots.is_current();
        // A compaction frees space even if no entry was applied. Other checkpoints would have nothing to write.
        let must_compact = (has_waited || is_low_on_disk) && compaction == Compaction::Due;
        let is_scheduled =
            has_log_grown || ((is_outdated() || frees_log || is_retry) && applied > durable) || must_compact;
        // An ordinary checkpoint in place of a deferred compaction would add garbage, and free no log, because
        // the snapshot's receiver needs that.
        let is_deferred = compaction == Compaction::Deferred || snapshots.awaits_snapshot();
        let is_due = (is_scheduled && !is_deferred) || snapshots.damage.is_found();

        if !is_in_flight {
            // A snapshot file is useless without the log that follows it, and gives way to a compaction.
            let keeps_files = pressure == Pressure::None && compaction != Compaction::Due;
            let obsolete = if keeps_files { snapshots.purged_index() } else { AFTER_ALL_FILES };
            if std::mem::replace(&mut files_removed_before, obsolete) != obsolete {
                snapshots.remove_files_before(obsolete).await;
            }
            if Instant::now() >= next_shortfall_warning && snapshots.warn_of_shortfall() {
                next_shortfall_warning = Instant::now() + SHORTFALL_WARNING_INTERVAL;
            }
        }
        if is_due && !is_in_flight {
            appended_at_start = appended;
            started_at = Instant::now();
            warned_at = Duration::ZERO;
            if node.raft.trigger().snapshot().await.is_err() {
                return;
            }
        }
        let took = started_at.elapsed();
        if is_in_flight && took >= warned_at + SLOW_CHECKPOINT {
            warned_at = took;
            tracing::warn!(
                seconds = took.as_secs(),
                "a checkpoint is still being written, and the log cannot be purged until it completes; check whether the disk is slow"
            );
        }
        if node.raft.metrics().borrow_watched().running_state.is_err() {
            return;
        }
    }
}
