//! Opens a member's checkpoint, and rebuilds a corrupt one if that is safe.
//!
//! A corrupt checkpoint can be rebuilt from a valid snapshot plus the log after it, or from a log that was
//! never purged. In that case it is moved aside for diagnosis and startup continues. Otherwise startup fails:
//! a member never starts from an empty state with a purged log.

use std::path::Path;
use std::sync::Arc;

use quorate_core::state::State;

use super::{SnapshotReceiver, SnapshotStore};
use crate::checkpoint::{
    CheckpointBackend, CheckpointError, CheckpointMeta, CheckpointStore, check_covers_purged, load_state,
};
use crate::types::LogId;

/// An open checkpoint store and the state loaded from it.
pub struct OpenedCheckpoint {
    /// The open store.
    pub store: Arc<dyn CheckpointStore>,
    /// The loaded state and its metadata, or `None` if there is no checkpoint yet.
    pub loaded: Option<(State, CheckpointMeta)>,
    /// The damage, if the checkpoint was rebuilt.
    pub repaired: Option<String>,
}

/// Opens and loads the checkpoint in `directory`, rebuilding it if it is corrupt. `log_purged` is the last
/// entry purged from the log, which the checkpoint must include. `index_seed` is the hash seed for the
/// in-memory index of node names; see [`State::with_index_seed`].
///
/// # Errors
///
/// Fails with `Damaged` or `DamagedFile` if the checkpoint is corrupt or older than `log_purged`, and cannot
/// be rebuilt.
pub fn open_or_rebuild(
    checkpoints: &dyn CheckpointBackend,
    directory: &Path,
    snapshots: &SnapshotStore,
    log_purged: Option<LogId>,
    index_seed: u64,
) -> Result<OpenedCheckpoint, CheckpointError> {
    let error = match open(checkpoints, directory, log_purged, index_seed) {
        Ok(opened) => return Ok(opened),
        Err(error) => error,
    };
    let Some(damage) = error.damage() else { return Err(error) };
    let file = snapshots
        .newest()?
        .filter(|file| check_covers_purged(Some(&file.meta), log_purged, directory).is_ok());
    if file.is_none() && log_purged.is_some() {
        return Err(error);
    }
    let aside = checkpoints.set_aside(directory)?;
    tracing::error!(kept = %aside.display(), "moved a damaged checkpoint aside: {damage}");
    let store = checkpoints.open(directory)?;
    let Some(file) = file else {
        tracing::warn!("rebuilding the state from the start of the log");
        return Ok(OpenedCheckpoint { store, loaded: None, repaired: Some(damage) });
    };
    tracing::warn!(file = %file.path.display(), "rebuilding the state from a snapshot and the log entries after it");
    let mut reader = snapshots.reader(&file.path)?;
    let header = reader.next_piece()?.unwrap_or_default();
    let mut receiver = SnapshotReceiver::begin(store.as_ref(), &header, &file.path, index_seed)?;
    while let Some(piece) = reader.next_piece()? {
        receiver.piece(piece)?;
    }
    let loaded = receiver.finish()?.install()?;
    Ok(OpenedCheckpoint { store, loaded: Some(loaded), repaired: Some(damage) })
}

fn open(
    checkpoints: &dyn CheckpointBackend,
    directory: &Path,
    log_purged: Option<LogId>,
    index_seed: u64,
) -> Result<OpenedCheckpoint, CheckpointError> {
    let store = checkpoints.open(directory)?;
    let loaded = load_state(store.as_ref(), directory, index_seed)?;
    check_covers_purged(loaded.as_ref().map(|(_, meta)| meta), log_purged, directory)?;
    Ok(OpenedCheckpoint { store, loaded, repaired: None })
}
