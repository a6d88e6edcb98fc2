//! Reads a snapshot file piece by piece.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::record::file::{self as record_file, CHUNK_HEADER, HEADER, Kind, PieceReader};

use crate::checkpoint::{CheckpointError, CheckpointMeta, MetaError, piece_error};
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
    pub(super) fn open(files: &dyn Files, path: &Path) -> Result<SnapshotReader, CheckpointError> {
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

    /// Returns the next piece, or `None` after the footer.
    ///
    /// # Errors
    ///
    /// `DamagedFile`, with the offset of the corrupt piece.
    pub fn next_piece(&mut self) -> Result<Option<Bytes>, CheckpointError> {
        if let Some(header) = self.header.take() {
            return Ok(Some(header));
        }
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
        self.pieces.accept(piece.clone()).map_err(damage)?;
        self.offset += length as u64;
        Ok(Some(piece))
    }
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
