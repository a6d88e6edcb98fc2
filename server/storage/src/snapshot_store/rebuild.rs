//! Opens a member's checkpoint, and rebuilds a corrupt one if that is safe.
//!
//! A corrupt checkpoint can be rebuilt from a valid snapshot plus the log after it, or from a log that was
//! never purged. In that case it is moved aside for diagnosis and startup continues. Otherwise it does not open:
//! a member never starts from an empty state with a purged log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::state::State;

use super::{SnapshotFile, SnapshotReceiver, SnapshotStore};
use crate::checkpoint::{
    CheckpointBackend, CheckpointError, CheckpointMeta, CheckpointStore, InspectedCheckpoint,
    check_covers_purged,
};
use crate::types::LogId;

/// An open checkpoint store and the state loaded from it.
pub struct OpenedCheckpoint {
    /// The open store.
    pub store: Arc<dyn CheckpointStore>,
    /// The loaded state and its metadata, or `None` if there is no checkpoint yet.
    pub loaded: Option<(State, CheckpointMeta)>,
}

/// A checkpoint that is intact or can be rebuilt. Its files have only been read.
pub struct UsableCheckpoint {
    directory: PathBuf,
    index_seed: u64,
    source: Source,
}

enum Source {
    Store(Box<InspectedCheckpoint>),
    /// The state is rebuilt from the snapshot `file`, or else from the start of the log.
    Rebuild {
        damage: String,
        file: Option<SnapshotFile>,
    },
}

impl UsableCheckpoint {
    /// Loads the checkpoint in `directory`. `log_purged` is the last entry purged from the log, which the checkpoint
    /// must include. `index_seed` is the hash seed for the in-memory index of node names; see
    /// [`State::with_index_seed`].
    ///
    /// # Errors
    /// The checkpoint is inaccessible. Or it is corrupt or older than `log_purged`, and cannot be rebuilt.
    pub fn inspect(
        checkpoints: &dyn CheckpointBackend,
        directory: &Path,
        snapshots: &SnapshotStore,
        log_purged: Option<LogId>,
        index_seed: u64,
    ) -> Result<UsableCheckpoint, CheckpointError> {
        let usable = |source| Ok(UsableCheckpoint { directory: directory.into(), index_seed, source });
        let inspected = checkpoints.inspect(directory, index_seed).and_then(|inspected| {
            check_covers_purged(inspected.loaded.as_ref().map(|(_, meta)| meta), log_purged, directory)?;
            Ok(inspected)
        });
        let error = match inspected {
            Ok(inspected) => return usable(Source::Store(Box::new(inspected))),
            Err(error) => error,
        };
        let Some(damage) = error.damage() else { return Err(error) };
        let file = snapshots
            .newest()?
            .filter(|file| check_covers_purged(Some(&file.meta), log_purged, directory).is_ok());
        if file.is_none() && log_purged.is_some() {
            return Err(error);
        }
        usable(Source::Rebuild { damage, file })
    }

    /// Returns the damage that opening the checkpoint repairs, if any.
    pub fn damage(&self) -> Option<String> {
        match &self.source {
            Source::Store(store) => {
                store.is_missing.then(|| format!("{} is missing", self.directory.display()))
            }
            Source::Rebuild { damage, .. } => Some(damage.clone()),
        }
    }

    /// Returns the metadata of the state that was loaded from the store, if any.
    pub fn stored_meta(&self) -> Option<&CheckpointMeta> {
        match &self.source {
            Source::Store(store) => store.loaded.as_ref().map(|(_, meta)| meta),
            Source::Rebuild { .. } => None,
        }
    }

    /// Opens the store for writing, after rebuilding it if it is damaged.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn open(
        self,
        checkpoints: &dyn CheckpointBackend,
        snapshots: &SnapshotStore,
    ) -> Result<OpenedCheckpoint, CheckpointError> {
        let (damage, file) = match self.source {
            Source::Store(store) => {
                return Ok(OpenedCheckpoint { store: (store.open)()?, loaded: store.loaded });
            }
            Source::Rebuild { damage, file } => (damage, file),
        };
        let aside = checkpoints.set_aside(&self.directory)?;
        tracing::error!(kept = %aside.display(), "moved a damaged checkpoint aside: {damage}");
        let store = checkpoints.open(&self.directory)?;
        let Some(file) = file else {
            tracing::warn!("rebuilding the state from the start of the log");
            return Ok(OpenedCheckpoint { store, loaded: None });
        };
        tracing::warn!(file = %file.path.display(), "rebuilding the state from a snapshot and the log entries after it");
        let mut reader = snapshots.reader(&file.path)?;
        let header = reader.next_piece()?.unwrap_or_default();
        let mut receiver = SnapshotReceiver::begin(store.as_ref(), &header, &file.path, self.index_seed)?;
        while let Some(piece) = reader.next_piece()? {
            receiver.piece(piece)?;
        }
        let loaded = receiver.finish()?.install()?;
        Ok(OpenedCheckpoint { store, loaded: Some(loaded) })
    }
}
