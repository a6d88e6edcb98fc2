//! Opens a member's data directory and starts Raft on it.
//!
//! ```text
//!   <data-dir>/LOCK            one process at a time (data_dir)
//!   <data-dir>/founding        whether this disk may vote (bootstrap_file)
//!   <data-dir>/log/            the Raft log (log_store)
//!   <data-dir>/checkpoint/     the durable state (checkpoint)
//!   <data-dir>/snapshots/      the checkpoint as a file, for lagging peers (snapshot_store)
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::storage::{RaftLogReader, RaftLogStorage};
use openraft::{SnapshotPolicy, StepDownPolicy};
use quorate_core::cluster::Boot;
use quorate_core::operations::batch::Batch;
use quorate_core::operations::command::Operation;
use quorate_core::state::State;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::ticker::Ticker;
use quorate_state::local_state::LocalState;
use quorate_storage::checkpoint::{
    CheckpointBackend, CheckpointError, CheckpointMeta, Checkpointer, Sled, WorkMode,
};
use quorate_storage::data_dir::DataDirError;
use quorate_storage::files::{DiskFiles, Files};
use quorate_storage::log_store::{
    LogError, LogMaintenance, LogOpened, LogOptions, LogReader, LogStore, OpenMode, WriterMode,
};
use quorate_storage::snapshot_store::{OpenedCheckpoint, SnapshotStore, UsableCheckpoint};
use quorate_storage::types::{EntryPayload, LogId, StoredMembership, Vote, share_all};
use quorate_transport::peer::PeerTransport;

use crate::bootstrap::{self, BootstrapError};
use crate::config::ReplicaConfig;
use crate::leadership::elector::Elector;
use crate::leadership::machine::Event;
use crate::leadership::timing::TimingModel;
use crate::peers::table::PeerTable;
use crate::raft::QuorateRaft;
use crate::raft::network::PeerNetworkFactory;
use crate::raft::state_machine::StateMachine;
use crate::repair::RepairError;
use crate::repair::identity::Identity;
use crate::repair::reverts::{self, RevertRequests};
use crate::snapshots::Snapshots;

/// The log's directory in the data directory.
pub const LOG: &str = "log";
/// The checkpoint's directory in the data directory.
pub const CHECKPOINT: &str = "checkpoint";
/// The directory of the snapshot files in the data directory.
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// The hash seed for a state that is only checked or copied. Its index serves no client, so any seed will do.
pub(crate) const OFFLINE_INDEX_SEED: u64 = 0;

/// An error while opening the data directory or starting Raft.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The log cannot be opened or written.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The checkpoint or a snapshot file cannot be read or written.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The data directory cannot be locked.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// Damaged files cannot be repaired.
    #[error(transparent)]
    Repair(#[from] RepairError),
    /// The checkpoint thread cannot be spawned.
    #[error("cannot start the checkpoint thread: {0}")]
    Thread(std::io::Error),
    /// Bootstrap failed, or the bootstrap file is unusable.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// Raft's configuration is invalid.
    #[error("invalid raft configuration: {0}")]
    RaftConfig(String),
    /// Raft failed to start from the stored data.
    #[error("cannot start raft: {0}")]
    Raft(String),
    /// The stored state is invalid.
    #[error("{0}")]
    State(String),
    /// The directory holds no member's data, so there is nothing to recover.
    #[error("{}: not the data directory of a cluster member", directory.display())]
    NoMember {
        /// The data directory.
        directory: PathBuf,
    },
}

/// Sizes of log segments.
#[derive(Clone, Copy, Debug)]
pub struct SegmentSizes {
    /// A new log segment is started when the current one reaches this size, in bytes.
    pub segment_bytes: u64,
    /// A segment is preallocated in steps of this size.
    pub growth_bytes: u64,
}

/// A member's storage backend: the real file system, or the simulator's.
#[derive(Clone)]
pub struct Disk {
    /// The file system for the log, snapshot files and the bootstrap file.
    pub files: Arc<dyn Files>,
    /// Opens the checkpoint store.
    pub checkpoints: Arc<dyn CheckpointBackend>,
    /// Whether the log is written on its own thread or inline.
    pub writer: WriterMode,
    /// Whether checkpoints are written on a dedicated thread, or synchronously by the caller as in the
    /// simulator.
    pub work: WorkMode,
    /// Overrides the log's default segment sizes.
    pub segments: Option<SegmentSizes>,
}

impl Disk {
    /// Uses the real file system.
    pub fn real() -> Disk {
        Disk {
            files: Arc::new(DiskFiles),
            checkpoints: Arc::new(Sled),
            writer: WriterMode::Thread,
            work: WorkMode::Thread,
            segments: None,
        }
    }
}

/// The contents of an opened data directory.
pub struct Opened {
    /// The state at the durable checkpoint.
    pub state: State,
    /// The last log index applied to `state`.
    pub applied_index: u64,
    /// The stores to pass to [`start_raft`].
    pub stores: Stores,
}

/// The open log, checkpoint and snapshot stores.
pub struct Stores {
    pub(super) log: LogStore,
    checkpointer: Checkpointer,
    files: SnapshotStore,
    pub(super) durable: Option<CheckpointMeta>,
    disk: Arc<dyn Files>,
    pub(crate) is_repairing: bool,
}

/// The result of [`start_raft`].
pub struct Started {
    pub(crate) raft: QuorateRaft,
    /// The components that Raft's network shares with the replica.
    pub(crate) network: PeerNetworkFactory,
    /// Each member's latest boot (process start) in the log entries that are not yet applied.
    pub(crate) boots_in_log: BTreeMap<u64, Boot>,
    pub(crate) log: LogReader,
    pub(crate) maintenance: LogMaintenance,
    pub(crate) revert_requests: RevertRequests,
    pub(crate) ticker: Ticker,
    pub(crate) identity: Identity,
}

/// Opens the log and loads the checkpoint. An existing member starts through [`crate::repair::open`] instead, which
/// also checks whose files they are.
pub fn open(
    config: &ReplicaConfig,
    disk: &Disk,
    is_new: bool,
    metrics: &Metrics,
    index_seed: u64,
) -> Result<Opened, StorageError> {
    let directory = config.data_dir.join(LOG);
    // An interrupted bootstrap may already have created the log and stored a vote in it.
    let has_begun = LogStore::exists(disk.files.as_ref(), &directory);
    let begin = if is_new && !has_begun { OpenMode::New } else { OpenMode::Existing };
    let log = LogStore::open(log_options(&directory, disk, metrics), begin)?;
    let checkpoint = inspect_checkpoint(&config.data_dir, disk, log.0.reader().stats().purged, index_seed)?;
    open_inspected(&config.data_dir, disk, log, checkpoint, index_seed)
}

/// Returns the options for the log in `directory`.
pub(crate) fn log_options(directory: &Path, disk: &Disk, metrics: &Metrics) -> LogOptions {
    let mut options = LogOptions::new(directory);
    options.files = disk.files.clone();
    options.writer = disk.writer.clone();
    options.sync_histogram = Some(metrics.fsync.clone());
    if let Some(sizes) = disk.segments {
        options.segment_bytes = sizes.segment_bytes;
        options.growth_bytes = sizes.growth_bytes;
    }
    options
}

/// Loads the checkpoint of a data directory whose log is purged up to `purged`, and changes no file.
pub(crate) fn inspect_checkpoint(
    data_dir: &Path,
    disk: &Disk,
    purged: Option<LogId>,
    index_seed: u64,
) -> Result<UsableCheckpoint, CheckpointError> {
    let snapshots = SnapshotStore::new(disk.files.clone(), data_dir.join(SNAPSHOTS));
    UsableCheckpoint::inspect(
        disk.checkpoints.as_ref(),
        &data_dir.join(CHECKPOINT),
        &snapshots,
        purged,
        index_seed,
    )
}

/// Opens the checkpoint and the snapshot files beside an open log.
pub(crate) fn open_inspected(
    data_dir: &Path,
    disk: &Disk,
    (log, opened): (LogStore, LogOpened),
    checkpoint: UsableCheckpoint,
    index_seed: u64,
) -> Result<Opened, StorageError> {
    if let Some((file, offset)) = opened.cut {
        tracing::info!(file = %file.display(), offset, "truncated a torn tail of the log that was never acknowledged");
    }
    let files = SnapshotStore::open(disk.files.clone(), data_dir.join(SNAPSHOTS))?;
    let OpenedCheckpoint { store, loaded } = checkpoint.open(disk.checkpoints.as_ref(), &files)?;
    let (state, durable) = match loaded {
        Some((state, meta)) => (state, Some(meta)),
        None => (State::with_index_seed(index_seed), None),
    };
    let checkpointer = Checkpointer::start(store, disk.work).map_err(StorageError::Thread)?;
    let applied_index = durable.as_ref().map_or(0, |meta| meta.applied.index);
    let stores = Stores { log, checkpointer, files, durable, disk: disk.files.clone(), is_repairing: false };
    Ok(Opened { state, applied_index, stores })
}

/// Starts Raft. On a new cluster, the initial member with the lowest id initializes the membership.
pub async fn start_raft(
    config: &ReplicaConfig,
    bootstrapped: &bootstrap::Bootstrapped,
    peer_table: Arc<PeerTable>,
    stores: Stores,
    local: Arc<LocalState>,
    transport: Arc<dyn PeerTransport>,
    metrics: &Metrics,
) -> Result<Started, StorageError> {
    let raft_config = raft_config(config)?;
    let Stores { mut log, checkpointer, files, durable, disk, is_repairing } = stores;
    if let Some(meta) = &durable {
        log.reconcile_with_checkpoint(meta.applied)
            .await
            .map_err(|error| StorageError::Raft(error.to_string()))?;
    }
    let (applied, membership) = match &durable {
        Some(meta) => (Some(meta.applied), meta.membership.clone()),
        None => (None, StoredMembership::default()),
    };
    let snapshots = Arc::new(Snapshots::new(
        checkpointer,
        files,
        log.reader(),
        local.clone(),
        config.checkpoints,
        config.disk_reserve_bytes,
        durable,
    ));
    let timing = Arc::new(TimingModel::new(config.member.0, config.timing, log.reader()));
    let vote =
        restore_vote(&mut log, applied).await.map_err(|error| StorageError::Raft(error.to_string()))?;
    let ticker = Ticker::start();
    let elector = Arc::new(Elector::new(config.member, vote, timing.clone(), peer_table.boot_mark(), ticker));
    elector.report(Event::Repairing(is_repairing));
    let (reverts, revert_requests) = reverts::channel();
    let network = PeerNetworkFactory {
        reverts,
        unreadable_from: log.reader().unreadable_from(),
        transport,
        snapshots: snapshots.clone(),
        cluster: bootstrapped.cluster,
        member: config.member.0,
        peer_table,
        elector,
        timing,
    };
    let mut tail = log.reader();
    let maintenance = log.maintenance();
    let machine = StateMachine::new(local.clone(), snapshots.clone(), metrics.clone(), applied, membership);
    let raft = QuorateRaft::new(config.member.0, Arc::new(raft_config), network.clone(), log, machine)
        .await
        .map_err(|fatal| StorageError::Raft(fatal.to_string()))?;
    if bootstrapped.is_new {
        // Only one initial member initializes Raft, so that there is no race for the first term.
        let is_initial_member = !config.join && bootstrapped.incarnation_ids.contains_key(&config.member.0);
        let initializes = is_initial_member && config.initial_members.keys().next() == Some(&config.member.0);
        if initializes
            && !raft.is_initialized().await.map_err(|fatal| StorageError::Raft(fatal.to_string()))?
        {
            raft.initialize(share_all(config.initial_members.clone()))
                .await
                .map_err(|error| StorageError::Raft(error.to_string()))?;
        }
        bootstrap::mark_as_member(disk.as_ref(), &config.data_dir, bootstrapped)?;
    }
    let boots_in_log = read_boots(&mut tail, local.progress_now().index).await?;
    let identity = Identity::load(disk, &config.data_dir)?;
    Ok(Started { raft, network, boots_in_log, log: tail, maintenance, revert_requests, ticker, identity })
}

/// Returns the stored vote. A directory that a release up to 0.5.0 has restored has a checkpoint at `applied`
/// but no vote, so one is stored for the checkpoint's term: Raft requires that a new leader's term is above that of
/// every entry.
async fn restore_vote(log: &mut LogStore, applied: Option<LogId>) -> std::io::Result<Option<Vote>> {
    match (log.reader().read_vote().await?, applied) {
        (None, Some(LogId { leader_id, .. })) => {
            let vote = Vote::new(leader_id.term, leader_id.node_id);
            log.save_vote(&vote).await?;
            Ok(Some(vote))
        }
        (stored, _) => Ok(stored),
    }
}

/// Returns each member's latest boot (process start) that the log records after index `applied`. A member
/// whose own disk lacks that boot has been rolled back. This holds even for uncommitted entries, because a
/// member saves a boot to its disk before proposing it.
async fn read_boots(log: &mut LogReader, applied: u64) -> Result<BTreeMap<u64, Boot>, StorageError> {
    let mut boots = BTreeMap::new();
    let mut next = applied + 1;
    loop {
        let entries = log.limited_get_log_entries(next, u64::MAX).await;
        let entries = entries.map_err(|error| StorageError::Raft(error.to_string()))?;
        let Some(last) = entries.last() else { return Ok(boots) };
        next = last.log_id.index + 1;
        for entry in &entries {
            let EntryPayload::Normal(payload) = &entry.payload else { continue };
            // Skip an undecodable entry here. It stops the member when it is applied.
            let Ok((_, commands)) = Batch::parse(&payload.0) else { continue };
            for command in commands.flatten() {
                if let Operation::Started { member, start } = command.operation {
                    let latest = boots.entry(member.0).or_insert(start);
                    *latest = start.max(*latest);
                }
            }
        }
    }
}

fn raft_config(config: &ReplicaConfig) -> Result<openraft::Config, StorageError> {
    const HOUR_MS: u64 = 3_600_000;
    let raft_config = openraft::Config {
        cluster_name: config.cluster_name.clone(),
        // The leadership state machine triggers heartbeats, elections and hand-overs. openraft also uses these
        // durations as the leader's lease for writes, so they are longer than any delay.
        enable_tick: false,
        enable_elect: false,
        enable_leader_restore: Some(false),
        removed_leader_step_down: StepDownPolicy::Never,
        heartbeat_interval: HOUR_MS,
        election_timeout_min: 2 * HOUR_MS,
        election_timeout_max: 3 * HOUR_MS,
        // openraft does not know which state is durable, so its snapshot policy is disabled. `snapshots`
        // triggers checkpoints and log purges instead.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 256,
        // Raft queues one small command for apply per commit, and stops responding while that queue is full.
        // Make it long enough for any wait for the state lock. It takes memory only as it fills.
        state_machine_channel_size: Some(1 << 20),
        backoff: Some("20ms 40ms 80ms ..500ms".into()),
        ..openraft::Config::default()
    };
    raft_config.validate().map_err(|error| StorageError::RaftConfig(error.to_string()))
}
