//! Manages checkpoints, the durable copies of the state that serve as Raft's snapshots.
//!
//! A checkpoint is written in three steps:
//!
//! 1. The state machine freezes a point-in-time view of the state at one log index. Writes continue
//!    meanwhile.
//! 2. The checkpoint thread copies that view to the checkpoint store, one chunk at a time, and syncs it.
//! 3. The log is purged up to the *previous* checkpoint, or up to this one if the log is very long. Entries that a
//!    peer needs after receiving a snapshot stay.
//!
//! A checkpoint normally stores only the changed records. When the [`DiskBudget`] finds enough garbage, it stores
//! all records instead and replaces the old files. This is a *compaction*.
//!
//! A snapshot file is built from the checkpoint only for an export, or for a peer that needs purged entries.
//! The checkpoint thread builds the file, so the checkpoint cannot change meanwhile. A peer that receives the
//! file verifies each chunk, writes a new checkpoint next to its own, and then switches to it. If its memory
//! cannot hold two trees, it restarts to switch: freeing the old tree first would expose an empty one to clients.

mod damage;
pub mod export;
mod log_retention;
mod receipt;
pub mod recover;
pub mod restore;
pub(crate) mod schedule;

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::Mutex;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::record::{Record, RecordWrite};
use quorate_core::state::State;
use quorate_runtime::threads::blocking_io;
use quorate_state::local_state::LocalState;
use quorate_storage::checkpoint::{
    CheckpointError, CheckpointMeta, Checkpointer, DiskBudget, FrozenSource, FullSource, Pressure,
};
use quorate_storage::log_store::LogReader;
use quorate_storage::snapshot_store::{ReceivedSnapshot, SnapshotStore};
use quorate_storage::types::{Entry, LogId, SnapshotMeta, TypeConfig};
use quorate_transport::peer::Inbound;
use tokio::time::Duration;

use self::damage::Damage;
use self::log_retention::{LogHolds, Transfer};
use self::receipt::Receipts;
use crate::config::Checkpoints;

/// The approximate number of log bytes read at once.
const ENTRIES_BYTES: usize = 1 << 20;

/// Building a snapshot file for an export must leave `disk_reserve_bytes / EXPORT_RESERVE_DIVISOR` bytes of
/// disk space free. This keeps a margin above `disk_reserve_bytes / 4`, below which all writes are rejected.
const EXPORT_RESERVE_DIVISOR: u64 = 3;
/// Building a snapshot file for a peer must leave `disk_reserve_bytes / PEER_RESERVE_DIVISOR` bytes of disk
/// space free. This limit is looser than the one for backup exports, because the quorum may depend on that
/// peer.
const PEER_RESERVE_DIVISOR: u64 = 8;
/// A log index that no snapshot file reaches, so that removing the files before it removes them all.
const AFTER_ALL_FILES: u64 = u64::MAX;

/// The snapshot data type that openraft passes around.
pub enum SnapshotHandle {
    /// This member's own durable checkpoint.
    Checkpoint,
    /// A peer's snapshot, fully received and stored durably next to the current checkpoint.
    ReceivedSnapshot(Box<ReceivedSnapshot>),
}

impl std::fmt::Debug for SnapshotHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            SnapshotHandle::Checkpoint => "Checkpoint",
            SnapshotHandle::ReceivedSnapshot(_) => "Received",
        })
    }
}

/// openraft's snapshot type: metadata and a [`SnapshotHandle`].
pub type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotHandle>;

/// The chunks of a snapshot file, in order. An error ends the stream.
pub type Chunks = Pin<Box<dyn Stream<Item = Result<Bytes, CheckpointError>> + Send>>;

/// Manages one member's checkpoints and snapshot transfers.
pub struct Snapshots {
    checkpointer: Checkpointer,
    files: SnapshotStore,
    pub(crate) log: LogReader,
    local: Arc<LocalState>,
    policy: Checkpoints,
    disk_reserve_bytes: u64,
    pub(crate) budget: Arc<DiskBudget>,
    holds: Arc<LogHolds>,
    receipts: Receipts,
    /// The metadata of the checkpoint that is being written from a frozen view of the state, if there is one.
    frozen: Mutex<Option<CheckpointMeta>>,
    /// The metadata of the durable checkpoint.
    durable: Mutex<Option<CheckpointMeta>>,
    unloaded: OnceLock<LogId>,
    damage: Damage,
}

impl std::fmt::Debug for Snapshots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshots").field("durable_index", &self.durable_index()).finish_non_exhaustive()
    }
}

/// Whether the next checkpoint is a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compaction {
    NotDue,
    /// A snapshot is in flight. Its file and a new checkpoint each take the size of the data, so they take turns.
    Deferred,
    Due,
}

impl Snapshots {
    /// Creates the manager from the opened stores.
    pub fn new(
        checkpointer: Checkpointer,
        files: SnapshotStore,
        log: LogReader,
        local: Arc<LocalState>,
        policy: Checkpoints,
        disk_reserve_bytes: u64,
        durable: Option<CheckpointMeta>,
    ) -> Snapshots {
        Snapshots {
            budget: Arc::new(files.disk_budget(disk_reserve_bytes)),
            checkpointer,
            files,
            log,
            local,
            policy,
            disk_reserve_bytes,
            holds: Arc::default(),
            receipts: Receipts::default(),
            frozen: Mutex::new(None),
            durable: Mutex::new(durable),
            unloaded: OnceLock::new(),
            damage: Damage::default(),
        }
    }

    /// Takes a point-in-time view of the local state, to be written as the checkpoint that `meta` describes.
    /// Returns false if a checkpoint is already in progress or there is nothing to write. The caller must
    /// ensure that no log entry is applied during the call.
    pub fn freeze(&self, meta: &SnapshotMeta) -> bool {
        let Some(applied) = meta.last_log_id else { return false };
        if self.frozen.lock().is_some() {
            return false;
        }
        let is_rewrite = self.damage.begin_checkpoint();
        if is_rewrite && !self.budget.can_compact(self.live_bytes()) {
            return false;
        }
        let is_compaction = is_rewrite || self.compaction() == Compaction::Due;
        // Do not hold `frozen` while waiting for the state, because the consensus thread reads it.
        let frozen = self.local.with_state_mut(|state| {
            if is_compaction {
                state.freeze_full_view();
            } else {
                state.freeze();
            }
            CheckpointMeta {
                applied,
                membership: meta.last_membership.clone(),
                zxid: state.zxid(),
                digest: state.digest(),
                cluster_version: state.cluster_version(),
            }
        });
        *self.frozen.lock() = Some(frozen);
        true
    }

    /// Writes the frozen view of the state as a checkpoint, and returns once it is durable.
    pub async fn write_frozen(self: &Arc<Self>) -> io::Result<()> {
        let done = match self.checkpointer.checkpoint(self.clone()).await {
            Ok(done) => done,
            // A snapshot was installed meanwhile and has become the checkpoint.
            Err(CheckpointError::Superseded) => None,
            Err(error) => {
                // The log is kept until the next checkpoint, because `durable` does not advance.
                if !matches!(error, CheckpointError::Postponed) {
                    self.damage.record(error).map_err(io::Error::other)?;
                }
                *self.frozen.lock() = None;
                None
            }
        };
        let mut frozen = self.frozen.lock();
        // If a snapshot was installed meanwhile, `frozen` may belong to a newer checkpoint.
        if let Some(done) = done
            && frozen.as_ref() == Some(&done)
        {
            if self.damage.is_rewriting() {
                self.damage.clear();
            }
            debug_assert!(
                done.applied.index >= self.durable_index(),
                "the log may be purged up to the durable checkpoint, so that must not go back"
            );
            *frozen = None;
            *self.durable.lock() = Some(done);
        }
        Ok(())
    }

    /// Makes a received snapshot the durable checkpoint and returns its state. The caller must replace the
    /// local state with it before anything is applied or frozen.
    pub async fn install(&self, snapshot: SnapshotHandle) -> io::Result<State> {
        let SnapshotHandle::ReceivedSnapshot(received) = snapshot else {
            return Err(io::Error::other(
                "cannot install the snapshot: it is this member's own checkpoint, not one received from a peer",
            ));
        };
        // Discard the frozen view first, so that old state is not written into the new checkpoint.
        *self.frozen.lock() = None;
        let applied = received.meta.applied;
        let installed = self.checkpointer.run(move |_| received.install()).await;
        if matches!(installed, Ok(Err(CheckpointError::NotLoaded))) {
            self.unloaded.get_or_init(|| applied);
        }
        let (state, meta) = installed.and_then(|installed| installed).map_err(io::Error::other)?;
        *self.durable.lock() = Some(meta);
        self.damage.clear();
        Ok(state)
    }

    /// Returns the last entry of a snapshot that is durable, but that only the next start can load. Raft has then
    /// stopped.
    pub(crate) fn unloaded(&self) -> Option<LogId> {
        self.unloaded.get().copied()
    }

    /// Returns the durable checkpoint as an openraft snapshot.
    pub fn current(&self) -> Option<Snapshot> {
        let durable = self.durable.lock();
        durable
            .as_ref()
            .map(|meta| Snapshot { meta: meta.snapshot_meta(), snapshot: SnapshotHandle::Checkpoint })
    }

    /// Returns the log index of the durable checkpoint.
    pub fn durable_index(&self) -> u64 {
        self.durable.lock().as_ref().map_or(0, |meta| meta.applied.index)
    }

    /// Returns the files of the log and the checkpoint.
    pub fn paths(&self) -> Vec<PathBuf> {
        [self.log.paths(), self.checkpointer.store().paths()].concat()
    }

    /// Returns the size of the log on disk, in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.log.stats().disk_bytes
    }

    /// Returns the index up to which the log has been purged.
    pub fn purged_index(&self) -> u64 {
        self.log.stats().purged.map_or(0, |id| id.index)
    }

    /// Reads the log entries `first..=last`, or only the first 1 MiB or so of a larger range.
    ///
    /// # Errors
    /// Returns `WatchGap` if entry `first` has been purged.
    pub fn entries(&self, first: u64, last: u64) -> Result<Vec<Entry>, Error> {
        let entries = self.log.read(first..last + 1, ENTRIES_BYTES);
        let entries = entries.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
        if entries.first().is_none_or(|entry| entry.log_id.index != first) {
            let detail = format!(
                "from_index: the requested entry has been purged, and the log begins at {}; take a new snapshot",
                self.purged_index() + 1
            );
            return Err(Error::new(ErrorKind::WatchGap, detail));
        }
        Ok(entries)
    }

    /// Keeps the log entries after `index` from being purged, because `peer` needs them after its snapshot.
    pub fn retain_log(&self, peer: u64, index: u64) -> Transfer {
        self.holds.begin(peer, index)
    }

    /// Opens the durable checkpoint as a stream of snapshot chunks for a peer.
    pub async fn open_for_peer(&self) -> Result<(SnapshotMeta, Chunks), CheckpointError> {
        let (meta, chunks) = self.open_file(PEER_RESERVE_DIVISOR).await?;
        Ok((meta.snapshot_meta(), chunks))
    }

    /// Opens the durable checkpoint as a stream of chunks for an export.
    async fn open_for_export(&self) -> Result<(CheckpointMeta, Chunks), CheckpointError> {
        self.open_file(EXPORT_RESERVE_DIVISOR).await
    }

    /// Builds a snapshot file from the durable checkpoint, and opens it as a stream of chunks. Fails if that
    /// would leave less than `disk_reserve_bytes / divisor` bytes of free disk space.
    async fn open_file(&self, divisor: u64) -> Result<(CheckpointMeta, Chunks), CheckpointError> {
        match self.build_file(divisor).await {
            Err(error) => self.damage.record(error)?,
            opened => return opened,
        }
        self.damage.cleared().await;
        self.build_file(divisor).await
    }

    async fn build_file(&self, divisor: u64) -> Result<(CheckpointMeta, Chunks), CheckpointError> {
        let files = self.files.clone();
        let reserve = self.disk_reserve_bytes;
        let budget = self.budget.clone();
        let live = self.live_bytes();
        let built = self.checkpointer.run(move |store| {
            let file = files.build(store, live.min(store.disk_bytes()), reserve / divisor)?;
            let reader = files.reader(&file.path)?;
            // The file must not keep the member below its reserve after the transfer.
            if budget.measure().is_err() || budget.pressure(live) > Pressure::None {
                files.remove_before(AFTER_ALL_FILES)?;
            }
            Ok::<_, CheckpointError>((file.meta, reader))
        });
        let (meta, reader) = built.await??;
        let pieces = futures_util::stream::try_unfold(reader, |mut reader| async move {
            let (piece, reader) = blocking_io(move || (reader.next_piece(), reader)).await;
            let piece =
                piece.inspect_err(|error| tracing::error!(%error, "failed to read a snapshot file"))?;
            Ok::<_, CheckpointError>(piece.map(|piece| (piece, reader)))
        });
        Ok((meta, Box::pin(pieces)))
    }

    /// Removes the snapshot files that end before log entry `index`.
    async fn remove_files_before(&self, index: u64) {
        let files = self.files.clone();
        if let Ok(Err(error)) = self.checkpointer.run(move |_| files.remove_before(index)).await {
            tracing::warn!(%error, "failed to remove an obsolete snapshot file");
        }
    }

    /// Returns the longest time between two checkpoints.
    pub(crate) fn interval(&self) -> Duration {
        self.policy.interval
    }

    pub(crate) fn is_short_of_space(&self) -> bool {
        self.budget.pressure(self.live_bytes()) > Pressure::None
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.local.summary().record_bytes
    }

    fn compaction(&self) -> Compaction {
        // Count the garbage that the next checkpoint would add. Under a heavy load, it is much of the limit.
        let superseded = self.local.summary().superseded_bytes;
        // Writes that have overrun the usual size of a checkpoint will add as much again while this one is written.
        let overrun = superseded.saturating_sub(self.policy.log_bytes);
        let stored = self.checkpointer.store().disk_bytes() + superseded + overrun;
        if !self.budget.should_compact(self.live_bytes(), stored) {
            Compaction::NotDue
        } else if self.holds.is_sending() && !self.is_short_of_space() {
            Compaction::Deferred
        } else {
            Compaction::Due
        }
    }

    /// Returns whether a checkpoint would only delay, and take space from, a snapshot that is about to replace it.
    fn awaits_snapshot(&self) -> bool {
        self.received_bytes().is_some() && !self.is_short_of_space()
    }

    /// Logs a warning and returns true if a compaction is due but does not fit on the disk.
    fn warn_of_shortfall(&self) -> bool {
        let stored = self.checkpointer.store().disk_bytes();
        let Some(bytes @ 1..) = self.budget.shortfall(self.live_bytes(), stored) else { return false };
        tracing::warn!(
            "checkpoint compaction was postponed: it needs {} MiB more disk space; free up that much, or delete \
             that much data",
            bytes.div_ceil(1 << 20)
        );
        true
    }

    /// Receives a whole snapshot and stores it durably next to the current checkpoint. The snapshot replaces
    /// that checkpoint only when it is installed. It is deleted if Raft ignores it, for example because it is
    /// outdated and comes from a former leader.
    pub async fn receive(&self, offered: SnapshotMeta, input: &mut Inbound) -> Result<Snapshot, String> {
        let seed = self.local.summary().index_seed;
        let received = self.receipts.store(&self.checkpointer, &self.budget, seed, input).await?;
        let meta = received.meta.snapshot_meta();
        if meta.last_log_id < offered.last_log_id {
            return Err(
                "snapshot rejected: it ends at an earlier log entry than the one that the leader announced"
                    .into(),
            );
        }
        tracing::info!(index = received.meta.applied.index, "received a snapshot from the leader");
        Ok(Snapshot { meta, snapshot: SnapshotHandle::ReceivedSnapshot(Box::new(received)) })
    }
}

/// Lets the checkpoint thread read the point-in-time view of the state that it is to write. The state is
/// locked for only one chunk at a time.
impl FrozenSource for Snapshots {
    fn begin(&self) -> Option<CheckpointMeta> {
        self.frozen.lock().clone()
    }

    fn chunk(&self, bytes_max: usize) -> Vec<RecordWrite> {
        self.local.with_state_mut(|state| state.frozen_chunk(bytes_max))
    }

    fn abandon(&self) {
        self.local.with_state_mut(State::abandon_frozen);
    }

    fn full(&self) -> Option<&dyn FullSource> {
        self.local.with_state(State::full_view_bytes)?;
        Some(self)
    }
}

impl FullSource for Snapshots {
    fn budget(&self) -> &DiskBudget {
        &self.budget
    }

    fn record_bytes(&self) -> u64 {
        self.local.with_state(State::full_view_bytes).unwrap_or(0)
    }

    fn records(&self, bytes_max: usize) -> Option<Vec<Record>> {
        self.local.with_state_mut(|state| state.full_view_chunk(bytes_max))
    }

    fn mark_clean(&self, count: usize) -> bool {
        self.local.with_state_mut(|state| state.mark_frozen_clean(count))
    }
}
