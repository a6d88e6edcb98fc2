//! Stores a snapshot as it arrives from the leader, and reports its progress.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use quorate_core::text::human::size;
use quorate_runtime::memory::{self, Memory};
use quorate_storage::checkpoint::{CheckpointError, Checkpointer, DiskBudget};
use quorate_storage::snapshot_store::{ReceivedSnapshot, SnapshotReceiver};
use quorate_transport::peer::Inbound;

use super::Snapshots;

/// The snapshots that this member is receiving. A former leader's may overlap with the current leader's.
#[derive(Default)]
pub(super) struct Receipts {
    /// The bytes that have arrived of each, oldest first. A counter lives as long as its transfer.
    counters: Mutex<Vec<Weak<AtomicU64>>>,
    /// What the latest snapshot lacked, if it did not fit on the disk.
    shortage: Mutex<Option<String>>,
}

impl Snapshots {
    /// Returns how many bytes of a snapshot have arrived, or `None` unless one is being received.
    pub(crate) fn received_bytes(&self) -> Option<u64> {
        let latest = self.receipts.counters.lock().iter().rev().find_map(Weak::upgrade)?;
        Some(latest.load(Ordering::Relaxed))
    }

    /// Describes the lack of disk space, if the latest snapshot from the leader failed for that reason.
    pub(crate) fn receipt_shortage(&self) -> Option<String> {
        self.receipts.shortage.lock().clone()
    }

    /// Records that this member no longer needs the snapshot that did not fit.
    pub(crate) fn forget_receipt_shortage(&self) {
        *self.receipts.shortage.lock() = None;
    }
}

impl Receipts {
    /// Reads a whole snapshot from `input` into a new checkpoint. An error is the reason for the leader.
    pub async fn store(
        &self,
        checkpointer: &Checkpointer,
        budget: &Arc<DiskBudget>,
        index_seed: u64,
        input: &mut Inbound,
    ) -> Result<ReceivedSnapshot, String> {
        let received = self.new_counter();
        let report_unstored = |error| self.report_unstored(error, received.load(Ordering::Relaxed), budget);
        let header = next_piece(input).await?.ok_or("the snapshot stream ended before its header")?;
        let disk = budget.clone();
        let begun = checkpointer.run(move |store| {
            // A disk that is nearly full already may still take a small snapshot, which frees the old checkpoint.
            let free_min = disk.log_reserve().min(disk.measure().unwrap_or(0) / 2);
            Ok((SnapshotReceiver::begin(store, &header, &source(), index_seed)?, free_min))
        });
        let (mut receiver, free_min) = begun.await.flatten().map_err(report_unstored)?;
        while let Some(piece) = next_piece(input).await? {
            received.fetch_add(piece.len() as u64, Ordering::Relaxed);
            let budget = budget.clone();
            let taken = checkpointer.run(move |_| {
                ensure_free(&budget, free_min + piece.len() as u64)?;
                if memory::available().is_some_and(Memory::is_low) {
                    receiver.discard_state();
                }
                receiver.piece(piece).map(|()| receiver)
            });
            receiver = taken.await.flatten().map_err(report_unstored)?;
        }
        let stored = checkpointer.run(move |_| receiver.finish()).await.flatten().map_err(report_unstored)?;
        *self.shortage.lock() = None;
        Ok(stored)
    }

    /// Logs why a snapshot was not stored after `received` bytes, and returns the reason for the leader.
    fn report_unstored(&self, error: CheckpointError, received: u64, budget: &DiskBudget) -> String {
        let shortage = error.is_out_of_space().then(|| {
            format!(
                "its disk had no space for the leader's snapshot after {}; free up space for a whole copy of the \
                 data, and {} more",
                size(received),
                size(budget.log_reserve())
            )
        });
        let reason = shortage.as_ref().map_or(error.to_string(), |shortage| format!("{error}; {shortage}"));
        tracing::warn!("failed to store a snapshot from the leader: {reason}");
        *self.shortage.lock() = shortage;
        reason
    }

    fn new_counter(&self) -> Arc<AtomicU64> {
        let counter = Arc::default();
        let mut counters = self.counters.lock();
        counters.retain(|earlier| earlier.strong_count() > 0);
        counters.push(Arc::downgrade(&counter));
        counter
    }
}

async fn next_piece(input: &mut Inbound) -> Result<Option<Bytes>, String> {
    input.next().await.transpose().map_err(|error| error.to_string())
}

/// Fails unless `bytes` are free. On a full disk, the next write to the log would stop the member.
fn ensure_free(budget: &DiskBudget, bytes: u64) -> Result<(), CheckpointError> {
    let check = |free| if free < bytes { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) };
    budget.measure().and_then(check).map_err(CheckpointError::io("store", &source()))
}

/// Returns the name that errors use for a received snapshot, in place of a file path.
fn source() -> PathBuf {
    "snapshot from the leader".into()
}
