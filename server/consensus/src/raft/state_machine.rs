//! Applies committed entries to the local state, in log order.
//!
//! openraft calls the state machine from one task, so applying entries never races with freezing the state
//! for a checkpoint. That task runs on the consensus thread, which drives Raft. It applies small entries
//! itself, and passes all other work on the state to a separate state thread. After a restart, the state
//! machine reports the durable checkpoint's index as applied, and later entries are replayed from the log.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use quorate_core::operations::batch::{Batch, BatchError};
use quorate_core::operations::command::{Command, EntryHeader};
use quorate_runtime::log_throttle::SlowLog;
use quorate_runtime::metrics::Metrics;
use quorate_state::local_state::LocalState;
use quorate_storage::types::{Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig};

use crate::snapshots::{Snapshot, SnapshotHandle, Snapshots};

/// Committed entries are applied in batches. A batch ends once it reaches this many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// The maximum size, in bytes, of an entry that may be applied directly on the thread that runs Raft. Larger
/// entries are decoded and applied on the state thread.
const SMALL_ENTRY_BYTES: usize = 4 << 10;
/// The maximum number of entries in a batch that may be applied directly on the thread that runs Raft. Longer
/// batches go to the state thread.
const SMALL_ENTRIES_MAX: usize = 2;

/// The contents of a log entry.
type Decoded = (EntryHeader, Vec<Command>);

/// The state machine that openraft drives, as an adapter for [`LocalState`].
#[derive(Debug)]
pub struct StateMachine {
    local: Arc<LocalState>,
    snapshots: Arc<Snapshots>,
    metrics: Metrics,
    applied: Option<LogId>,
    membership: StoredMembership,
    slow: SlowLog,
}

impl StateMachine {
    /// Wraps a local state that has been loaded up to `applied`.
    pub fn new(
        local: Arc<LocalState>,
        snapshots: Arc<Snapshots>,
        metrics: Metrics,
        applied: Option<LogId>,
        membership: StoredMembership,
    ) -> StateMachine {
        StateMachine { local, snapshots, metrics, applied, membership, slow: SlowLog::default() }
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }

    /// Applies the leading entries of `batch` on the current thread, and removes them from the batch. Stops
    /// at the first entry that cannot be applied within microseconds. If that entry has already been decoded,
    /// returns its contents so that the caller need not decode it again.
    fn apply_small(&self, batch: &mut Vec<EntryResponder<TypeConfig>>) -> Option<Decoded> {
        let mut applied = 0;
        let mut declined = None;
        for (entry, _) in batch.iter() {
            let Some((header, commands)) = decode_if_small(entry) else { break };
            let timer = self.metrics.apply.start_timer();
            if !self.local.try_apply_small(entry.log_id().index(), &header, &commands) {
                timer.stop_and_discard();
                declined = Some((header, commands));
                break;
            }
            applied += 1;
        }
        batch
            .drain(..applied)
            .filter_map(|(_, responder)| responder)
            .for_each(|responder| responder.send(()));
        declined
    }

    /// Applies entries, on the state thread unless they are few and small.
    async fn apply_batch(&mut self, mut batch: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        for (entry, _) in &batch {
            debug_assert!(
                self.applied.is_none_or(|applied| applied.index + 1 == entry.index()),
                "entries must be applied once, in log order"
            );
            self.applied = Some(entry.log_id());
            if let EntryPayload::Membership(membership) = &entry.payload {
                self.membership = StoredMembership::new(self.applied, membership.clone());
            }
        }
        let mut declined = if batch.len() <= SMALL_ENTRIES_MAX { self.apply_small(&mut batch) } else { None };
        if batch.is_empty() {
            return Ok(());
        }
        let durations = self.metrics.apply.clone();
        let slowest = self.local.on_state_thread(move |local| {
            let mut slowest = Duration::ZERO;
            for (entry, responder) in batch {
                let index = entry.log_id().index();
                if let EntryPayload::Normal(payload) = &entry.payload {
                    let timer = durations.start_timer();
                    let (header, commands) = declined.take().map_or_else(|| decode(index, &payload.0), Ok)?;
                    local.apply(index, &header, &commands);
                    slowest = slowest.max(Duration::from_secs_f64(timer.stop_and_record()));
                } else {
                    local.apply_empty_entry(index);
                }
                if let Some(responder) = responder {
                    responder.send(());
                }
            }
            io::Result::Ok(slowest)
        });
        let slowest = slowest.await?;
        self.slow.note(slowest, "applying one log entry was slow; check whether the machine is overloaded");
        Ok(())
    }

    /// Takes a point-in-time view of the state for a checkpoint. Returns the builder that writes the
    /// checkpoint, and whether there is anything to write.
    async fn freeze(&self) -> (CheckpointBuilder, bool) {
        let snapshots = self.snapshots.clone();
        let meta = self.meta();
        let frozen = self.local.on_state_thread(move |_| {
            let is_frozen = snapshots.freeze(&meta);
            (CheckpointBuilder { snapshots, meta }, is_frozen)
        });
        frozen.await
    }
}

/// Decodes an entry if it is small enough to be applied on the thread that runs Raft. Also returns `None` for
/// a malformed entry, whose error is reported later by [`decode`].
fn decode_if_small(entry: &Entry) -> Option<Decoded> {
    match &entry.payload {
        EntryPayload::Normal(payload) if payload.0.len() <= SMALL_ENTRY_BYTES => {
            Batch::decode_all(&payload.0).ok()
        }
        _ => None,
    }
}

fn decode(index: u64, payload: &bytes::Bytes) -> io::Result<Decoded> {
    Batch::decode_all(payload).map_err(|error| match error {
        BatchError::Malformed(error) => io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "log entry {index} cannot be decoded: {error}. It was written by a newer version, or the log is \
                 damaged: upgrade this member, or replace it (quorate cluster replace)"
            ),
        ),
        BatchError::ClusterVersion(error) => io::Error::other(error),
    })
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let entries: Vec<_> = entries.try_collect().await?;
        let end = entries.last().map_or(0, |(entry, _)| entry.index() + 1);
        let mut payloads = self.snapshots.log.payloads(end);
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (entry, responder) in entries {
            let entry = payloads.restore(entry).await?;
            if let EntryPayload::Normal(payload) = &entry.payload {
                bytes += payload.0.len();
            }
            let is_last = entry.index() + 1 == end;
            batch.push((entry, responder));
            if is_last || bytes >= BATCH_BYTES {
                self.apply_batch(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<CheckpointBuilder> {
        let (builder, is_frozen) = self.freeze().await;
        is_frozen.then_some(builder)
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        self.freeze().await.0
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotHandle,
    ) -> Result<(), io::Error> {
        let state = self.snapshots.install(snapshot).await?;
        let index = meta.last_log_id.as_ref().map_or(0, |log_id| log_id.index());
        self.local.on_state_thread(move |local| local.install(state, index)).await;
        self.metrics.snapshots_installed.inc();
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.snapshots.current())
    }
}

/// Writes a checkpoint of the state as it was when this builder was created, and waits until it is durable.
#[derive(Debug)]
pub struct CheckpointBuilder {
    snapshots: Arc<Snapshots>,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for CheckpointBuilder {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        self.snapshots.write_frozen().await?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: SnapshotHandle::Checkpoint })
    }
}
