//! The Raft log and vote, stored in segment files.
//!
//! A single [`writer`] persists votes, entries, truncations and purges in order. Writes that are queued
//! during one sync form the next group commit. Readers see appended entries immediately, even before they are
//! on disk ([`view`]). [`opening`] verifies every byte before it writes any ([`recovery`]): a torn tail is
//! truncated, and corruption is an error.
//! [`format`](mod@format) and docs/internals/formats.md describe the encoding. Entry payloads
//! are opaque here. Entries can be purged once a [`crate::checkpoint`] covers them.
//!
//! # Invariants
//!
//! - Nothing is reported as durable before it has been synced. A vote is not even readable until then.
//! - After a failed write or sync, nothing more is written and every later write returns that error.
//! - A log that ends before its recorded [synced end](side_files) does not open.
//! - An entry that is known to be committed is never truncated.
//! - Indexes are contiguous. An append that would leave a gap or overwrite an entry is rejected.
//! - The disk holds only the segments that contain unpurged entries, plus at most one other segment.

pub mod error;
pub mod format;
mod locations;
mod maintenance;
mod opening;
mod payloads;
mod reader;
mod recovery;
mod salvage;
mod sector_file;
mod segment;
mod side_files;
mod state;
mod sync_times;
mod tail;
mod view;
mod writer;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::storage::{RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use prometheus::Histogram;
use tokio::sync::{mpsc, oneshot};

pub use error::LogError;
pub use maintenance::{BatchLocation, DamagedSegment, LogMaintenance};
pub use opening::{InspectedLog, LogOpened, OpenMode};
pub use payloads::Payloads;
pub use reader::{LogReader, LogStats};
pub use salvage::{Gap, GapContents, Salvaged, salvage};
pub use side_files::{synced_end_path, vote_path};

use self::side_files::SideFiles;
use self::view::View;
use self::writer::{Job, Writer};
use crate::files::{DiskFiles, Files};
use crate::types::{Entry, IoFlushed, LogId, LogState, TypeConfig, Vote};

/// Options for opening a log.
#[derive(Clone)]
pub struct LogOptions {
    /// The directory that holds the segments.
    pub directory: PathBuf,
    /// The file system to use.
    pub files: Arc<dyn Files>,
    /// The approximate size limit in bytes of the in-memory cache of recent entries.
    pub cache_bytes: usize,
    /// A new segment is started once the active one has this many bytes. Disk space is reclaimed in whole
    /// segments.
    pub segment_bytes: u64,
    /// The number of bytes by which a segment file is extended with zeros when it needs more space. Most
    /// appends then overwrite existing zeros, so their sync does not have to update the file's length or
    /// extents. A larger value slows down the appends that extend the file.
    pub growth_bytes: u64,
    /// Whether the log's disk writes run on a dedicated thread, in the caller or in an async task.
    pub writer: WriterMode,
    /// The histogram that records the time to write and sync each batch.
    pub sync_histogram: Option<Histogram>,
}

/// Where the log writer runs.
#[derive(Clone)]
pub enum WriterMode {
    /// On a dedicated thread, so that no other thread blocks on the disk.
    Thread,
    /// Synchronously in the caller.
    Inline,
    /// In an async task with simulated disk latency. Used by the simulator, which has no threads.
    Task(TaskHooks),
}

/// The hooks for running the log writer as an async task.
#[derive(Clone)]
pub struct TaskHooks {
    /// Spawns the writer task, which runs until its simulated process ends.
    pub spawn: Arc<dyn Fn(BoxFuture<'static, ()>) + Send + Sync>,
    /// Returns the simulated disk latency for the next batch.
    pub pause: Arc<dyn Fn() -> Duration + Send + Sync>,
}

impl LogOptions {
    /// Returns the default options, which use the real file system.
    pub fn new(directory: impl Into<PathBuf>) -> LogOptions {
        LogOptions {
            directory: directory.into(),
            files: Arc::new(DiskFiles),
            cache_bytes: 8 << 20,
            segment_bytes: 64 << 20,
            growth_bytes: 256 << 10,
            writer: WriterMode::Thread,
            sync_histogram: None,
        }
    }
}

/// A member's log. Implements openraft's [`RaftLogStorage`].
pub struct LogStore {
    view: Arc<Mutex<View>>,
    side_files: Arc<SideFiles>,
    worker: Worker,
}

/// A handle for submitting jobs to the writer.
enum Worker {
    Thread { queue: Option<mpsc::Sender<Job>>, thread: Option<JoinHandle<()>> },
    Inline(Box<Mutex<Writer>>),
    Task(mpsc::Sender<Job>),
}

impl LogStore {
    /// Returns a reader for the log's entries and statistics.
    pub fn reader(&self) -> LogReader {
        LogReader { view: self.view.clone() }
    }

    /// Returns a handle that remains usable while Raft owns the log.
    pub fn maintenance(&self) -> LogMaintenance {
        let queue = self.queue().map(mpsc::Sender::downgrade);
        LogMaintenance { view: self.view.clone(), side_files: self.side_files.clone(), queue }
    }

    /// Persists the commit index now, instead of with the next append. Call this on graceful shutdown: at the
    /// next startup, the member then knows which entries were committed and can apply all of them.
    pub async fn flush(&mut self) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.send(Job::Flush { done }, |_| Ok(())).await?;
        result.await.unwrap_or_else(|_| Err(writer_gone()))
    }

    /// Removes the log entries that conflict with the checkpoint whose last applied entry is `applied`. Such
    /// entries remain if the member crashed after installing a snapshot but before purging the log. Call this
    /// before Raft starts.
    ///
    /// There are two kinds of conflict:
    /// - The log has a different entry at `applied.index`. That entry and all later ones are removed.
    /// - The log ends before `applied.index`, but with a later term than `applied`. The whole log is purged.
    ///   openraft compares log ids by term first, so it would consider this log ahead of the checkpoint and
    ///   append at the wrong index.
    ///
    /// Afterwards, the log knows that `applied` is committed.
    pub async fn reconcile_with_checkpoint(&mut self, applied: LogId) -> io::Result<()> {
        self.remove_conflicts(applied).await?;
        self.view.lock().checkpointed = Some(applied);
        Ok(())
    }

    async fn remove_conflicts(&mut self, applied: LogId) -> io::Result<()> {
        let state = self.view.lock().state.clone();
        if applied.index < state.first_index() {
            return Ok(());
        }
        let mut is_changed = false;
        if state.next_index().is_some_and(|next| applied.index < next) {
            let mut reader = self.reader();
            let found = reader.try_get_log_entries(applied.index..applied.index + 1).await?;
            if found.first().is_some_and(|entry| entry.log_id == applied) {
                return Ok(());
            }
            let before = reader.try_get_log_entries(applied.index.saturating_sub(1)..applied.index).await?;
            let keep = before.last().map(|entry| entry.log_id).or(state.purged);
            tracing::warn!(%applied, "truncating log entries that conflict with the checkpoint");
            self.truncate_after(keep).await?;
            is_changed = true;
        }
        let last = self.view.lock().state.last;
        if last > Some(applied) {
            tracing::warn!(
                %applied,
                "purging the log, which conflicts with the checkpoint: the last log entry has a lower index \
                 than the checkpoint, but a later term"
            );
            self.purge(applied).await?;
            is_changed = true;
        }
        if is_changed { self.flush().await } else { Ok(()) }
    }

    /// Calls `accept` to update the readers' view of the log, then submits `job` to the writer.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, either both steps have happened or neither has.
    async fn send(&mut self, job: Job, accept: impl FnOnce(&mut View) -> io::Result<()>) -> io::Result<()> {
        match &self.worker {
            Worker::Thread { .. } | Worker::Task(_) => {
                let queue = self.queue().ok_or_else(writer_gone)?;
                let permit = queue.reserve().await.map_err(|_| writer_gone())?;
                self.accept(accept)?;
                permit.send(job);
            }
            Worker::Inline(writer) => {
                self.accept(accept)?;
                let mut writer = writer.lock();
                writer.process(&mut vec![job]);
            }
        }
        Ok(())
    }

    fn queue(&self) -> Option<&mpsc::Sender<Job>> {
        match &self.worker {
            Worker::Thread { queue, .. } => queue.as_ref(),
            Worker::Task(queue) => Some(queue),
            Worker::Inline(_) => None,
        }
    }

    /// Applies `change` to the in-memory view of the log that readers use. Fails if an earlier write has
    /// failed.
    ///
    /// The view is locked only during this call. The log writer needs the same lock, so the caller wakes the
    /// writer afterwards.
    fn accept(&self, change: impl FnOnce(&mut View) -> io::Result<()>) -> io::Result<()> {
        let mut view = self.view.lock();
        view.check()?;
        change(&mut view)
    }
}

impl Drop for LogStore {
    /// Waits for the queued jobs to be written, so that the log's directory is no longer in use when it is
    /// reopened.
    fn drop(&mut self) {
        if let Worker::Thread { queue, thread } = &mut self.worker {
            queue.take();
            if thread.take().map(JoinHandle::join).is_some_and(|ended| ended.is_err()) {
                tracing::error!("the Raft log writer thread panicked");
            }
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState> {
        let view = self.view.lock();
        Ok(LogState { last_purged_log_id: view.state.purged, last_log_id: view.state.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.send(Job::Vote { vote: *vote, done }, |_| Ok(())).await?;
        result.await.unwrap_or_else(|_| Err(writer_gone()))
    }

    /// Updates the commit index in memory. The index is persisted with the next batch. Losing it in a crash
    /// is safe, because the member learns it again from the leader.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut view = self.view.lock();
        view.check()?;
        view.state.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.view.lock().state.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IoFlushed) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let seen = entries.clone();
        let job = Job::Append { entries, done: callback };
        self.send(job, move |view| view.append(&seen)).await
    }

    /// Removes the entries after `last_log_id`, and returns before the truncation is durable. This is safe
    /// because the writer keeps the order of jobs: no later append becomes durable before the truncation. A
    /// crash before then only restores entries that the leader will truncate again.
    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        self.send(Job::Truncate { after: last_log_id }, |view| view.truncate(last_log_id)).await
    }

    /// Purges the entries up to and including `upto`. The caller must have a durable checkpoint that includes
    /// `upto`.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let purge = |view: &mut View| {
            view.purge(upto);
            Ok(())
        };
        self.send(Job::Purge { upto }, purge).await
    }
}

fn writer_gone() -> io::Error {
    io::Error::other("the Raft log writer thread has stopped")
}
