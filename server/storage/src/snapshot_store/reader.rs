//! Reads a snapshot file piece by piece.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::record::file::{self as record_file, CHUNK_HEADER, HEADER, Kind, Piece, PieceReader};
use quorate_core::state::{State, StateLoader};

use crate::checkpoint::{CheckpointError, CheckpointMeta, MetaError, check_state, piece_error};
use crate::files::{self, File, Files};

/// Yields a snapshot file's pieces in order: header, chunks, footer. Each is verified first, so corrupt data
/// is never sent to a peer. Reading continues even if the file is removed.
pub struct SnapshotReader {
    path: PathBuf,
    file: Arc<dyn File>,
    meta: CheckpointMeta,
    header: Option<Bytes>,
    offset: u64,
    length: u64,
    pieces: PieceReader,
}

impl SnapshotReader {
    /// Opens the snapshot file at `path`.
    pub fn open(files: &dyn Files, path: &Path) -> Result<SnapshotReader, CheckpointError> {
        let file = files.open(path).map_err(CheckpointError::io("open", path))?;
        let length = file.length().map_err(CheckpointError::io("get the size of", path))?;
        let damage = |error| piece_error(path, 0, error);
        let start = read(file.as_ref(), path, 0, HEADER, length)?;
        let header_length = HEADER + record_file::meta_length(&start).map_err(damage)?;
        let header = read(file.as_ref(), path, 0, header_length, length)?;
        let meta = decode_meta(&header, path)?;
        Ok(SnapshotReader {
            path: path.to_path_buf(),
            file,
            meta,
            header: Some(header),
            offset: header_length as u64,
            length,
            pieces: PieceReader::default(),
        })
    }

    /// Returns the snapshot's metadata.
    pub fn meta(&self) -> &CheckpointMeta {
        &self.meta
    }

    /// Loads the state from a newly opened file, and verifies its digest.
    ///
    /// # Errors
    ///
    /// `DamagedFile`, with the offset of the corrupt piece.
    pub fn load(mut self) -> Result<State, CheckpointError> {
        let (mut loader, mut offset) = (StateLoader::new(), self.offset);
        while let Some((_, piece)) = self.read_piece()? {
            for_each_record(&piece, &self.path, offset, |key, value| {
                let pushed = loader.push(key, value);
                pushed.map_err(|error| CheckpointError::damaged_file(&self.path, offset, error.to_string()))
            })?;
            offset = self.offset;
        }
        let damaged = |what: String| CheckpointError::damaged_file(&self.path, offset, what);
        let state = loader.finish().map_err(|error| damaged(error.to_string()))?;
        check_state(&state, &self.meta).map_err(damaged)?;
        Ok(state)
    }

    /// Returns the next piece, or `None` after the footer.
    ///
    /// # Errors
    ///
    /// `DamagedFile`, with the offset of the corrupt piece.
    pub fn next_piece(&mut self) -> Result<Option<Bytes>, CheckpointError> {
        if let Some(header) = self.header.take() {
            return Ok(Some(header));
        }
        Ok(self.read_piece()?.map(|(bytes, _)| bytes))
    }

    /// Returns the next chunk or the footer, both as it is stored and decoded.
    fn read_piece(&mut self) -> Result<Option<(Bytes, Piece)>, CheckpointError> {
        let damage = |error| piece_error(&self.path, self.offset, error);
        if self.pieces.is_done() {
            if self.offset != self.length {
                let what = "the snapshot has trailing bytes after the footer";
                return Err(CheckpointError::damaged_file(&self.path, self.offset, what));
            }
            return Ok(None);
        }
        let start = read(self.file.as_ref(), &self.path, self.offset, CHUNK_HEADER, self.length)?;
        let length = PieceReader::piece_length(&start).map_err(damage)?;
        let piece = read(self.file.as_ref(), &self.path, self.offset, length, self.length)?;
        let decoded = self.pieces.accept(piece.clone()).map_err(damage)?;
        self.offset += length as u64;
        Ok(Some((piece, decoded)))
    }
}

/// Calls `take` for each record in a piece of a snapshot. `path` and `offset` are only used in errors.
pub(super) fn for_each_record(
    piece: &Piece,
    path: &Path,
    offset: u64,
    mut take: impl FnMut(&[u8], &[u8]) -> Result<(), CheckpointError>,
) -> Result<(), CheckpointError> {
    let Piece::Chunk(body) = piece else { return Ok(()) };
    for record in record_file::records(body) {
        let (key, Some(value)) = record.map_err(|error| piece_error(path, offset, error))? else {
            let what = "the snapshot contains an unexpected deletion record";
            return Err(CheckpointError::damaged_file(path, offset, what));
        };
        take(key, value)?;
    }
    Ok(())
}

/// Decodes the metadata in a snapshot header. `path` is only used in errors.
pub(super) fn decode_meta(header: &[u8], path: &Path) -> Result<CheckpointMeta, CheckpointError> {
    let bytes =
        record_file::decode_header(header, Kind::Snapshot).map_err(|error| piece_error(path, 0, error))?;
    CheckpointMeta::decode(bytes).map_err(|error| match error {
        MetaError::Damaged(what) => CheckpointError::damaged_file(path, HEADER as u64, what),
        MetaError::Newer(reason) => CheckpointError::Newer { path: path.to_path_buf(), reason },
    })
}

fn read(
    file: &dyn File,
    path: &Path,
    offset: u64,
    count: usize,
    length: u64,
) -> Result<Bytes, CheckpointError> {
    if offset + count as u64 > length {
        let what = format!("the file is truncated at {length} bytes");
        return Err(CheckpointError::damaged_file(path, offset, what));
    }
    let bytes = files::read_exactly(file, offset, count).map_err(CheckpointError::io("read", path))?;
    Ok(bytes.into())
}
