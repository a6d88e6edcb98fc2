//! Reads and writes snapshot files. Reading verifies the checksums, the order of the records, the totals in
//! the footer and the hash of the state. A restore writes a snapshot file when it has rebuilt a state from a
//! backup.
//!
//! [`quorate_core::record::file`] defines the file format, and [`state_header`] the metadata in its header.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

use quorate_core::codec::state_header::{self, MetaError, StateHeader, WithoutMembers};
use quorate_core::record::file::{
    self as record_file, CHUNK_HEADER, ChunkWriter, HEADER, Kind, Piece, PieceError, PieceReader,
};
use quorate_core::state::{Digest, State, StateLoader};

use crate::encryption::PrivateKeys;
use crate::{Error, Result};

/// A verified snapshot file.
#[derive(Debug)]
pub struct Snapshot {
    pub bytes: u64,
    pub chunks: u64,
    pub records: u64,
    /// The log index that the state was taken at.
    pub applied_index: u64,
    /// The state digest from the header, which matches the records.
    pub digest: Digest,
    pub state: State,
}

/// Reads and verifies a file, or standard input for `-`.
///
/// # Errors
/// Returns a usage error if the file cannot be read or decrypted, and another if it is corrupt or not a snapshot.
pub fn read(path: &Path, keys: &PrivateKeys) -> Result<Snapshot> {
    if path == Path::new("-") {
        return read_named(Ok(io::stdin()), "standard input", keys)?;
    }
    read_named(File::open(path), &path.to_string_lossy(), keys)?
}

/// Like [`read`], but calls the file `name`. The outer error means that a key is missing, so the file may be intact.
pub(crate) fn read_named(
    file: io::Result<impl Read + 'static>,
    name: &str,
    keys: &PrivateKeys,
) -> Result<Result<Snapshot>> {
    let read = keys.open(file, name)?.map_err(Problem::from).and_then(|plaintext| {
        Pieces { input: BufReader::with_capacity(1 << 20, plaintext), bytes: 0 }.read_all()
    });
    Ok(read.map_err(|problem| match problem {
        Problem::Damaged(detail) => Error::other(format!("{name} is damaged: {detail}")),
        Problem::Foreign(detail) => Error::other(format!("{name} is not a snapshot file: {detail}")),
        // A directory opens like a file.
        Problem::Unreadable(error) if error.kind() == io::ErrorKind::IsADirectory => {
            Error::other(format!("{name} is not a snapshot file: it is a directory"))
        }
        Problem::Unreadable(error) => Error::usage(format!("cannot read {name}: {error}")),
    }))
}

/// Writes a snapshot of `state`, which was taken at the log index `applied_index`.
pub fn write(state: &State, applied_index: u64, mut output: impl Write) -> std::io::Result<()> {
    output.write_all(&record_file::encode_header(Kind::Snapshot, &meta_of(state, applied_index)))?;
    let mut writer = ChunkWriter::new(1 << 20);
    for record in state.all_records() {
        output.write_all(&writer.push(&record.key, Some(&record.value)).unwrap_or_default())?;
    }
    let (last, footer) = writer.finish();
    output.write_all(&last.unwrap_or_default())?;
    output.write_all(&footer)
}

/// Encodes the metadata for the header of a snapshot file of `state`.
fn meta_of(state: &State, applied_index: u64) -> Vec<u8> {
    let raft = WithoutMembers::at(applied_index);
    StateHeader { cluster_version: state.cluster_version(), raft, zxid: state.zxid(), digest: state.digest() }
        .encode()
}

enum Problem {
    Damaged(String),
    Foreign(String),
    Unreadable(std::io::Error),
}

impl From<PieceError> for Problem {
    fn from(error: PieceError) -> Problem {
        match error {
            PieceError::Damaged(what) => Problem::Damaged(what),
            PieceError::Version(version) => Problem::Foreign(format!(
                "unsupported format version {version}; this release supports {}",
                record_file::VERSION
            )),
        }
    }
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Problem {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Problem::Damaged("the file is truncated".into()),
            io::ErrorKind::InvalidData => Problem::Damaged(error.to_string()),
            _ => Problem::Unreadable(error),
        }
    }
}

fn damaged<T>(what: impl Into<String>) -> Result<T, Problem> {
    Err(Problem::Damaged(what.into()))
}

struct Pieces<R> {
    input: R,
    bytes: u64,
}

impl<R: BufRead> Pieces<R> {
    fn read_all(&mut self) -> Result<Snapshot, Problem> {
        let (applied_index, digest) = self.header()?;
        let mut loader = StateLoader::new();
        let (chunks, records) = self.visit_records(|key, value| {
            loader.push(key, value).or_else(|error| damaged(error.to_string()))
        })?;
        let state = loader.finish().or_else(|error| damaged(error.to_string()))?;
        if state.recompute_digest() != digest {
            return damaged("the records do not match the digest in the header");
        }
        Ok(Snapshot { bytes: self.bytes, chunks, records, applied_index, digest, state })
    }

    /// Passes each record after the header to `visit`. Returns the number of chunks and records.
    fn visit_records(
        &mut self,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Problem>,
    ) -> Result<(u64, u64), Problem> {
        let (mut chunks, mut records) = (0, 0);
        let mut reader = PieceReader::default();
        while let Piece::Chunk(body) = reader.accept(self.piece()?.into())? {
            chunks += 1;
            for record in record_file::records(&body) {
                let (key, Some(value)) = record? else {
                    return damaged("the file contains a tombstone record, which is not valid in a snapshot");
                };
                visit(key, value)?;
                records += 1;
            }
        }
        match self.input.read(&mut [0]) {
            Ok(0) => Ok((chunks, records)),
            Ok(_) => damaged("the file has unexpected data after the footer"),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads the header and returns the log index and the state digest stored in it.
    fn header(&mut self) -> Result<(u64, Digest), Problem> {
        // A file that fails to decrypt is damaged, not foreign.
        self.input.fill_buf()?;
        let mut header =
            self.take(HEADER).map_err(|_| Problem::Foreign("the file has no snapshot header".into()))?;
        let length = record_file::meta_length(&header).map_err(|error| match error {
            PieceError::Damaged(cause) => Problem::Foreign(cause),
            other => other.into(),
        })?;
        header.extend(self.take(length)?);
        let meta = record_file::decode_header(&header, Kind::Snapshot)?;
        state_header::index_and_digest(meta).map_err(|error| match error {
            MetaError::Damaged(problem) => Problem::Damaged(problem.into()),
            MetaError::Newer(error) => Problem::Foreign(error.to_string()),
        })
    }

    /// Reads the next chunk or the footer, without verifying it.
    fn piece(&mut self) -> Result<Vec<u8>, Problem> {
        let mut piece = self.take(CHUNK_HEADER)?;
        let length = PieceReader::piece_length(&piece)?;
        piece.extend(self.take(length - CHUNK_HEADER)?);
        Ok(piece)
    }

    fn take(&mut self, length: usize) -> Result<Vec<u8>, Problem> {
        let mut bytes = vec![0; length];
        self.input.read_exact(&mut bytes)?;
        self.bytes += length as u64;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a snapshot file of an empty state, with a single chunk.
    fn file() -> Vec<u8> {
        let state = State::new();
        let meta = meta_of(&state, 1);
        let mut bytes = record_file::encode_header(Kind::Snapshot, &meta);
        let mut writer = ChunkWriter::new(1 << 20);
        for record in state.all_records() {
            bytes.extend(writer.push(&record.key, Some(&record.value)).unwrap_or_default());
        }
        let (last, footer) = writer.finish();
        bytes.extend(last.unwrap_or_default());
        bytes.extend(footer);
        bytes
    }

    fn check(bytes: &[u8]) -> Result<Snapshot, Problem> {
        Pieces { input: bytes, bytes: 0 }.read_all()
    }

    #[test]
    fn a_valid_file_loads_its_state() {
        let bytes = file();
        let snapshot = check(&bytes).ok().expect("the file is valid");
        assert_eq!(snapshot.bytes, bytes.len() as u64);
        assert_eq!(snapshot.chunks, 1);
        assert_eq!(snapshot.state.counts().znodes, State::new().counts().znodes);
    }

    #[test]
    fn a_written_state_reads_back() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("snapshot");
        write(&State::new(), 1, File::create(&path).expect("created")).expect("written");
        assert_eq!(
            read(&path, &PrivateKeys::default()).expect("the file is valid").state.digest(),
            State::new().digest()
        );
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let whole = file();
        for bit in 0..whole.len() * 8 {
            let mut bad = whole.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(check(&bad).is_err(), "bit {bit}");
        }
        for length in 0..whole.len() {
            assert!(check(&whole[..length]).is_err(), "length {length}");
        }
        assert!(check(&[&whole[..], &[0]].concat()).is_err(), "trailing bytes should be rejected");
    }
}
