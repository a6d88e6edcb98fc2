//! Log recovery: scans the segments to find the entries, their locations and the append position.
//!
//! [`recover`] verifies every byte of every segment, and writes nothing. Three problems are possible:
//!
//! - The last batch of the last segment is *torn*: a crash interrupted its write before the sync. It was
//!   never reported as durable, so it is truncated.
//! - Synced data is corrupt, or a file is missing. Recovery fails with the file and offset, because
//!   continuing would silently lose acknowledged writes.
//! - A crash occurred after a segment was created, but before the previous one received its *seal*, the
//!   record that ends a segment. The new segment holds no acknowledged data and is removed.
//!
//! [`super::tail`] explains how a torn write is distinguished from corruption, and [`super::side_files`] how it
//! is distinguished from a lost end.
//!
//! Recovered data may exist only in the page cache, if the previous process was killed before a sync or its
//! sync failed. Raft will rely on that data, so [`Recovered::clean_up`] makes it durable. The writer
//! syncs each batch before the next and stops after a failure, so only these parts can be unsynced:
//!
//! - the last batch and the zeros after it;
//! - the last segment's header, if that segment has only one batch;
//! - the previous segment's seal;
//! - directory entries.
//!
//! Another sync alone might skip these bytes, because the kernel marks pages clean after a failed write-back.
//! Recovery therefore rewrites the bytes, and then syncs the last two segments and the directory.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::error::LogError;
use super::format::{
    self, BATCH_HEADER, BatchHeader, Control, END_MARK, Malformed, Record, SEGMENT_HEADER, SegmentHeader,
    SegmentHeaderRead,
};
use super::locations::{Location, Locations};
use super::segment::{self, ActiveSegment, PAGE, Segment};
use super::state::State;
use super::tail::{self, Tail};
use crate::files::{Files, Window, ignore_missing};

/// The result of recovering a log.
pub struct Recovered {
    /// The vote and the committed, purged and last log ids.
    pub state: State,
    /// The disk location of each entry.
    pub locations: Locations,
    /// The segments before the active one, oldest first.
    pub sealed: VecDeque<Segment>,
    /// The segment to append to.
    pub active: ActiveSegment,
    /// The next batch's sequence number.
    pub next_sequence: u64,
    /// The file and offset of a torn batch, if any.
    pub cut: Option<(PathBuf, u64)>,
    unsynced: Unsynced,
}

/// The parts of a log that a crash may have left unsynced or unfinished.
#[derive(Default)]
struct Unsynced {
    /// The last write to the segment before the active one.
    seal: Option<Range<u64>>,
    /// The last write to the active segment.
    last_write: Range<u64>,
    /// A segment that was created for a rotation that did not finish.
    unused_segment: Option<PathBuf>,
}

impl Recovered {
    /// Removes what a crash has left unfinished, and makes the rest durable.
    pub fn clean_up(&self, files: &dyn Files, directory: &Path) -> Result<(), LogError> {
        if let Some((segment, seal)) = self.sealed.back().zip(self.unsynced.seal.clone()) {
            tail::rewrite(segment, seal)?;
            segment.sync()?;
        }
        if let Some(path) = &self.unsynced.unused_segment {
            files
                .remove(path)
                .and_then(|()| files.sync_directory(directory))
                .map_err(LogError::io("remove", path))?;
        }
        let segment = &self.active.segment;
        tail::rewrite(segment, self.unsynced.last_write.clone())?;
        tail::clear(segment, segment.end)?;
        segment.sync()?;
        files.sync_directory(directory).map_err(LogError::io("sync", directory))
    }
}

/// Reads the log in `directory`. It must include batch `synced`. Returns `None` if there are no segments.
pub fn recover(
    files: &dyn Files,
    directory: &Path,
    growth: u64,
    synced: u64,
) -> Result<Option<Recovered>, LogError> {
    let mut remaining = open_segments(files, directory)?.into_iter();
    let mut replay = Replay::default();
    let mut sealed = VecDeque::new();
    let mut unsynced = Unsynced::default();
    let Some(mut segment) = remaining.next() else { return Ok(None) };
    loop {
        replay.segment(&mut segment)?;
        segment.end = replay.end;
        if !replay.sealed {
            break;
        }
        let Some(next) = remaining.next() else {
            let path = directory.join(segment::file_name(segment.number + 1));
            let what = format!(
                "log segment {} is sealed (marked complete), so a later segment must exist",
                segment.path.display()
            );
            return Err(LogError::Missing { path, what });
        };
        unsynced.seal = Some(replay.last_write..replay.end);
        sealed.push_back(std::mem::replace(&mut segment, next));
    }
    let tail = tail::classify(&segment, replay.end, replay.next_sequence)?;
    if synced >= replay.next_sequence {
        let last = replay.next_sequence - 1;
        return Err(LogError::Shortened { path: segment.path, offset: replay.end, last, synced });
    }
    if let Some(next) = remaining.next() {
        if remaining.next().is_some() || tail::batch_headers(&next, 0, 2)?.len() > 1 {
            let what = "this log segment is not sealed (marked complete), but the next segment already \
                 contains data";
            return Err(LogError::damaged(&segment.path, replay.end, what));
        }
        unsynced.unused_segment = Some(next.path);
    }
    unsynced.last_write = replay.last_write..replay.end;
    let cut = (tail == Tail::Torn).then(|| (segment.path.clone(), replay.end));
    replay.finish(directory, sealed, ActiveSegment { segment, growth }, cut, unsynced).map(Some)
}

/// Checks that the disk holds all batches that were written to `segment`. Later ones may be in progress.
pub fn verify(segment: &mut Segment) -> Result<(), LogError> {
    if segment.file.is_replaced_at(&segment.path) {
        return Err(LogError::damaged(&segment.path, 0, "another file has replaced it"));
    }
    let length = segment.file.length().map_err(LogError::io("get the size of", &segment.path))?;
    if length < segment.length {
        return Err(LogError::damaged(&segment.path, length, "the file is truncated"));
    }
    segment.file.evict_cache();
    let mut replay = Replay::default();
    replay.segment(segment)?;
    if replay.end < segment.end {
        return Err(LogError::damaged(&segment.path, replay.end, "a synced batch is invalid"));
    }
    Ok(())
}

fn open_segments(files: &dyn Files, directory: &Path) -> Result<Vec<Segment>, LogError> {
    let names = ignore_missing(files.list(directory)).map_err(LogError::io("list", directory))?;
    let mut segments: Vec<Segment> = Vec::new();
    for (name, number) in names.iter().filter_map(|name| Some((name, segment::parse_file_name(name)?))) {
        let path = directory.join(name);
        if let Some(previous) = segments.last()
            && previous.number + 1 != number
        {
            let path = directory.join(segment::file_name(previous.number + 1));
            let what = format!("there is a gap between segments {} and {number}", previous.number);
            return Err(LogError::Missing { path, what });
        }
        let file = files.open(&path).map_err(LogError::io("open", &path))?;
        let length = file.length().map_err(LogError::io("get the size of", &path))?;
        segments.push(Segment { number, path, file, length, end: 0, last_batch: 0, highest_index: None });
    }
    Ok(segments)
}

fn read_header(segment: &Segment) -> Result<SegmentHeader, LogError> {
    let mut bytes = [0; SEGMENT_HEADER];
    segment.file.read_at(0, &mut bytes).map_err(LogError::io("read", &segment.path))?;
    match SegmentHeader::decode(&bytes) {
        SegmentHeaderRead::Valid(header) if header.number != segment.number => {
            let what = format!(
                "the header has segment number {}, which does not match the file name",
                header.number
            );
            Err(LogError::damaged(&segment.path, 0, what))
        }
        SegmentHeaderRead::Valid(_) if !segment.length.is_multiple_of(PAGE) => {
            let what = format!("the file is truncated: its length must be a multiple of {PAGE} bytes");
            Err(LogError::damaged(&segment.path, segment.length, what))
        }
        SegmentHeaderRead::Valid(header) => Ok(header),
        SegmentHeaderRead::UnknownVersion(version) => {
            Err(LogError::UnknownFormat { path: segment.path.clone(), version })
        }
        SegmentHeaderRead::Damaged => {
            Err(LogError::damaged(&segment.path, 0, "the segment header is invalid"))
        }
    }
}

/// The state accumulated while replaying the segments.
#[derive(Default)]
struct Replay {
    state: State,
    /// The log state recorded at the start of the oldest remaining segment.
    inherited: Option<State>,
    first_segment: u64,
    locations: Locations,
    next_sequence: u64,
    /// Whether the last replayed segment ends with a `Sealed` record, which means that the log continues in
    /// the next segment.
    sealed: bool,
    /// The offset in the last replayed segment at which its last write began. This is the offset of its last
    /// batch, or 0 if it has only one batch, because the first batch is written together with the segment
    /// header.
    last_write: u64,
    /// The offset after the last valid batch of the last replayed segment.
    end: u64,
}

impl Replay {
    /// Replays a segment's batches. Stops at the `Sealed` record that ends the segment, or at the first
    /// invalid batch.
    fn segment(&mut self, segment: &mut Segment) -> Result<(), LogError> {
        let header = read_header(segment)?;
        if self.inherited.is_none() {
            self.next_sequence = header.first_sequence;
            self.first_segment = segment.number;
        } else if header.first_sequence != self.next_sequence {
            let what = format!(
                "the segment starts with batch {}, expected {}",
                header.first_sequence, self.next_sequence
            );
            return Err(LogError::damaged(&segment.path, 0, what));
        }
        self.sealed = false;
        self.last_write = 0;
        self.end = SEGMENT_HEADER as u64;
        let (file, path) = (segment.file.clone(), segment.path.clone());
        let mut window = Window::new(file.as_ref(), segment.length);
        let read_error = |error| LogError::io("read", &path)(error);
        while !self.sealed {
            let bytes = window.bytes(self.end, BATCH_HEADER).map_err(read_error)?;
            let Some(batch) = BatchHeader::decode(bytes, segment.number) else { break };
            let marked =
                window.bytes(self.end + BATCH_HEADER as u64, batch.length + 1).map_err(read_error)?;
            let Some((&END_MARK, body)) = marked.split_last() else { break };
            if body.len() < batch.length || !batch.matches(segment.number, body) {
                break;
            }
            let at = self.end;
            if batch.sequence != self.next_sequence {
                let what = format!("found batch {}, expected batch {}", batch.sequence, self.next_sequence);
                return Err(LogError::damaged(&path, at, what));
            }
            let first = at == SEGMENT_HEADER as u64;
            self.body(segment, at + BATCH_HEADER as u64, body, first)
                .map_err(|Malformed(what)| LogError::damaged(&path, at, what))?;
            self.next_sequence += 1;
            self.last_write = if first { 0 } else { at };
            self.end = at + batch.span() as u64;
            self.check_padding(&mut window, &path, at, batch)?;
        }
        if self.inherited.is_none() {
            // The first batch is synced before the segment gets its final name, so an invalid first batch is
            // corrupt, not torn.
            return Err(LogError::damaged(&path, self.end, "the segment's first batch is invalid"));
        }
        Ok(())
    }

    fn check_padding(
        &self,
        window: &mut Window<'_>,
        path: &Path,
        at: u64,
        batch: BatchHeader,
    ) -> Result<(), LogError> {
        let start = at + (BATCH_HEADER + batch.length + 1) as u64;
        let padding = (self.end - start) as usize;
        let bytes = window.bytes(start, padding).map_err(LogError::io("read", path))?;
        if bytes.iter().any(|byte| *byte != 0) {
            return Err(LogError::damaged(path, start, "the padding between two batches is not zero"));
        }
        Ok(())
    }

    fn body(&mut self, segment: &mut Segment, start: u64, body: &[u8], first: bool) -> Result<(), Malformed> {
        for (position, record) in format::records(body).enumerate() {
            match record? {
                Record::Control(Control::State(state)) if first && position == 0 => self.inherit(state)?,
                _ if first && position == 0 => {
                    return Err(Malformed("the segment does not start with a state record".into()));
                }
                Record::Entry { id, offset, length } => {
                    self.state.append(id).map_err(Malformed)?;
                    segment.highest_index = segment.highest_index.max(Some(id.index));
                    let location = Location {
                        segment: segment.number as u32,
                        offset: (start + offset as u64) as u32,
                        length: length as u32,
                    };
                    self.locations.push(id.index, location);
                }
                Record::Control(control) => self.control(control)?,
            }
        }
        Ok(())
    }

    fn inherit(&mut self, state: State) -> Result<(), Malformed> {
        match &self.inherited {
            None => {
                self.state = state.clone();
                self.inherited = Some(state);
                Ok(())
            }
            Some(_) if self.state == state => Ok(()),
            Some(_) => Err(Malformed(
                "the log state recorded at the start of this segment does not match the previous segments"
                    .into(),
            )),
        }
    }

    fn control(&mut self, control: Control) -> Result<(), Malformed> {
        match control {
            Control::State(_) => {
                return Err(Malformed("unexpected state record in the middle of a segment".into()));
            }
            Control::Vote(vote) => self.state.vote = Some(vote),
            Control::Committed(committed) => self.state.committed = committed,
            Control::Sealed => self.sealed = true,
            Control::Truncate(after) => {
                if let Some(first_removed) = self.state.truncate(after).map_err(Malformed)? {
                    self.locations.truncate_from(first_removed);
                }
            }
            Control::Purge(upto) => {
                if self.state.purge(upto) {
                    self.locations.forget_below(upto.index + 1);
                }
            }
        }
        Ok(())
    }

    fn finish(
        mut self,
        directory: &Path,
        sealed: VecDeque<Segment>,
        active: ActiveSegment,
        cut: Option<(PathBuf, u64)>,
        unsynced: Unsynced,
    ) -> Result<Recovered, LogError> {
        let inherited = self.inherited.take().unwrap_or_default();
        let before = inherited.last.map(|id| id.index);
        if self.first_segment > 1 && before > self.state.purged.map(|id| id.index) {
            let path = directory.join(segment::file_name(self.first_segment - 1));
            let what = "this log segment contains entries that the member still needs".into();
            return Err(LogError::Missing { path, what });
        }
        // Discard a commit index that is beyond the last durable entry. Lowering it to that entry would be
        // wrong, because that entry may not be committed.
        if self.state.committed > self.state.last {
            self.state.committed = None;
        }
        Ok(Recovered {
            state: self.state,
            locations: self.locations,
            sealed,
            active,
            next_sequence: self.next_sequence,
            cut,
            unsynced,
        })
    }
}
