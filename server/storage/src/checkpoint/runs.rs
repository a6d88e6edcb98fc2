//! Sorted run files, which hold the changes of checkpoints that are too large for one sled batch.
//!
//! The state machine yields its changed records in arbitrary order. Each sled value holds a *block* of
//! adjacent records, so unsorted writes would rewrite each block many times. The changes are therefore
//! buffered, sorted and spilled to run files, which are merged on read. Runs with higher numbers are newer,
//! and the [`super::manifest`] lists the live runs. The runs are eventually compacted into sled, and a
//! compaction that a crash interrupts is repeated later.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::record::RecordWrite;
use quorate_core::record::file::{
    self as record_file, CHUNK_HEADER, ChunkWriter, HEADER, Kind, Piece, PieceError, PieceReader,
};

use super::database::sync_directory;
use super::error::CheckpointError;
use crate::files::{self, DiskFiles, File, Files};

/// Chunk size in bytes. It is small because a merge keeps one chunk of every run in memory.
const CHUNK: usize = 64 << 10;
/// A run file is synced whenever this many bytes have been written. Syncing much more at once would delay
/// syncs of the Raft log on the same disk.
const UNSYNCED_MAX: u64 = 1 << 20;

/// Returns the file name of run `number`.
pub fn file_name(number: u32) -> String {
    format!("checkpoint-run-{number:04}.qrun")
}

/// Writes sorted changes to a run file and syncs it. The caller syncs the directory once for all runs.
pub fn write(directory: &Path, number: u32, changes: &[RecordWrite]) -> Result<(), CheckpointError> {
    write_run(directory, number, |run| changes.iter().try_for_each(|change| run.push(change)))
}

/// Merges `runs` into the new run `number`, and syncs the file and the directory.
pub fn merge(directory: &Path, runs: &Range<u32>, number: u32) -> Result<(), CheckpointError> {
    let mut merge = Merge::open(directory, runs)?;
    write_run(directory, number, |merged| {
        while let Some(change) = merge.next()? {
            merged.push(&change)?;
        }
        Ok(())
    })?;
    sync_directory(directory)
}

/// Creates a run, fills it by calling `fill`, and syncs it. Removes the file on failure.
fn write_run(
    directory: &Path,
    number: u32,
    fill: impl FnOnce(&mut RunWriter) -> Result<(), CheckpointError>,
) -> Result<(), CheckpointError> {
    let written = RunWriter::create(directory, number).and_then(|mut run| {
        fill(&mut run)?;
        run.finish()
    });
    if written.is_err()
        && let Err(error) = DiskFiles.remove(&directory.join(file_name(number)))
    {
        // A warning is enough, because the file is removed when the store is next opened.
        tracing::warn!(number, %error, "failed to remove an incomplete checkpoint run file");
    }
    written
}

/// Writes one run file.
struct RunWriter {
    path: PathBuf,
    file: Arc<dyn File>,
    offset: u64,
    synced: u64,
    writer: ChunkWriter,
}

impl RunWriter {
    /// Creates a run file, replacing any file of that name left by a crash.
    fn create(directory: &Path, number: u32) -> Result<RunWriter, CheckpointError> {
        let path = directory.join(file_name(number));
        match DiskFiles.remove(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(CheckpointError::io("remove", &path)(error));
            }
            _ => {}
        }
        let file = DiskFiles.create(&path).map_err(CheckpointError::io("create", &path))?;
        let mut run = RunWriter { path, file, offset: 0, synced: 0, writer: ChunkWriter::new(CHUNK) };
        run.put(&record_file::encode_header(Kind::Run, &number.to_le_bytes()))?;
        Ok(run)
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), CheckpointError> {
        self.file.write_at(self.offset, bytes).map_err(CheckpointError::io("write", &self.path))?;
        self.offset += bytes.len() as u64;
        if self.offset - self.synced >= UNSYNCED_MAX { self.sync() } else { Ok(()) }
    }

    fn sync(&mut self) -> Result<(), CheckpointError> {
        self.synced = self.offset;
        self.file.sync().map_err(CheckpointError::io("sync", &self.path))
    }

    /// Adds a change. Keys must be in ascending order.
    fn push(&mut self, change: &RecordWrite) -> Result<(), CheckpointError> {
        match self.writer.push(&change.key, change.value.as_deref()) {
            Some(chunk) => self.put(&chunk),
            None => Ok(()),
        }
    }

    fn finish(mut self) -> Result<(), CheckpointError> {
        let (last, footer) = std::mem::replace(&mut self.writer, ChunkWriter::new(0)).finish();
        self.put(&last.unwrap_or_default())?;
        self.put(&footer)?;
        self.sync()
    }
}

/// Returns the total size of the given runs in bytes.
pub fn bytes(directory: &Path, runs: &Range<u32>) -> Result<u64, CheckpointError> {
    let length = |number| {
        let path = directory.join(file_name(number));
        let length = DiskFiles.open(&path).and_then(|file| file.length());
        length.map_err(CheckpointError::io("open", &path))
    };
    runs.clone().map(length).sum()
}

/// Removes all run files except those in `kept`.
pub fn remove_all_but(directory: &Path, kept: &Range<u32>) -> Result<(), CheckpointError> {
    let kept: Vec<String> = kept.clone().map(file_name).collect();
    let names = DiskFiles.list(directory).map_err(CheckpointError::io("list", directory))?;
    for name in names.iter().filter(|name| name.ends_with(".qrun") && !kept.contains(name)) {
        let path = directory.join(name);
        DiskFiles.remove(&path).map_err(CheckpointError::io("remove", &path))?;
    }
    Ok(())
}

/// A sequential reader of one run file.
struct Run {
    path: PathBuf,
    file: Arc<dyn File>,
    offset: u64,
    reader: PieceReader,
    chunk: Bytes,
    position: usize,
    next: Option<RecordWrite>,
}

impl Run {
    fn open(directory: &Path, number: u32) -> Result<Run, CheckpointError> {
        let path = directory.join(file_name(number));
        let file = DiskFiles.open(&path).map_err(CheckpointError::io("open", &path))?;
        let read = |length| {
            files::read_exactly(file.as_ref(), 0, length).map_err(CheckpointError::io("read", &path))
        };
        let damage = |error| piece_error(&path, 0, error);
        let length = HEADER + record_file::meta_length(&read(HEADER)?).map_err(damage)?;
        let header = read(length)?;
        let meta = record_file::decode_header(&header, Kind::Run).map_err(damage)?;
        if meta != number.to_le_bytes() {
            return Err(CheckpointError::damaged_file(
                &path,
                0,
                "the run number in the header does not match the file name",
            ));
        }
        let mut run = Run {
            path,
            file,
            offset: length as u64,
            reader: PieceReader::default(),
            chunk: Bytes::new(),
            position: 0,
            next: None,
        };
        run.advance()?;
        Ok(run)
    }

    /// Reads the next change into `next`, or sets it to `None` at the end of the run.
    fn advance(&mut self) -> Result<(), CheckpointError> {
        while self.position >= self.chunk.len() {
            if self.reader.is_done() {
                self.next = None;
                return Ok(());
            }
            self.read_piece()?;
        }
        let damage = |error| piece_error(&self.path, self.offset, error);
        let record = record_file::records(&self.chunk[self.position..]).next();
        let (key, value) =
            record.expect("the chunk has unread bytes, so it yields a record").map_err(damage)?;
        self.position += 5 + key.len() + value.map_or(0, <[u8]>::len);
        let value = value.map(|value| self.chunk.slice_ref(value));
        self.next = Some(RecordWrite { key: self.chunk.slice_ref(key), value });
        Ok(())
    }

    fn read_piece(&mut self) -> Result<(), CheckpointError> {
        let damage = |error| piece_error(&self.path, self.offset, error);
        let mut start = [0; CHUNK_HEADER];
        let read =
            self.file.read_at(self.offset, &mut start).map_err(CheckpointError::io("read", &self.path))?;
        let length = PieceReader::piece_length(&start[..read]).map_err(damage)?;
        let bytes = files::read_exactly(self.file.as_ref(), self.offset, length)
            .map_err(CheckpointError::io("read", &self.path))?;
        let piece = self.reader.accept(bytes.into()).map_err(damage)?;
        self.offset += length as u64;
        self.position = 0;
        self.chunk = match piece {
            Piece::Chunk(body) => body,
            Piece::Footer => Bytes::new(),
        };
        Ok(())
    }
}

/// Merges runs into one sorted sequence. If several runs change a key, the newest run wins.
pub struct Merge {
    runs: Vec<Run>,
    /// A min-heap of each unfinished run's next key. For equal keys, the newest run comes first.
    heads: BinaryHeap<Reverse<(Bytes, Reverse<usize>)>>,
}

impl Merge {
    /// Opens the given runs for merging.
    pub fn open(directory: &Path, runs: &Range<u32>) -> Result<Merge, CheckpointError> {
        let runs: Vec<Run> =
            runs.clone().map(|number| Run::open(directory, number)).collect::<Result<_, _>>()?;
        let head = |(run_index, run): (usize, &Run)| {
            Some(Reverse((run.next.as_ref()?.key.clone(), Reverse(run_index))))
        };
        let heads = runs.iter().enumerate().filter_map(head).collect();
        Ok(Merge { runs, heads })
    }

    /// Returns the key of the next change.
    pub fn peek(&self) -> Option<&Bytes> {
        self.heads.peek().map(|Reverse((key, _))| key)
    }

    /// Returns the next change, skipping older changes to the same key.
    pub fn next(&mut self) -> Result<Option<RecordWrite>, CheckpointError> {
        let Some(latest) = self.pop()? else { return Ok(None) };
        while self.peek() == Some(&latest.key) {
            self.pop()?;
        }
        Ok(Some(latest))
    }

    fn pop(&mut self) -> Result<Option<RecordWrite>, CheckpointError> {
        let Some(mut head) = self.heads.peek_mut() else { return Ok(None) };
        let Reverse((_, Reverse(run_index))) = &*head;
        let run_index = *run_index;
        let run = &mut self.runs[run_index];
        let change = run.next.take();
        run.advance()?;
        match &run.next {
            Some(next) => *head = Reverse((next.key.clone(), Reverse(run_index))),
            None => drop(PeekMut::pop(head)),
        }
        Ok(change)
    }
}

pub(crate) fn piece_error(path: &Path, offset: u64, error: PieceError) -> CheckpointError {
    match error {
        PieceError::Damaged(what) => CheckpointError::damaged_file(path, offset, what),
        PieceError::Version(version) => {
            CheckpointError::UnknownFormat { path: path.to_path_buf(), version, known: record_file::VERSION }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_of(key: u8, value: Option<u8>) -> RecordWrite {
        RecordWrite { key: vec![key].into(), value: value.map(|value| vec![value].into()) }
    }

    #[test]
    fn a_merge_is_sorted_and_the_newest_change_wins() {
        let directory = tempfile::tempdir().expect("a directory");
        let runs = [
            vec![write_of(1, Some(1)), write_of(3, Some(1)), write_of(9, Some(1))],
            vec![write_of(2, Some(2)), write_of(3, None)],
            vec![],
        ];
        for (number, changes) in runs.iter().enumerate() {
            write(directory.path(), number as u32, changes).expect("written");
        }
        let all = |runs: Range<u32>| {
            let mut merge = Merge::open(directory.path(), &runs).expect("the data is valid");
            let mut merged = Vec::new();
            while let Some(change) = merge.next().expect("the data is valid") {
                merged.push(change);
            }
            merged
        };
        let expected = [write_of(1, Some(1)), write_of(2, Some(2)), write_of(3, None), write_of(9, Some(1))];
        assert_eq!(all(0..3), expected);
        merge(directory.path(), &(0..3), 3).expect("merged");
        assert_eq!(all(3..4), expected, "merging preserves deletions");
        remove_all_but(directory.path(), &(3..4)).expect("removed");
        assert_eq!(all(3..4), expected);
        assert!(Merge::open(directory.path(), &(0..1)).is_err());
    }
}
