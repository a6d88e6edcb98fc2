//! Verifies a snapshot's checksums while it is downloaded. Once encrypted, the file cannot be read again.

use bytes::{Bytes, BytesMut};
use quorate_core::cluster::ClusterRecord;
use quorate_core::codec::state_header::{self, MetaError};
use quorate_core::id::Timestamp;
use quorate_core::record::file::{
    self as record_file, CHUNK_HEADER, HEADER, Kind, Piece, PieceError, PieceReader,
};
use quorate_core::record::snapshot_summary::SnapshotSummary;

use crate::{Error, Result};

/// Receives a snapshot in parts of any size, and holds at most one of its chunks.
#[derive(Default)]
pub struct Summarizer {
    unread: BytesMut,
    stage: Stage,
    reader: PieceReader,
    summary: SnapshotSummary,
}

#[derive(Default)]
enum Stage {
    #[default]
    Header,
    Chunks,
    Complete,
    Failed(String),
}

impl Summarizer {
    pub fn push(&mut self, part: &[u8]) {
        self.unread.extend_from_slice(part);
        if let Err(error) = self.read_whole_pieces() {
            self.stage = Stage::Failed(match error {
                PieceError::Damaged(problem) => problem,
                PieceError::Version(version) => format!("it has the unsupported format version {version}"),
            });
        }
    }

    /// Returns the time of the snapshot's last transaction, and its cluster's metadata.
    ///
    /// # Errors
    /// The snapshot is damaged or incomplete, or requires a later release.
    pub fn finish(self) -> Result<(Timestamp, ClusterRecord)> {
        let summary = match self.stage {
            Stage::Complete => self.summary.finish().map_err(|error| error.to_string()),
            Stage::Failed(problem) => Err(problem),
            Stage::Header | Stage::Chunks => Err("it is truncated".into()),
        };
        summary.map_err(|problem| Error::other(format!("cannot read the member's snapshot: {problem}")))
    }

    fn read_whole_pieces(&mut self) -> Result<(), PieceError> {
        loop {
            let length = match self.stage {
                Stage::Header if self.unread.len() >= HEADER => {
                    HEADER + record_file::meta_length(&self.unread)?
                }
                Stage::Chunks if self.unread.len() >= CHUNK_HEADER => {
                    PieceReader::piece_length(&self.unread)?
                }
                Stage::Complete if !self.unread.is_empty() => {
                    return Err(PieceError::Damaged("it has unexpected data after the footer".into()));
                }
                Stage::Failed(_) => {
                    self.unread.clear();
                    return Ok(());
                }
                _ => return Ok(()),
            };
            if self.unread.len() < length {
                return Ok(());
            }
            let piece = self.unread.split_to(length).freeze();
            self.stage = self.read(piece)?;
        }
    }

    /// Reads the header, a chunk or the footer, and returns the stage after it.
    fn read(&mut self, piece: Bytes) -> Result<Stage, PieceError> {
        if let Stage::Header = self.stage {
            return Ok(
                match state_header::index_and_digest(record_file::decode_header(&piece, Kind::Snapshot)?) {
                    Ok(_) => Stage::Chunks,
                    Err(MetaError::Damaged(problem)) => Stage::Failed(problem.into()),
                    Err(MetaError::Newer(error)) => Stage::Failed(error.to_string()),
                },
            );
        }
        let Piece::Chunk(body) = self.reader.accept(piece)? else { return Ok(Stage::Complete) };
        for record in record_file::records(&body) {
            let (key, Some(value)) = record? else {
                return Ok(Stage::Failed("it contains a tombstone record".into()));
            };
            self.summary.push(key, value);
        }
        Ok(Stage::Chunks)
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::state::State;

    use super::*;

    fn is_accepted(file: &[u8], part_bytes: usize) -> bool {
        let mut summarizer = Summarizer::default();
        file.chunks(part_bytes).for_each(|part| summarizer.push(part));
        summarizer.finish().is_ok()
    }

    #[test]
    fn only_an_intact_snapshot_is_accepted_however_it_is_split() {
        let mut file = Vec::new();
        crate::snapshot_file::write(&State::new(), 1, &mut file).expect("written");
        for offset in 1..file.len() {
            assert!(is_accepted(&file, offset));
            assert!(!is_accepted(&file[..offset], 7));
            let mut flipped = file.clone();
            flipped[offset] ^= 1;
            assert!(!is_accepted(&flipped, 7), "a flipped bit at {offset}");
        }
        file.push(0);
        assert!(!is_accepted(&file, 7));
    }
}
