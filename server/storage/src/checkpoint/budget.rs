//! The disk space policy: how much space admission keeps free, and when the checkpoint is compacted.
//!
//! Both follow from one estimate, so that a compaction fits into the space that admission has kept. In this
//! module, `live` is the size of the state's records, and `stored` is the size of the checkpoint on disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::full_writer::full_bytes;
use crate::files::Files;

/// Cleanup becomes urgent at least this many bytes before writes would be rejected.
const MARGIN_MIN: u64 = 32 << 20;
/// A compaction leaves the configured reserve divided by this number to the log.
const LOG_RESERVE_DIVISOR: u64 = 8;
/// How long to wait after a compaction has run out of space. A quota can be lower than the free space.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// How scarce disk space is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// There is plenty of space.
    None,
    /// Less than twice the required space is free.
    Moderate,
    /// Writes are rejected, or soon will be.
    Severe,
}

/// The free space of a member's disk, and the decisions that depend on it.
pub struct DiskBudget {
    files: Arc<dyn Files>,
    directory: PathBuf,
    /// The `disk_reserve_mb` setting, in bytes.
    configured: u64,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    /// The free bytes at the latest measurement.
    free: u64,
    /// The bytes that the running compaction has written.
    written: u64,
    /// The bytes by which the latest compaction exceeded its estimate. Another one would not reclaim them.
    overhead: u64,
    failed_at: Option<Instant>,
}

impl DiskBudget {
    /// Creates the budget for the disk of `directory`, and measures its free space.
    pub fn new(files: Arc<dyn Files>, directory: PathBuf, reserve_bytes: u64) -> DiskBudget {
        let usage = Usage { free: files.free_bytes(&directory).unwrap_or(0), ..Usage::default() };
        DiskBudget { files, directory, configured: reserve_bytes, usage: Mutex::new(usage) }
    }

    /// Measures and returns the free bytes, which can block. After an error, the disk counts as full.
    pub fn measure(&self) -> io::Result<u64> {
        let free = self.files.free_bytes(&self.directory);
        self.usage.lock().free = *free.as_ref().unwrap_or(&0);
        free
    }

    /// Returns the free bytes at the latest measurement.
    pub fn free(&self) -> u64 {
        self.usage.lock().free
    }

    /// Returns the free bytes below which writes that add data must be rejected, or 0 if that is disabled.
    pub fn reserve(&self, live: u64) -> u64 {
        if self.configured == 0 { 0 } else { self.required(live) }
    }

    /// Returns the free bytes that a compaction or a received snapshot leaves to the log.
    pub fn log_reserve(&self) -> u64 {
        self.configured / LOG_RESERVE_DIVISOR
    }

    /// Returns how scarce space was at the latest measurement.
    pub fn pressure(&self, live: u64) -> Pressure {
        let required = self.required(live);
        match self.free().saturating_sub(required) {
            spare if spare < MARGIN_MIN.max(self.configured / 4) => Pressure::Severe,
            spare if spare < required => Pressure::Moderate,
            _ => Pressure::None,
        }
    }

    /// Returns whether a compaction is worthwhile and fits on the disk.
    pub fn should_compact(&self, live: u64, stored: u64) -> bool {
        self.can_compact(live) && self.shortfall(live, stored).is_some()
    }

    /// Returns whether a compaction fits on the disk.
    pub fn can_compact(&self, live: u64) -> bool {
        let is_delayed = self.usage.lock().failed_at.is_some_and(|at| at.elapsed() < RETRY_DELAY);
        !is_delayed && self.missing(live) == 0
    }

    /// Returns whether a compaction has run out of space since `time`.
    pub fn has_failed_since(&self, time: Instant) -> bool {
        self.usage.lock().failed_at.is_some_and(|at| at >= time)
    }

    /// Returns how many more free bytes a compaction needs, or `None` if it would reclaim too little.
    pub fn shortfall(&self, live: u64, stored: u64) -> Option<u64> {
        // Garbage in proportion to the live data keeps the bytes written in proportion to the changes. The old and
        // the new checkpoint and the log that grows meanwhile must fit into three times the live data.
        let garbage_min = match self.pressure(live) {
            Pressure::None => (live / 3 * 2).max(64 << 20),
            Pressure::Moderate => (live / 2).max(32 << 20),
            Pressure::Severe => (live / 16).max(8 << 20),
        };
        let overhead = self.usage.lock().overhead;
        (stored > full_bytes(live) + overhead + garbage_min).then(|| self.missing(live))
    }

    /// Returns how many more free bytes a compaction needs.
    pub fn missing(&self, live: u64) -> u64 {
        (full_bytes(live) + self.log_reserve()).saturating_sub(self.free())
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Records that the running compaction has `written` bytes, and returns whether there is space for more.
    pub(super) fn may_continue(&self, written: u64) -> bool {
        self.usage.lock().written = full_bytes(written);
        self.measure().is_ok_and(|free| free > self.log_reserve())
    }

    pub(super) fn compacted(&self, live: u64, stored: u64) {
        let free = self.measure().unwrap_or(0);
        *self.usage.lock() =
            Usage { free, overhead: stored.saturating_sub(full_bytes(live)), ..Usage::default() };
    }

    pub(super) fn compaction_failed(&self) {
        let mut usage = self.usage.lock();
        (usage.written, usage.failed_at) = (0, Some(Instant::now()));
    }

    /// Returns the bytes to keep free: the configured reserve, or a full checkpoint plus half of that reserve.
    /// A running compaction uses the space that was kept for it, so what it has written is subtracted.
    fn required(&self, live: u64) -> u64 {
        let half = self.configured / 2;
        half + full_bytes(live).max(half).saturating_sub(self.usage.lock().written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::DiskFiles;

    const MIB: u64 = 1 << 20;

    fn budget(free: u64) -> DiskBudget {
        let budget = DiskBudget::new(Arc::new(DiskFiles), std::env::temp_dir(), 256 * MIB);
        budget.usage.lock().free = free;
        budget
    }

    #[test]
    fn a_compaction_fits_when_writes_are_first_rejected_however_much_garbage_there_is() {
        for live in [0, MIB, 100 * MIB, 10_000 * MIB] {
            let reserve = budget(0).reserve(live);
            assert!(reserve >= 256 * MIB);
            assert!(budget(reserve - 64 * MIB).should_compact(live, 1 << 40), "{live}");
        }
        assert_eq!(budget(200 * MIB).shortfall(500 * MIB, 1 << 40), Some(348 * MIB));
    }

    #[test]
    fn a_compaction_needs_garbage_in_proportion_to_the_live_data_and_is_not_repeated() {
        let (live, ample) = (1000 * MIB, budget(1 << 40));
        assert!(!ample.should_compact(live, 1650 * MIB) && ample.should_compact(live, 1700 * MIB));
        assert!(budget(1100 * MIB).should_compact(live, 1100 * MIB));
        ample.compacted(live, 2100 * MIB);
        assert_eq!(ample.shortfall(live, 2100 * MIB), None);
    }

    #[test]
    fn a_disk_that_cannot_be_measured_counts_as_full() {
        let directory = tempfile::tempdir().expect("a directory");
        let budget = DiskBudget::new(Arc::new(DiskFiles), directory.path().into(), MIB);
        drop(directory);
        budget.measure().expect_err("the directory is gone");
        assert_eq!((budget.free(), budget.pressure(0)), (0, Pressure::Severe));
    }
}
