//! Applies committed entries to the local state, in log order.
//!
//! openraft calls the state machine from one task, so applying entries and freezing a checkpoint never race.
//! After a restart, the state machine reports the durable checkpoint's index as applied, and later entries
//! are replayed from the log.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use quorate_core::batch::{Batch, BatchError};

use crate::snapshots::{Snapshot, SnapshotHandle, Snapshots};
use quorate_runtime::log_throttle::SlowLog;
use quorate_runtime::metrics::Metrics;
use quorate_state::local_state::LocalState;
use quorate_storage::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig};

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

    fn apply_payload(&mut self, index: u64, payload: &bytes::Bytes) -> io::Result<()> {
        let timer = self.metrics.apply.start_timer();
        let undecodable = |error: &dyn std::fmt::Display| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "log entry {index} cannot be decoded: {error}. It was written by a newer version, or the log is \
                     damaged: upgrade this member, or replace it (quorate cluster replace)"
                ),
            )
        };
        let (header, commands) = Batch::decode_all(payload).map_err(|error| match error {
            BatchError::Malformed(error) => undecodable(&error),
            BatchError::ClusterVersion(error) => io::Error::other(error),
        })?;
        self.local.apply(index, &header, &commands);
        let took = Duration::from_secs_f64(timer.stop_and_record());
        self.slow.note(took, "applying one log entry was slow; check whether the machine is overloaded");
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let log_id = entry.log_id();
            match entry.payload {
                EntryPayload::Blank => self.local.apply_empty_entry(log_id.index()),
                EntryPayload::Normal(payload) => self.apply_payload(log_id.index(), &payload.0)?,
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(log_id), membership);
                    self.local.apply_empty_entry(log_id.index());
                }
            }
            self.applied = Some(log_id);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<CheckpointBuilder> {
        let builder = CheckpointBuilder { snapshots: self.snapshots.clone(), meta: self.meta() };
        self.snapshots.freeze(&builder.meta).then_some(builder)
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        let builder = CheckpointBuilder { snapshots: self.snapshots.clone(), meta: self.meta() };
        self.snapshots.freeze(&builder.meta);
        builder
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotHandle,
    ) -> Result<(), io::Error> {
        let state = self.snapshots.install(snapshot).await?;
        let index = meta.last_log_id.as_ref().map_or(0, |log_id| log_id.index());
        self.local.install(state, index);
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
