//! Sorted run files, which hold the changes of checkpoints that are too large for one sled batch.
//!
//! The state machine yields its changed records in arbitrary order. Each sled value holds a *block* of
//! adjacent records, so unsorted writes would rewrite each block many times. The changes are therefore
//! buffered, sorted and spilled to run files, which are merged on read. Runs with higher numbers are newer,
//! and the [`super::manifest`] lists the live runs. A compaction replaces all runs.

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
/// Beyond this many runs, the newest ones are merged, because a scan opens all runs at once.
pub const RUNS_MAX: usize = 32;
/// A merge begins at a run only if the newer runs together are this many times as large. Small changes thus
/// never cause a large, old run to be rewritten.
const MERGE_RATIO: u64 = 8;
/// The ending of a run's file name.
pub const ENDING: &str = ".qrun";
/// The name of a merged run until it is complete.
const MERGING: &str = "checkpoint-merging.qrun";

/// Returns the file name of run `number`.
pub fn file_name(number: u32) -> String {
    format!("checkpoint-run-{number:04}{ENDING}")
}

/// Returns the path of run `number`.
pub fn path(directory: &Path, number: u32) -> PathBuf {
    directory.join(file_name(number))
}

/// Durably replaces the first of `runs` with the result of merging them all. The others are then redundant, but
/// harmless: applying them again gives the same records.
pub fn merge(directory: &Path, runs: &Range<u32>) -> Result<(), CheckpointError> {
    let temporary = directory.join(MERGING);
    let mut merge = Merge::open(directory, runs)?;
    let mut merged = RunWriter::create(temporary.clone(), runs.start)?;
    while let Some(change) = merge.next()? {
        merged.push(&change.key, change.value.as_deref())?;
    }
    merged.finish()?;
    let renamed = DiskFiles.rename(&temporary, &path(directory, runs.start));
    renamed.map_err(CheckpointError::io("rename", &temporary))?;
    sync_directory(directory)
}

/// Returns how many of the newest runs to merge, given the sizes of all runs from the oldest on. Together they
/// have at most `bytes_max` bytes.
pub fn count_to_merge(sizes: &[u64], bytes_max: u64) -> usize {
    let (mut newer, mut count) = (0, 0);
    for (position, size) in sizes.iter().rev().enumerate() {
        if size * MERGE_RATIO <= newer && newer + size <= bytes_max {
            count = position + 1;
        }
        newer += size;
    }
    count
}

/// Writes changes to consecutive runs. A change that breaks the key order begins the next run.
#[derive(Default)]
pub struct RunSeries {
    numbers: Range<u32>,
    /// The last of `numbers`.
    run: Option<RunWriter>,
    last_key: Vec<u8>,
}

impl RunSeries {
    /// Creates a series whose first run will have the number `first`.
    pub fn starting_at(first: u32) -> RunSeries {
        RunSeries { numbers: first..first, ..RunSeries::default() }
    }

    /// Returns whether no change has been added.
    pub fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    /// Adds a change to the series, whose files are in `directory`.
    pub fn push(
        &mut self,
        directory: &Path,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), CheckpointError> {
        let run = match self.run.take() {
            Some(run) if *self.last_key < *key => run,
            previous => {
                previous.map_or(Ok(()), RunWriter::finish)?;
                let number = self.numbers.end;
                self.numbers.end += 1;
                RunWriter::create(path(directory, number), number)?
            }
        };
        key.clone_into(&mut self.last_key);
        self.run.insert(run).push(key, value)
    }

    /// Completes and syncs the last run, and returns the numbers of all. The caller syncs the directory.
    pub fn finish(self) -> Result<Range<u32>, CheckpointError> {
        self.run.map_or(Ok(()), RunWriter::finish)?;
        Ok(self.numbers)
    }
}

/// Writes one run file. Dropping an unfinished writer removes the file.
struct RunWriter {
    path: PathBuf,
    file: Arc<dyn File>,
    offset: u64,
    synced: u64,
    writer: ChunkWriter,
    is_finished: bool,
}

impl Drop for RunWriter {
    fn drop(&mut self) {
        if !self.is_finished
            && let Err(error) = DiskFiles.remove(&self.path)
        {
            // A warning is enough, because the file is removed when the store is next opened.
            tracing::warn!(path = %self.path.display(), %error, "failed to remove an incomplete checkpoint run file");
        }
    }
}

impl RunWriter {
    /// Creates the file of run `number` at `path`, replacing any file left there by a crash.
    fn create(path: PathBuf, number: u32) -> Result<RunWriter, CheckpointError> {
        files::ignore_missing(DiskFiles.remove(&path)).map_err(CheckpointError::io("remove", &path))?;
        let file = DiskFiles.create(&path).map_err(CheckpointError::io("create", &path))?;
        let writer = ChunkWriter::new(CHUNK);
        let mut run = RunWriter { path, file, offset: 0, synced: 0, writer, is_finished: false };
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
    fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), CheckpointError> {
        match self.writer.push(key, value) {
            Some(chunk) => self.put(&chunk),
            None => Ok(()),
        }
    }

    /// Completes and syncs the file. The caller syncs the directory.
    fn finish(mut self) -> Result<(), CheckpointError> {
        let (last, footer) = std::mem::replace(&mut self.writer, ChunkWriter::new(0)).finish();
        self.put(&last.unwrap_or_default())?;
        self.put(&footer)?;
        self.sync()?;
        self.is_finished = true;
        Ok(())
    }
}

/// Returns the size of each of the given runs in bytes.
pub fn sizes(directory: &Path, runs: &Range<u32>) -> Result<Vec<u64>, CheckpointError> {
    let size = |path: PathBuf| Ok(path.metadata().map_err(CheckpointError::io("open", &path))?.len());
    runs.clone().map(|number| size(path(directory, number))).collect()
}

/// Removes all run files except those in `kept`.
pub fn remove_all_but(directory: &Path, kept: &Range<u32>) -> Result<(), CheckpointError> {
    let kept: Vec<String> = kept.clone().map(file_name).collect();
    let names = DiskFiles.list(directory).map_err(CheckpointError::io("list", directory))?;
    for name in names.iter().filter(|name| name.ends_with(ENDING) && !kept.contains(name)) {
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
        let file = DiskFiles.open_for_reading(&path).map_err(CheckpointError::io("open", &path))?;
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
            let number = number as u32;
            let mut run = RunWriter::create(path(directory.path(), number), number).expect("created");
            for change in changes {
                run.push(&change.key, change.value.as_deref()).expect("written");
            }
            run.finish().expect("written");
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
        merge(directory.path(), &(0..3)).expect("merged");
        assert_eq!(all(0..3), expected, "a crash before the manifest is replaced changes nothing");
        remove_all_but(directory.path(), &(0..1)).expect("removed");
        assert_eq!(all(0..1), expected, "merging preserves deletions");
        assert!(Merge::open(directory.path(), &(1..2)).is_err());
    }

    #[test]
    fn a_year_of_small_checkpoints_leaves_few_runs_and_never_rewrites_a_large_one() {
        const CHECKPOINTS: u64 = 500_000;
        let (mut sizes, mut written) = (vec![1 << 30], 0);
        for _ in 0..CHECKPOINTS {
            sizes.push(1);
            if sizes.len() > RUNS_MAX
                && let count @ 1.. = count_to_merge(&sizes, u64::MAX)
            {
                let merged: u64 = sizes.drain(sizes.len() - count..).sum();
                sizes.push(merged);
                written += merged;
            }
            assert!(sizes.len() <= 2 * RUNS_MAX);
        }
        assert!(written < 8 * CHECKPOINTS, "{written}");
        assert_eq!(count_to_merge(&[1; 40], 20), 20);
    }
}
