//! Compaction: replaces the checkpoint with a full one that is streamed from memory.
//!
//! It does not read the old checkpoint, and needs space only for the live records. [`super::budget`] decides
//! when it runs.

use std::io;

use quorate_core::record::Record;

use super::checkpointer::CHUNK;
use super::{CheckpointError, CheckpointMeta, CheckpointStore, DiskBudget, Replacement};

/// Free disk space is measured again whenever this many bytes have been written.
const MEASURE_BYTES: u64 = 1 << 20;
/// How many records are marked as stored at a time, which locks the state.
const MARKS_PER_STEP: usize = 4096;

/// A frozen view of all records that is read in chunks.
pub trait FullSource {
    /// Returns the budget of the disk to which the view is written.
    fn budget(&self) -> &DiskBudget;

    /// Returns the estimated size of the records. Called before the first chunk.
    fn record_bytes(&self) -> u64;

    /// Returns about `bytes_max` bytes of the next records, mostly in key order, or `None` after the last.
    fn records(&self, bytes_max: usize) -> Option<Vec<Record>>;

    /// Marks up to `count` of the changed records as stored. Returns false once none is left.
    fn mark_clean(&self, count: usize) -> bool;
}

/// Makes `source` the durable checkpoint. Fails with `Postponed` if the disk is too full.
pub(super) fn compact(
    store: &dyn CheckpointStore,
    source: &dyn FullSource,
    meta: &CheckpointMeta,
) -> Result<(), CheckpointError> {
    let (budget, live, before) = (source.budget(), source.record_bytes(), store.disk_bytes());
    match write(store, source, meta) {
        Err(error) if error.is_out_of_space() => {
            tracing::warn!(%error, "checkpoint compaction was postponed; delete data or free up disk space");
            budget.compaction_failed();
            Err(CheckpointError::Postponed)
        }
        written => {
            written?.finish()?;
            while source.mark_clean(MARKS_PER_STEP) {
                std::thread::yield_now();
            }
            let after = store.disk_bytes();
            budget.compacted(live, after);
            tracing::info!(before_mb = before >> 20, after_mb = after >> 20, "compacted the checkpoint");
            Ok(())
        }
    }
}

fn write(
    store: &dyn CheckpointStore,
    source: &dyn FullSource,
    meta: &CheckpointMeta,
) -> Result<Box<dyn Replacement>, CheckpointError> {
    let budget = source.budget();
    let mut replacement = store.begin_replacement()?;
    let (mut written, mut measure_at) = (0, 0);
    while let Some(records) = source.records(CHUNK) {
        if written >= measure_at {
            measure_at = written + MEASURE_BYTES;
            if !budget.may_continue(written) {
                let error = CheckpointError::io("write a full checkpoint in", budget.directory());
                return Err(error(io::ErrorKind::StorageFull.into()));
            }
        }
        for Record { key, value } in records {
            replacement.add(&key, &value)?;
            written += (key.len() + value.len()) as u64;
        }
    }
    replacement.seal(meta)?;
    Ok(replacement)
}
