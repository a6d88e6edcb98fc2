//! The in-memory view of the log that readers use. It includes every appended entry, even those that are
//! still queued for writing.
//!
//! - An entry that is not on disk yet is in the view's cache, so reads never wait for a write.
//! - The cache is a contiguous tail of the log. When it exceeds its size limit, the oldest entries that are
//!   already on disk are evicted.
//! - A truncation updates the view's `state` immediately. The disk locations of the truncated entries stay in
//!   `locations` until the truncation is written. Readers never use these stale locations, because each
//!   truncated index is either past the end of the log or served from the cache.

use tokio::sync::watch;
use tokio::time::Instant;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::locations::{Location, Locations};
use super::segment::Segment;
use super::state::State;
use super::sync_times::SyncTimes;
use crate::types::{Entry, EntryPayload, LogId};

/// Estimated memory in bytes of a cached entry, excluding its payload.
const ENTRY_OVERHEAD: usize = 64;

/// Fewer bytes of log cannot use up a reserve of disk space or memory.
const GROWTH_STEP: u64 = 64 << 10;

/// The log as readers see it. No slow operation may run while it is locked.
#[derive(Default)]
pub struct View {
    /// The log's state, including changes that are still queued for writing. The exception is the vote, which
    /// changes here only once it is durable.
    pub state: State,
    /// The last entry in the checkpoint at startup. It is committed, even if the log has no record of that.
    pub checkpointed: Option<LogId>,
    /// The locations of the entries on disk.
    pub locations: Locations,
    /// The segments, oldest first, the active one last.
    pub segments: VecDeque<Segment>,
    /// The write error that made the log unwritable, if any.
    pub failure: Option<Arc<str>>,
    /// Whether Raft has been given an error for a damaged entry.
    pub is_damaged: bool,
    /// The highest index from which damage has kept entries from being replicated.
    pub unreadable_from: watch::Sender<Option<u64>>,
    /// Bytes written since the log was opened.
    pub bytes_written: u64,
    /// Changes whenever `bytes_written` passes a multiple of [`GROWTH_STEP`].
    pub growth: watch::Sender<u64>,
    /// When the writer began the batch that it is working on.
    pub writing: Option<Instant>,
    /// How long the latest batches took to write and sync.
    pub sync_times: SyncTimes,
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    cache_bytes_max: usize,
    /// Entries from this index on may not be on the disk yet.
    unwritten_from: u64,
    /// The number of truncations that readers already see, but that have not been written to disk yet.
    truncations_pending: usize,
}

/// The entries found for a read: older ones on disk, followed by newer ones from the cache.
pub struct Found {
    /// The segment and location of each entry on disk, in index order.
    pub on_disk: Vec<(Segment, Location)>,
    /// The cached entries, which follow those in `on_disk`.
    pub cached: Vec<Entry>,
}

impl View {
    /// Creates the view of a newly opened log, with an empty cache.
    pub fn new(
        state: State,
        locations: Locations,
        segments: VecDeque<Segment>,
        cache_bytes_max: usize,
    ) -> View {
        let unwritten_from = state.next_index().unwrap_or(0);
        View { state, locations, segments, cache_bytes_max, unwritten_from, ..View::default() }
    }

    /// Returns the earlier write error if the log has failed.
    pub fn check(&self) -> io::Result<()> {
        match &self.failure {
            None => Ok(()),
            Some(reason) => Err(io::Error::other(reason.to_string())),
        }
    }

    /// Adds entries to the view before they are written.
    pub fn append(&mut self, entries: &[Entry]) -> io::Result<()> {
        let Some(first) = entries.first() else { return Ok(()) };
        // Validate on a copy, so that a rejected append leaves the view unchanged.
        let mut state = self.state.clone();
        for entry in entries {
            state.append(entry.log_id).map_err(|what| io::Error::new(io::ErrorKind::InvalidInput, what))?;
        }
        self.state = state;
        self.unwritten_from = self.unwritten_from.min(first.log_id.index);
        self.cache_bytes += entries.iter().map(cost).sum::<usize>();
        self.cache.extend(entries.iter().cloned());
        Ok(())
    }

    /// Applies a truncation to the view before it is written.
    pub fn truncate(&mut self, after: Option<LogId>) -> io::Result<()> {
        // Entries that were purged are not removed again, and a checkpoint has those beyond the log's end.
        let first_removed = after.map_or(0, |id| id.index + 1).max(self.state.first_index());
        if let Some(committed) = self.state.committed.filter(|committed| committed.index >= first_removed)
            && self.state.next_index() > Some(first_removed)
        {
            let what = format!(
                "cannot remove the log entries from {first_removed} on: entry {committed} is committed"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        let removed =
            self.state.truncate(after).map_err(|what| io::Error::new(io::ErrorKind::InvalidInput, what))?;
        if let Some(first_removed) = removed {
            while self.cache.back().is_some_and(|entry| entry.log_id.index >= first_removed) {
                self.drop_one(VecDeque::pop_back);
            }
            self.unwritten_from = self.unwritten_from.min(first_removed);
        }
        self.truncations_pending += 1;
        Ok(())
    }

    /// Hides the entries up to `upto` from readers, before the purge is written to disk.
    pub fn purge(&mut self, upto: LogId) {
        if self.state.purge(upto) {
            while self.cache.front().is_some_and(|entry| entry.log_id.index <= upto.index) {
                self.drop_one(VecDeque::pop_front);
            }
        }
    }

    /// Counts the bytes of a batch that is on disk.
    pub fn count_written(&mut self, bytes: u64) {
        self.bytes_written += bytes;
        let steps = self.bytes_written / GROWTH_STEP;
        self.growth.send_if_modified(|known| std::mem::replace(known, steps) != steps);
    }

    /// Records that the entries up to `index` have been written.
    pub fn written(&mut self, index: u64) {
        // While a truncation is pending, the written entry may already have been truncated and its index
        // reused by an unwritten entry.
        if self.truncations_pending == 0 {
            self.unwritten_from = self.unwritten_from.max(index + 1);
        }
    }

    /// Records that a pending truncation has been written.
    pub fn truncated(&mut self) {
        self.truncations_pending = self.truncations_pending.saturating_sub(1);
    }

    /// Returns whether the entries that wait for the disk exceed the cache's size limit.
    pub fn is_overfull(&mut self) -> bool {
        self.trim();
        self.cache_bytes > self.cache_bytes_max
    }

    /// Evicts the oldest written entries until the cache is within its size limit.
    pub fn trim(&mut self) {
        while self.cache_bytes > self.cache_bytes_max
            && self.cache.front().is_some_and(|entry| entry.log_id.index < self.unwritten_from)
        {
            self.drop_one(VecDeque::pop_front);
        }
    }

    /// Finds the entries of `range`, up to about `bytes_max` bytes. Finds at least one if any is available.
    pub fn find(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Found> {
        let end = range.end.min(self.state.next_index().unwrap_or(0));
        let cached_from = self.cached_from(end);
        // If the log was never purged, its first entry may have any index, so use the lowest stored index.
        let first = match self.state.purged {
            Some(_) => self.state.first_index(),
            None => self.locations.first().unwrap_or(cached_from).min(cached_from),
        };
        let mut index = range.start.max(first);
        let mut found = Found { on_disk: Vec::new(), cached: Vec::new() };
        let mut bytes = 0;
        while index < end.min(cached_from) && (bytes < bytes_max || bytes == 0) {
            let location = self.locations.get(index);
            let segment = location.and_then(|location| self.segment(u64::from(location.segment)));
            let (Some(location), Some(segment)) = (location, segment) else {
                return Err(io::Error::other(format!(
                    "cannot read the log: entry {index} is neither in memory nor on the disk"
                )));
            };
            bytes += location.length as usize + ENTRY_OVERHEAD;
            found.on_disk.push((segment.clone(), location));
            index += 1;
        }
        while index < end && index >= cached_from && (bytes < bytes_max || bytes == 0) {
            let entry = &self.cache[(index - cached_from) as usize];
            bytes += cost(entry);
            found.cached.push(entry.clone());
            index += 1;
        }
        Ok(found)
    }

    fn cached_from(&self, otherwise: u64) -> u64 {
        self.cache.front().map_or(otherwise, |entry| entry.log_id.index)
    }

    fn segment(&self, number: u64) -> Option<&Segment> {
        let first = self.segments.front()?.number;
        self.segments.get(usize::try_from(number.checked_sub(first)?).ok()?)
    }

    fn drop_one(&mut self, pop: impl FnOnce(&mut VecDeque<Entry>) -> Option<Entry>) {
        if let Some(entry) = pop(&mut self.cache) {
            self.cache_bytes -= cost(&entry);
        }
        if self.cache.is_empty() {
            self.cache.shrink_to(1024);
        }
    }
}

fn cost(entry: &Entry) -> usize {
    ENTRY_OVERHEAD
        + match &entry.payload {
            EntryPayload::Normal(payload) => payload.len(),
            // Ignore the size of membership entries, because they are rare and small.
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        }
}
