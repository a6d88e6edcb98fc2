//! Reads log entries to replicate them, to apply them to the state machine, and to start openraft.
//!
//! Readers can run concurrently. Recent entries come from an in-memory cache. Older entries are read from the
//! segment files, about a megabyte at a time, and each is verified against its checksum. Such disk reads
//! occur at startup and when a lagging peer needs entries that are no longer cached. When Raft requests them,
//! they run on a background thread, so that a slow disk does not delay heartbeats.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use openraft::errors::LeaderChanged;
use openraft::storage::{LeaderBoundedStreamError, LeaderBoundedStreamResult, RaftLogReader};
use parking_lot::Mutex;
use quorate_runtime::threads::blocking_io;
use tokio::sync::watch;

use super::error::LogError;
use super::format::{self, Malformed};
use super::locations::Location;
use super::payloads;
use super::segment::Segment;
use super::view::{Found, View};
use crate::files;
use crate::types::{Entry, LeaderId, LogId, TypeConfig, Vote};

/// Approximate number of bytes per read.
pub(super) const CHUNK: usize = 1 << 20;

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
        let view = self.view.lock();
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

    /// Returns a receiver that changes after every 64 KiB that are written.
    pub fn growth(&self) -> watch::Receiver<u64> {
        self.view.lock().growth.subscribe()
    }

    /// Returns the last entry that this member knows to be committed.
    pub fn known_committed(&self) -> Option<LogId> {
        let view = self.view.lock();
        view.state.committed.max(view.state.purged).max(view.checkpointed)
    }

    /// Returns the paths of the segment files.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.view.lock().segments.iter().map(|segment| segment.path.clone()).collect()
    }

    /// Returns how long the current write to the disk has taken so far, or zero if there is none.
    pub fn write_in_progress(&self) -> Duration {
        self.view.lock().writing.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns the median duration of the latest synced writes, which a single stall does not affect.
    pub fn sync_time(&self) -> Option<Duration> {
        self.view.lock().sync_times.median()
    }

    /// Returns the duration of the slowest of the latest synced writes.
    pub fn slowest_sync_time(&self) -> Option<Duration> {
        self.view.lock().sync_times.slowest()
    }

    /// Returns how long the next synced write is expected to take. A stall that is over soon stops counting.
    pub fn expected_sync_time(&self) -> Duration {
        self.view.lock().sync_times.expected(tokio::time::Instant::now())
    }

    /// Returns whether the entries that wait for the disk exceed the cache's size limit.
    pub fn is_overfull(&self) -> bool {
        self.view.lock().is_overfull()
    }

    /// Returns the available entries of `range` in order, stopping after about `bytes_max` bytes. Returns at
    /// least one entry if any is available.
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let found = self.view.lock().find(range, bytes_max)?;
        Ok(load(found)?)
    }

    /// Like [`LogReader::read`], but does not block the calling thread.
    pub async fn fetch(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let found = self.view.lock().find(range, bytes_max)?;
        Ok(load_in_background(found)
            .await
            .inspect_err(|error| self.view.lock().is_damaged |= error.damage().is_some())?)
    }

    /// Returns whether [`LogReader::fetch`] has found damage, which stops Raft.
    pub fn is_damaged(&self) -> bool {
        self.view.lock().is_damaged
    }

    /// Subscribes to the highest index from which damage has kept entries from being replicated.
    pub fn unreadable_from(&self) -> watch::Receiver<Option<u64>> {
        self.view.lock().unreadable_from.subscribe()
    }

    fn vote(&self) -> Option<Vote> {
        self.view.lock().state.vote
    }

    /// Checks that the leader has not changed. Fails unless the stored vote is for `leader` and is marked as
    /// committed, which in openraft means that `leader` has won the election.
    fn check_leader(&self, leader: LeaderId) -> Result<(), LeaderBoundedStreamError<TypeConfig>> {
        match self.vote() {
            Some(vote) if *vote.leader_id() == leader && vote.is_committed() => Ok(()),
            vote => Err(LeaderChanged::new(leader, vote).into()),
        }
    }
}

async fn load_in_background(found: Found) -> Result<Vec<Entry>, LogError> {
    if found.on_disk.is_empty() { load(found) } else { blocking_io(|| load(found)).await }
}

fn load(found: Found) -> Result<Vec<Entry>, LogError> {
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
        self.fetch(half_open(&range), usize::MAX).await
    }

    /// Reads entries for a follower. An error would stop Raft, and lose a state that may now be intact only in
    /// memory. So damage gives no entries, for which openraft sends an empty request (`read_log_entries`).
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let found = self.view.lock().find(start..end, CHUNK)?;
        match load_in_background(found).await {
            Err(error) if error.damage().is_some() => {
                self.view.lock().unreadable_from.send_modify(|from| *from = Some(start).max(*from));
                Ok(Vec::new())
            }
            loaded => Ok(loaded?),
        }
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
        chunks(self.clone(), half_open(&range), move |reader, range| async move {
            reader.check_leader(leader)?;
            let entries = reader.fetch(range, CHUNK).await?;
            // Check again: if the vote changed during the read, the entries may be from another leader.
            reader.check_leader(leader)?;
            Ok(entries)
        })
    }

    /// Reads entries for the state machine, without their [`payloads`].
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let read = |reader: LogReader, range| async move { reader.fetch(range, CHUNK).await };
        chunks(self.clone(), half_open(&range), read).map_ok(payloads::strip)
    }
}

/// Returns a stream that lazily reads `range` in chunks. It ends at the end of the range or the log, or after
/// an error.
fn chunks<E, F>(
    reader: LogReader,
    range: Range<u64>,
    read: impl Fn(LogReader, Range<u64>) -> F + Copy + Send + 'static,
) -> impl Stream<Item = Result<Entry, E>> + Send
where
    E: Send,
    F: Future<Output = Result<Vec<Entry>, E>> + Send,
{
    let next = move |(reader, mut range, mut ready): (LogReader, Range<u64>, VecDeque<Entry>)| async move {
        if ready.is_empty() && !range.is_empty() {
            let reading = read(reader.clone(), range.clone());
            match reading.await {
                Ok(entries) => ready.extend(entries),
                Err(error) => return Some((Err(error), (reader, 0..0, ready))),
            }
        }
        let entry = ready.pop_front()?;
        range.start = entry.log_id.index + 1;
        Some((Ok(entry), (reader, range, ready)))
    };
    stream::unfold((reader, range, VecDeque::new()), next)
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
