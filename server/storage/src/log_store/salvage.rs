//! Reads what is usable of a log that may be damaged, and finds all its gaps. Writes nothing.
//!
//! Gaps split the log into *stretches* of consecutive valid batches. A lost batch may have replaced earlier entries,
//! so two stretches are combined only if the entries at the seam are consecutive and from the same leader.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::error::LogError;
use super::format::{
    self, ALIGNMENT, BATCH_HEADER, BatchHeader, Control, Record, SEGMENT_HEADER, SegmentHeader,
    SegmentHeaderRead,
};
use super::segment;
use super::side_files::SideFiles;
use crate::files::{self, Files};
use crate::types::{Entry, LogId};

/// What is left of a log.
#[derive(Debug, Default)]
pub struct Salvaged {
    /// The entries that follow the checkpoint without a gap.
    pub entries: Vec<Entry>,
    /// The end of the log, as far as its valid batches show.
    pub last: Option<LogId>,
    /// The last entry that a valid batch records as committed.
    pub committed: Option<LogId>,
    /// The damaged parts, in the order of the log.
    pub gaps: Vec<Gap>,
}

/// A damaged or missing part of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The segment's file.
    pub path: PathBuf,
    /// The offsets in the file, or `None` if it is missing or cannot be opened.
    pub bytes: Option<Range<u64>>,
    /// What was stored there.
    pub contents: GapContents,
}

/// What was stored in a [`Gap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GapContents {
    /// The segment's header, which has no entries.
    Header,
    /// Batches that were synced.
    Synced {
        /// The index at which the log goes on, or `None` if no later entry is left.
        next_index: Option<u64>,
    },
    /// The log's last write. Nothing shows that it was synced, so a crash may have torn it.
    LastWrite,
}

/// Reads the log in `directory`, whose entries are to follow the checkpoint at `applied`.
///
/// # Errors
/// The files are inaccessible for another reason than damage, such as their permissions.
pub fn salvage(
    files: &Arc<dyn Files>,
    directory: &Path,
    applied: Option<LogId>,
) -> Result<Salvaged, LogError> {
    let names = if_available(files.list(directory)).map_err(LogError::io("list", directory))?;
    let numbers: Vec<u64> =
        names.iter().flatten().filter_map(|name| segment::parse_file_name(name)).collect();
    let synced = SideFiles::new(files, directory).read_synced_end(false).unwrap_or(0);
    let mut scan = Scan { applied, ..Scan::default() };
    for (position, &number) in numbers.iter().enumerate() {
        let path = directory.join(segment::file_name(number));
        let next = numbers.get(position + 1);
        let Some(bytes) =
            if_available(files::read_whole(files.as_ref(), &path)).map_err(LogError::io("read", &path))?
        else {
            scan.add_gap(&path, None, SYNCED);
            continue;
        };
        let bytes = Bytes::from(bytes);
        let intact_end = scan.segment(&path, number, &bytes);
        if scan.is_sealed {
            if next != Some(&(number + 1)) {
                scan.add_gap(&directory.join(segment::file_name(number + 1)), None, SYNCED);
            }
            continue;
        }
        // Unwritten parts of a segment are zero.
        let written_end =
            bytes.iter().rposition(|byte| *byte != 0).map(|last| last + 1).filter(|end| *end > intact_end);
        if next.is_some() || synced > scan.sequence {
            scan.add_gap(&path, Some(intact_end..written_end.unwrap_or(bytes.len())), SYNCED);
        } else if let Some(written_end) = written_end {
            scan.add_gap(&path, Some(intact_end..written_end), GapContents::LastWrite);
        }
    }
    Ok(scan.found)
}

/// The contents of a gap until an entry is found after it.
const SYNCED: GapContents = GapContents::Synced { next_index: None };

fn if_available<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if files::is_unavailable(&error) => Ok(None),
        read => read.map(Some),
    }
}

#[derive(Default)]
struct Scan {
    applied: Option<LogId>,
    found: Salvaged,
    /// The number of the last valid batch.
    sequence: u64,
    /// The end of the log so far, if the current stretch shows it.
    previous: Option<LogId>,
    /// Whether the current stretch continues the entries that were found.
    is_extensible: bool,
    /// Whether the last valid batch has ended its segment.
    is_sealed: bool,
    /// The number of gaps that an entry is known to follow.
    closed_gaps: usize,
}

impl Scan {
    /// Reads a segment's valid batches, and returns the offset after the last.
    fn segment(&mut self, path: &Path, number: u64, bytes: &Bytes) -> usize {
        if SegmentHeader::decode(bytes) == SegmentHeaderRead::Damaged {
            self.add_gap(path, Some(0..SEGMENT_HEADER), GapContents::Header);
        }
        self.is_sealed = false;
        let mut intact_end = SEGMENT_HEADER;
        let mut offset = SEGMENT_HEADER;
        while let Some((header, rest)) =
            bytes.get(offset..).and_then(|rest| rest.split_at_checked(BATCH_HEADER))
        {
            let Some(batch) =
                BatchHeader::decode(header, number).filter(|batch| batch.sequence > self.sequence)
            else {
                offset += ALIGNMENT;
                continue;
            };
            if let Some(body) = rest.get(..batch.length).filter(|body| batch.matches(number, body)) {
                if intact_end < offset {
                    self.add_gap(path, Some(intact_end..offset), SYNCED);
                }
                self.batch(batch.sequence, &bytes.slice_ref(body));
                intact_end = offset + batch.span();
            }
            offset += batch.span();
        }
        intact_end.min(bytes.len())
    }

    fn batch(&mut self, sequence: u64, body: &Bytes) {
        if std::mem::replace(&mut self.sequence, sequence) + 1 != sequence {
            self.previous = None;
            self.is_extensible = false;
        }
        for record in format::records(body).flatten() {
            match record {
                Record::Entry { id, offset, length } => self.entry(id, &body.slice(offset..offset + length)),
                Record::Control(control) => self.control(control),
            }
            self.found.last = self.previous.or(self.found.last);
        }
    }

    fn entry(&mut self, id: LogId, encoded: &Bytes) {
        self.close_gaps(id.index);
        let previous = self.previous.replace(id);
        let entries = &mut self.found.entries;
        let first = self.applied.map_or(0, |applied| applied.index + 1);
        // An installed snapshot may have superseded the entries in the log.
        if id.index == first && Some(id) > self.applied && previous.or(self.applied) == self.applied {
            entries.clear();
            self.is_extensible = true;
        }
        if id.index != first + entries.len() as u64 {
            return;
        }
        // A leader never replaces its own entries, so this one follows the last in that leader's log.
        self.is_extensible |= entries.last().is_some_and(|last| last.log_id.leader_id == id.leader_id);
        if self.is_extensible {
            entries.extend(format::decode_entry(encoded));
        }
    }

    fn control(&mut self, control: Control) {
        match control {
            Control::State(state) => {
                self.close_gaps(state.next_index().unwrap_or(0));
                self.previous = state.last;
                self.found.committed = self.found.committed.max(state.committed);
            }
            Control::Truncate(after) => {
                self.found
                    .entries
                    .retain(|entry| after.is_some_and(|after| entry.log_id.index <= after.index));
                self.previous = after;
            }
            Control::Purge(upto) => {
                self.previous = self.previous.map(|last| if last.index <= upto.index { upto } else { last });
                self.found.last = self.found.last.max(Some(upto));
            }
            Control::Committed(committed) => self.found.committed = self.found.committed.max(committed),
            Control::Sealed => self.is_sealed = true,
            Control::Vote(_) => {}
        }
    }

    fn add_gap(&mut self, path: &Path, bytes: Option<Range<usize>>, contents: GapContents) {
        let bytes = bytes.map(|bytes| bytes.start as u64..bytes.end as u64);
        self.found.gaps.push(Gap { path: path.into(), bytes, contents });
    }

    /// Records that the log goes on with entry `index` after the latest gaps.
    fn close_gaps(&mut self, index: u64) {
        for gap in &mut self.found.gaps[self.closed_gaps..] {
            if let GapContents::Synced { next_index } = &mut gap.contents {
                *next_index = Some(index);
            }
        }
        self.closed_gaps = self.found.gaps.len();
    }
}
