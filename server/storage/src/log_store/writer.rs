//! The log's single writer. It persists votes, entries, truncations and purges in the order accepted.
//!
//! All jobs queued since the last sync form one batch, which takes one write and one sync before its callers
//! are notified. After a failed write or sync, nothing more is written: the contents of the disk are unknown,
//! even if a later sync succeeds. The member must stop.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::Histogram;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::log_throttle::SlowLog;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::error::LogError;
use super::format::{Batch, Control, Malformed, SegmentHeader};
use super::locations::Location;
use super::segment::{ActiveSegment, Segment};
use super::side_files::SideFiles;
use super::state::State;
use super::view::View;
use super::{LogOptions, WriterMode};
use crate::types::{Entry, EntryPayload, IoFlushed, LogId, Vote};

/// No more jobs are added to a batch once it has this many payload bytes. The limit bounds how long the
/// batch's first job waits for the write.
const GROUP_BYTES: usize = 4 << 20;
/// A batch takes at most this many jobs.
const GROUP_JOBS: usize = 4096;
/// Maximum capacity in bytes that the batch buffer keeps between batches.
const BUFFER_KEPT: usize = 1 << 20;
/// Bytes reserved in the batch buffer for headers and control records. The buffer grows if they need more.
const BUFFER_SPARE: usize = 4 << 10;
/// The maximum number of deleted segment files that may be queued for a background thread to close. Closing a
/// deleted file is slow, because that is when its space is freed. If the queue is full, the log writer closes
/// the file itself.
const CLOSING_MAX: usize = 64;
/// How often the record of the log's synced end is itself synced.
const SYNCED_END_INTERVAL: Duration = Duration::from_secs(1);

/// A request to the writer.
pub enum Job {
    /// Appends entries. `done` is called once they are durable.
    Append { entries: Vec<Entry>, done: IoFlushed },
    /// Saves a vote. `done` receives the result once it is durable.
    Vote { vote: Vote, done: oneshot::Sender<io::Result<()>> },
    /// Removes the entries after `after`.
    Truncate { after: Option<LogId> },
    /// Removes the entries up to and including `upto`.
    Purge { upto: LogId },
    /// Persists the latest commit index without waiting for the next append. `done` receives the result.
    Flush { done: oneshot::Sender<io::Result<()>> },
    /// Starts a new segment. `done` receives the result.
    Rotate { done: oneshot::Sender<io::Result<()>> },
}

impl Job {
    fn bytes(&self) -> usize {
        let Job::Append { entries, .. } = self else { return 0 };
        let payload = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(payload) => payload.len(),
            _ => 0,
        };
        entries.iter().map(payload).sum()
    }

    fn finish(self, failure: Option<&str>) {
        let result = || match failure {
            None => Ok(()),
            Some(reason) => Err(io::Error::other(reason)),
        };
        match self {
            Job::Append { done, .. } => done.io_completed(result()),
            // Sending fails only if the caller has stopped waiting.
            Job::Vote { done, .. } | Job::Flush { done } | Job::Rotate { done } => drop(done.send(result())),
            Job::Truncate { .. } | Job::Purge { .. } => {}
        }
    }
}

/// An update to apply to the readers' view once a batch is durable.
enum Effect {
    Located(u64, Location),
    Written(u64),
    Voted(Vote),
    TruncatedFrom(Option<u64>),
    PurgedBelow(u64),
}

/// Appends batches to the active segment, rotates segments and deletes purged ones.
pub struct Writer {
    options: LogOptions,
    view: Arc<Mutex<View>>,
    active: ActiveSegment,
    /// The log state after the last written batch. A new segment starts with this state.
    state: State,
    next_sequence: u64,
    side_files: Arc<SideFiles>,
    batch: Batch,
    effects: Vec<Effect>,
    slow: SlowLog,
}

impl Writer {
    /// Creates a writer that appends at the end of `active`.
    pub fn new(
        options: LogOptions,
        view: Arc<Mutex<View>>,
        active: ActiveSegment,
        state: State,
        next_sequence: u64,
        side_files: Arc<SideFiles>,
    ) -> Writer {
        Writer {
            options,
            view,
            active,
            state,
            next_sequence,
            side_files,
            batch: Batch::new(),
            effects: Vec::new(),
            slow: SlowLog::default(),
        }
    }

    /// Processes jobs until all senders are dropped.
    ///
    /// The file system frees a deleted file's space when the file is closed (see unlink(2)), which takes tens
    /// of milliseconds for a segment. A second thread closes deleted segments and syncs the record of the
    /// synced end, so that appends are not delayed.
    pub fn run(mut self, mut queue: mpsc::Receiver<Job>) {
        let (side_files, view) = (self.side_files.clone(), self.view.clone());
        std::thread::scope(|scope| {
            let (closing, deleted) = std::sync::mpsc::sync_channel(CLOSING_MAX);
            let closer = std::thread::Builder::new().name("quorate-purge".into());
            if let Err(error) = closer.spawn_scoped(scope, || run_background(deleted, &side_files, &view)) {
                tracing::warn!(%error, "failed to start the thread that closes purged log segments; purging will delay writes");
            }
            while let Some(job) = queue.blocking_recv() {
                for segment in self.process(&mut group(job, &mut queue)) {
                    // If the closing thread's queue is full or the thread is not running, the segment is
                    // closed here.
                    drop(closing.try_send(segment));
                }
            }
        });
    }

    /// Like [`Writer::run`], but async, and sleeps for `pause()` before each batch to simulate disk latency.
    pub async fn run_paced(
        mut self,
        mut queue: mpsc::Receiver<Job>,
        pause: Arc<dyn Fn() -> Duration + Send + Sync>,
    ) {
        while let Some(job) = queue.recv().await {
            let mut jobs = group(job, &mut queue);
            self.view.lock().writing = Some(Instant::now());
            tokio::time::sleep(pause()).await;
            self.process(&mut jobs);
        }
    }

    /// Writes `jobs` as one batch, notifies their callers and leaves `jobs` empty. Returns the segments that
    /// it deleted, which are still open.
    pub fn process(&mut self, jobs: &mut Vec<Job>) -> Vec<Segment> {
        let failed_before = {
            let mut view = self.view.lock();
            view.writing.get_or_insert_with(Instant::now);
            view.failure.clone()
        };
        let first_sequence = self.next_sequence;
        let failure = match failed_before {
            Some(reason) => Some(reason),
            None => self.write(jobs).err().map(|error| fail(&self.view, error)),
        };
        for job in jobs.drain(..) {
            job.finish(failure.as_deref());
        }
        let mut deleted = Vec::new();
        if failure.is_none()
            && let Err(error) =
                self.record_end(first_sequence).and_then(|()| self.remove_purged(&mut deleted))
        {
            fail(&self.view, error);
        }
        self.view.lock().writing = None;
        deleted
    }

    /// Records the synced end, if the batch `first_sequence` has been written.
    fn record_end(&self, first_sequence: u64) -> Result<(), LogError> {
        if self.next_sequence == first_sequence || is_injected(InjectedBug::SkipFsync) {
            return Ok(());
        }
        self.side_files.synced_end.set([self.next_sequence - 1]).map(drop)
    }

    fn write(&mut self, jobs: &[Job]) -> Result<(), LogError> {
        if self.active.segment.end >= self.options.segment_bytes
            || jobs.iter().any(|job| matches!(job, Job::Rotate { .. }))
        {
            self.rotate()?;
        }
        self.batch.clear(BUFFER_KEPT);
        self.batch.reserve(jobs.iter().map(Job::bytes).sum::<usize>() + BUFFER_SPARE);
        self.effects.clear();
        self.encode(jobs).map_err(|Malformed(what)| self.unencodable(what))?;
        if jobs.iter().any(|job| matches!(job, Job::Vote { .. }))
            && self.side_files.set_vote(self.state.vote)?
        {
            self.commit_batch_and_vote()?;
        } else if !self.batch.is_empty() {
            self.commit_batch()?;
        }
        let mut view = self.view.lock();
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Located(index, location) => view.locations.push(index, location),
                Effect::Written(index) => view.written(index),
                Effect::Voted(vote) => view.state.vote = Some(vote),
                Effect::PurgedBelow(index) => view.locations.forget_below(index),
                Effect::TruncatedFrom(first_removed) => {
                    if let Some(index) = first_removed {
                        view.locations.truncate_from(index);
                    }
                    view.truncated();
                }
            }
        }
        if let Some(last) = view.segments.back_mut() {
            *last = self.active.segment.clone();
        }
        if let Some(since) = view.writing.filter(|_| !self.batch.is_empty()) {
            view.sync_times.record(since..Instant::now());
        }
        view.count_written(self.batch.length() as u64);
        view.trim();
        Ok(())
    }

    fn encode(&mut self, jobs: &[Job]) -> Result<(), Malformed> {
        let base = self.active.segment.end;
        for job in jobs {
            match job {
                Job::Append { entries, .. } => {
                    for entry in entries {
                        let offset = base + self.batch.length() as u64;
                        let length = self.batch.add_entry(entry)? as u32;
                        let index = entry.log_id.index;
                        self.state.append(entry.log_id).map_err(Malformed)?;
                        self.active.segment.highest_index =
                            self.active.segment.highest_index.max(Some(index));
                        let segment = self.active.segment.number as u32;
                        self.effects.push(Effect::Located(
                            index,
                            Location { segment, offset: offset as u32, length },
                        ));
                    }
                    if let Some(last) = entries.last() {
                        self.effects.push(Effect::Written(last.log_id.index));
                    }
                }
                Job::Vote { vote, .. } => {
                    self.batch.add(&Control::Vote(*vote))?;
                    self.state.vote = Some(*vote);
                    self.effects.push(Effect::Voted(*vote));
                }
                Job::Truncate { after } => {
                    let removed = self.state.truncate(*after).map_err(Malformed)?;
                    if removed.is_some() {
                        self.batch.add(&Control::Truncate(*after))?;
                    }
                    self.effects.push(Effect::TruncatedFrom(removed));
                }
                Job::Purge { upto } => {
                    if self.state.purge(*upto) {
                        self.batch.add(&Control::Purge(*upto))?;
                        self.effects.push(Effect::PurgedBelow(upto.index + 1));
                    }
                }
                Job::Flush { .. } | Job::Rotate { .. } => {}
            }
        }
        let committed = self.view.lock().state.committed;
        let flush = jobs.iter().any(|job| matches!(job, Job::Flush { .. }));
        // Write the commit index only if it has changed and its entry is in this batch or an earlier one.
        // Otherwise a later batch writes it.
        let known = committed <= self.state.last && committed != self.state.committed;
        if known && (flush || !self.batch.is_empty()) {
            self.batch.add(&Control::Committed(committed))?;
            self.state.committed = committed;
        }
        Ok(())
    }

    /// Syncs the batch and the vote file at the same time, so that an election on a slow disk waits for one sync.
    fn commit_batch_and_vote(&mut self) -> Result<(), LogError> {
        let side_files = self.side_files.clone();
        std::thread::scope(|scope| {
            let sync = || side_files.vote.sync();
            let has_threads = matches!(self.options.writer, WriterMode::Thread);
            let thread = has_threads.then(|| std::thread::Builder::new().spawn_scoped(scope, sync).ok());
            self.commit_batch()?;
            match thread.flatten() {
                Some(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                None => sync(),
            }
        })
    }

    fn commit_batch(&mut self) -> Result<(), LogError> {
        let number = self.active.segment.number;
        let path = self.active.segment.path.clone();
        let bytes = self
            .batch
            .finish(number, self.next_sequence)
            .map_err(|Malformed(what)| LogError::damaged(&path, self.active.segment.end, what))?;
        let timer = self.options.sync_histogram.as_ref().map(Histogram::start_timer);
        self.active.append(bytes).map_err(LogError::io("write", &path))?;
        if !is_injected(InjectedBug::SkipFsync) {
            self.active.segment.file.sync().map_err(LogError::io("sync", &path))?;
        }
        if let Some(timer) = timer {
            let took = Duration::from_secs_f64(timer.stop_and_record());
            self.slow.note(took, "a slow log sync may have delayed writes; check the disk's latency");
        }
        self.next_sequence += 1;
        Ok(())
    }

    /// Switches to a new segment. The new segment is first made durable with a copy of the log's state. Next,
    /// a `Sealed` record is appended to the old segment. Only then may entries be written to the new segment.
    ///
    /// Recovery relies on this order. If a segment ends with `Sealed`, the next segment must exist. If a
    /// segment lacks `Sealed`, any segment after it holds no acknowledged data.
    fn rotate(&mut self) -> Result<(), LogError> {
        let header =
            SegmentHeader { number: self.active.segment.number + 1, first_sequence: self.next_sequence + 1 };
        let next = begin_segment(&self.options, header, &self.state)?;
        self.batch.clear(BUFFER_KEPT);
        self.batch.add(&Control::Sealed).map_err(|Malformed(what)| self.unencodable(what))?;
        self.commit_batch()?;
        self.next_sequence += 1;
        let sealed = std::mem::replace(&mut self.active, next);
        let mut view = self.view.lock();
        view.segments.pop_back();
        view.segments.push_back(sealed.segment);
        view.segments.push_back(self.active.segment.clone());
        Ok(())
    }

    /// Deletes the segments whose entries have all been purged. The oldest is deleted first, so that a crash
    /// leaves no gap in the segment numbers.
    fn remove_purged(&mut self, deleted: &mut Vec<Segment>) -> Result<(), LogError> {
        let Some(purged) = self.state.purged else { return Ok(()) };
        loop {
            let victim = {
                let mut view = self.view.lock();
                let removable = view.segments.front().is_some_and(|oldest| {
                    oldest.number < self.active.segment.number && oldest.highest_index <= Some(purged.index)
                });
                if !removable {
                    return Ok(());
                }
                view.segments.pop_front()
            };
            let Some(victim) = victim else { return Ok(()) };
            let files = &self.options.files;
            files
                .remove(&victim.path)
                .and_then(|()| files.sync_directory(&self.options.directory))
                .map_err(LogError::io("remove", &victim.path))?;
            deleted.push(victim);
        }
    }

    fn unencodable(&self, what: String) -> LogError {
        let source = io::Error::new(io::ErrorKind::InvalidInput, what);
        LogError::Io { action: "encode a batch for", path: self.active.segment.path.clone(), source }
    }
}

/// Closes `deleted` segments, and syncs the synced end periodically and when the writer stops.
fn run_background(deleted: Receiver<Segment>, side_files: &SideFiles, view: &Mutex<View>) {
    let mut is_running = true;
    while is_running {
        is_running =
            deleted.recv_timeout(SYNCED_END_INTERVAL).map(drop) != Err(RecvTimeoutError::Disconnected);
        if let Err(error) = side_files.synced_end.sync() {
            fail(view, error);
        }
    }
}

/// Makes all later writes fail with `error`, and returns its message.
fn fail(view: &Mutex<View>, error: LogError) -> Arc<str> {
    let reason: Arc<str> = error.to_string().into();
    view.lock().failure = Some(reason.clone());
    tracing::error!("the log cannot be written, so this member must stop: {reason}");
    reason
}

/// Collects `first` and the jobs queued after it, up to the batch limits.
fn group(first: Job, queue: &mut mpsc::Receiver<Job>) -> Vec<Job> {
    let mut bytes = first.bytes();
    let mut jobs = vec![first];
    while bytes < GROUP_BYTES && jobs.len() < GROUP_JOBS {
        let Ok(job) = queue.try_recv() else { break };
        bytes += job.bytes();
        jobs.push(job);
    }
    jobs
}

/// Creates a durable segment that contains its header and the current log `state`.
pub fn begin_segment(
    options: &LogOptions,
    header: SegmentHeader,
    state: &State,
) -> Result<ActiveSegment, LogError> {
    let files = options.files.as_ref();
    let mut segment = ActiveSegment::create(files, &options.directory, header, options.growth_bytes)?;
    let path = segment.segment.path.clone();
    let mut batch = Batch::new();
    batch
        .add(&Control::State(state.clone()))
        .and_then(|()| Ok(batch.finish(header.number, header.first_sequence)?.to_vec()))
        .map_err(|Malformed(what)| LogError::damaged(&path, 0, what))
        .and_then(|bytes| segment.append(&bytes).map_err(LogError::io("write", &path)))?;
    segment.publish(files, &options.directory)?;
    Ok(segment)
}
