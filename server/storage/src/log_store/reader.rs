//! Reads log entries for replication, apply and openraft's startup.
//!
//! Readers can run concurrently. Recent entries come from the cache. Older entries are read from the
//! segments, about a megabyte at a time, and each is verified against its checksum. Such reads block the
//! calling thread. They occur only at startup and when a lagging peer needs entries that are no longer
//! cached.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::Stream;
use futures_util::stream;
use openraft::errors::LeaderChanged;
use openraft::storage::{LeaderBoundedStreamError, LeaderBoundedStreamResult, RaftLogReader};

use super::error::LogError;
use super::format::{self, Malformed};
use super::locations::Location;
use super::segment::Segment;
use super::view::View;
use super::writer::lock;
use crate::files;
use crate::types::{Entry, LeaderId, LogId, TypeConfig, Vote};

/// Approximate number of bytes per read.
const CHUNK: usize = 1 << 20;

/// A reader of the log. Cheap to clone.
#[derive(Clone)]
pub struct LogReader {
    pub(super) view: Arc<Mutex<View>>,
}

/// Log statistics, used for status, metrics and checkpoint scheduling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// The number of entries that have not been purged.
    pub entries: u64,
    /// The id of the last purged entry.
    pub purged: Option<LogId>,
    /// The highest index known to be committed. The true commit index may be higher.
    pub committed: Option<u64>,
    /// Total size of the segment files in bytes.
    pub disk_bytes: u64,
    /// The number of segment files.
    pub segments: usize,
    /// Bytes written since the log was opened. Used to trigger checkpoints.
    pub bytes_written: u64,
}

impl LogReader {
    /// Returns the log's current statistics.
    pub fn stats(&self) -> LogStats {
        let view = lock(&self.view);
        let last = view.state.next_index().unwrap_or(0);
        LogStats {
            entries: last.saturating_sub(view.state.first_index()),
            purged: view.state.purged,
            committed: view.state.committed.map(|id| id.index),
            disk_bytes: view.segments.iter().map(|segment| segment.length).sum(),
            segments: view.segments.len(),
            bytes_written: view.bytes_written,
        }
    }

    /// Returns the sequence number of the batch that is being written, if any. If repeated calls return the
    /// same number for a long time, the disk is stalled.
    pub fn write_in_progress(&self) -> Option<u64> {
        lock(&self.view).writing
    }

    /// Returns the available entries of `range` in order, stopping after about `bytes_max` bytes. Returns at
    /// least one entry if any is available.
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let found = lock(&self.view).find(range, bytes_max)?;
        let mut entries = Vec::with_capacity(found.on_disk.len() + found.cached.len());
        let mut rest = found.on_disk.as_slice();
        while let Some((segment, first)) = rest.first() {
            let together = rest
                .iter()
                .take_while(|(other, location)| {
                    other.number == segment.number
                        && location.offset >= first.offset
                        && (location.offset + location.length - first.offset) as usize
                            <= CHUNK.max(first.length as usize)
                })
                .count();
            read_from_segment(segment, &rest[..together], &mut entries)?;
            rest = &rest[together..];
        }
        entries.extend(found.cached);
        Ok(entries)
    }

    fn vote(&self) -> Option<Vote> {
        lock(&self.view).state.vote
    }

    /// Fails unless the stored vote is a committed vote for `leader`.
    fn check_leader(&self, leader: LeaderId) -> Result<(), LeaderBoundedStreamError<TypeConfig>> {
        match self.vote() {
            Some(vote) if *vote.leader_id() == leader && vote.is_committed() => Ok(()),
            vote => Err(LeaderChanged::new(leader, vote).into()),
        }
    }
}

fn read_from_segment(
    segment: &Segment,
    locations: &[(Segment, Location)],
    entries: &mut Vec<Entry>,
) -> Result<(), LogError> {
    let (Some((_, first)), Some((_, last))) = (locations.first(), locations.last()) else { return Ok(()) };
    let length = (last.offset + last.length - first.offset) as usize;
    let bytes = files::read_exactly(segment.file.as_ref(), u64::from(first.offset), length)
        .map_err(LogError::io("read", &segment.path))?;
    let bytes = Bytes::from(bytes);
    for (_, location) in locations {
        let start = (location.offset - first.offset) as usize;
        let record = bytes.slice(start..start + location.length as usize);
        let entry = format::decode_entry(&record)
            .map_err(|Malformed(what)| LogError::damaged(&segment.path, u64::from(location.offset), what))?;
        entries.push(entry);
    }
    Ok(())
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        self.read(half_open(&range), usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, CHUNK)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.vote())
    }

    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderId,
        range: RB,
    ) -> impl Stream<Item = LeaderBoundedStreamResult<TypeConfig>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let reader = self.clone();
        chunks(half_open(&range), move |range| {
            reader.check_leader(leader)?;
            let entries = reader.read(range, CHUNK)?;
            // Check again: if the vote changed during the read, the entries may be from another leader.
            reader.check_leader(leader)?;
            Ok(entries)
        })
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let reader = self.clone();
        chunks(half_open(&range), move |range| reader.read(range, CHUNK))
    }
}

/// Returns a stream that lazily reads `range` in chunks. It ends at the end of the range or the log, or after
/// an error.
fn chunks<E>(
    range: Range<u64>,
    read: impl Fn(Range<u64>) -> Result<Vec<Entry>, E> + Send,
) -> impl Stream<Item = Result<Entry, E>> + Send
where
    E: Send,
{
    let start = (range, VecDeque::new());
    let next = move |(mut range, mut ready): (Range<u64>, VecDeque<Entry>)| {
        if ready.is_empty() && !range.is_empty() {
            match read(range.clone()) {
                Ok(entries) => ready.extend(entries),
                Err(error) => return std::future::ready(Some((Err(error), (0..0, VecDeque::new())))),
            }
        }
        std::future::ready(ready.pop_front().map(|entry| {
            range.start = entry.log_id.index + 1;
            (Ok(entry), (range, ready))
        }))
    };
    stream::unfold(start, next)
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    start..end.max(start)
}
