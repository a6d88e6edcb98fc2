//! Receives a snapshot, building a new checkpoint and an in-memory state from its pieces.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_core::record::file::PieceReader;
use quorate_core::state::{State, StateLoader};

use super::reader;
use crate::checkpoint::{CheckpointError, CheckpointMeta, CheckpointStore, Replacement, piece_error};

/// Consumes the pieces that a [`SnapshotReader`](super::SnapshotReader) yields, in order, and builds the
/// checkpoint and the state together. Nothing is visible until [`ReceivedSnapshot::install`], and dropping the
/// receiver earlier discards everything.
pub struct SnapshotReceiver {
    /// The name used for the snapshot in errors.
    source: PathBuf,
    meta: CheckpointMeta,
    offset: u64,
    pieces: PieceReader,
    replacement: Box<dyn Replacement>,
    /// `None` after [`SnapshotReceiver::discard_state`].
    loader: Option<StateLoader>,
}

/// A complete, verified and durable snapshot that is not the current checkpoint yet. Raft decides whether to
/// install it. For example, it discards a snapshot that arrives late from a former leader.
pub struct ReceivedSnapshot {
    /// The snapshot's metadata.
    pub meta: CheckpointMeta,
    state: Option<State>,
    replacement: Box<dyn Replacement>,
}

impl ReceivedSnapshot {
    /// Durably makes the snapshot the current checkpoint and returns its state. The caller must replace the
    /// in-memory state with the returned one before anything else is written.
    ///
    /// # Errors
    ///
    /// Fails if the checkpoint cannot be replaced. The disk may then hold either the old or the new
    /// checkpoint, so the member must stop. Returns `NotLoaded`, after replacing the checkpoint, if the state was
    /// discarded.
    pub fn install(self) -> Result<(State, CheckpointMeta), CheckpointError> {
        self.replacement.finish()?;
        Ok((self.state.ok_or(CheckpointError::NotLoaded)?, self.meta))
    }
}

impl SnapshotReceiver {
    /// Starts receiving the snapshot whose file begins with `header`. `source` names the snapshot in errors.
    /// `index_seed` is the hash seed for the in-memory index of node names; see [`State::with_index_seed`].
    pub fn begin(
        checkpoints: &dyn CheckpointStore,
        header: &[u8],
        source: &Path,
        index_seed: u64,
    ) -> Result<SnapshotReceiver, CheckpointError> {
        let meta = reader::decode_meta(header, source)?;
        Ok(SnapshotReceiver {
            source: source.to_path_buf(),
            meta,
            offset: header.len() as u64,
            pieces: PieceReader::default(),
            replacement: checkpoints.begin_replacement()?,
            loader: Some(StateLoader::with_index_seed(index_seed)),
        })
    }

    /// Frees the state built so far, and stores the remaining pieces only on disk. Their checksums are still
    /// verified, but the digest is not until the checkpoint is loaded.
    pub fn discard_state(&mut self) {
        self.loader = None;
    }

    /// Verifies the next piece and stores its records.
    pub fn piece(&mut self, piece: Bytes) -> Result<(), CheckpointError> {
        let damage = |error| piece_error(&self.source, self.offset, error);
        let length = piece.len() as u64;
        let piece = self.pieces.accept(piece).map_err(damage)?;
        reader::for_each_record(&piece, &self.source, self.offset, |key, value| {
            self.loader.as_mut().map_or(Ok(()), |loader| loader.push(key, value)).map_err(|error| {
                CheckpointError::damaged_file(&self.source, self.offset, error.to_string())
            })?;
            self.replacement.add(key, value)
        })?;
        self.offset += length;
        Ok(())
    }

    /// Verifies the complete snapshot and makes it durable next to the current checkpoint.
    ///
    /// # Errors
    ///
    /// `DamagedFile` if pieces are missing or the records do not match the metadata. The current checkpoint
    /// is unchanged.
    pub fn finish(mut self) -> Result<ReceivedSnapshot, CheckpointError> {
        let damaged = |what: String| CheckpointError::damaged_file(&self.source, self.offset, what);
        if !self.pieces.is_done() {
            return Err(damaged("the snapshot is truncated: its footer is missing".into()));
        }
        let state =
            self.loader.map(StateLoader::finish).transpose().map_err(|error| damaged(error.to_string()))?;
        if let Some(state) = &state {
            crate::checkpoint::check_state(state, &self.meta).map_err(damaged)?;
        }
        self.replacement.seal(&self.meta)?;
        Ok(ReceivedSnapshot { meta: self.meta, state, replacement: self.replacement })
    }
}
