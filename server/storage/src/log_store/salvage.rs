//! Reads what is usable of a damaged log, for disaster recovery. Writes nothing.
//!
//! Damage splits the log into *stretches* of consecutive valid batches. Entries of different stretches are never
//! combined, because a lost batch may have replaced earlier entries.

use std::io;
use std::path::Path;

use bytes::Bytes;

use super::error::LogError;
use super::format::{self, ALIGNMENT, BATCH_HEADER, BatchHeader, Control, Record, SEGMENT_HEADER};
use super::segment;
use crate::files::{self, Files};
use crate::types::{Entry, LogId};

/// Returns the entries in `directory` that follow the checkpoint at `applied` without a gap.
pub fn salvage(files: &dyn Files, directory: &Path, applied: Option<LogId>) -> Result<Vec<Entry>, LogError> {
    let names = match files.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(LogError::io("list", directory))?,
    };
    let mut found = Found { applied, entries: Vec::new(), sequence: 0, previous: None, is_extensible: false };
    for (name, number) in names.iter().filter_map(|name| Some((name, segment::parse_file_name(name)?))) {
        let path = directory.join(name);
        found.segment(number, &files::read_whole(files, &path).map_err(LogError::io("read", &path))?.into());
    }
    Ok(found.entries)
}

struct Found {
    applied: Option<LogId>,
    entries: Vec<Entry>,
    /// The number of the last valid batch.
    sequence: u64,
    /// The end of the log so far, if the current stretch shows it.
    previous: Option<LogId>,
    /// Whether `entries` come from the current stretch.
    is_extensible: bool,
}

impl Found {
    fn segment(&mut self, number: u64, bytes: &Bytes) {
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
                self.batch(batch.sequence, &bytes.slice_ref(body));
            }
            offset += batch.span();
        }
    }

    fn batch(&mut self, sequence: u64, body: &Bytes) {
        if std::mem::replace(&mut self.sequence, sequence) + 1 != sequence {
            (self.previous, self.is_extensible) = (None, false);
        }
        let first = self.applied.map_or(0, |applied| applied.index + 1);
        for record in format::records(body).flatten() {
            match record {
                Record::Entry { id, offset, length } => {
                    let previous = self.previous.replace(id);
                    // An installed snapshot may have superseded the entries in the log.
                    if id.index == first
                        && Some(id) > self.applied
                        && previous.or(self.applied) == self.applied
                    {
                        (self.entries, self.is_extensible) = (Vec::new(), true);
                    }
                    if self.is_extensible && id.index == first + self.entries.len() as u64 {
                        self.entries.extend(format::decode_entry(&body.slice(offset..offset + length)));
                    }
                }
                Record::Control(Control::Truncate(after)) => {
                    self.entries.retain(|entry| after.is_some_and(|after| entry.log_id.index <= after.index));
                    self.previous = after;
                }
                Record::Control(Control::Purge(upto)) => {
                    self.previous =
                        self.previous.map(|last| if last.index <= upto.index { upto } else { last });
                }
                Record::Control(_) => {}
            }
        }
    }
}
