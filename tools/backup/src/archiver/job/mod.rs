//! Decides what a backup job fetches, stores, prunes and reports.
//!
//! The job has no clock and does no I/O. Each [`Input`] changes what it knows, and from that alone it derives the next
//! [`Action`]s. At most one request of each kind is unanswered. Storing waits for no check except that of the
//! cluster's history, because the members purge what the job has not read.

mod buffer;
mod checking;
mod reading;
mod storing;

use std::time::Duration;

use quorate_proto::v1;

use super::inventory::{Condition, Inventory};
use super::pruning::Deleted;
use super::survey::Survey;
use super::{Event, Options};
use crate::objects::{ClusterIds, Entries, Object};
use crate::store::StoredObject;
use crate::{Error, Result};
use buffer::Buffer;
use checking::Checks;
use reading::Reading;
use storing::{Snapshots, Upload};

/// What a job knows before its first step.
pub struct Start {
    pub cluster: ClusterIds,
    /// The cluster's applied index, which covers every write that was acknowledged before the start.
    pub applied_index: u64,
    /// Whether nothing but the backup's files tells its cluster from another one with the same id.
    pub is_ambiguous: bool,
    pub location: String,
    /// How often a single backup may change to another member.
    pub failovers: usize,
    /// The job stops reading the log while it holds this many bytes of it.
    pub buffer_bytes_max: usize,
}

/// The answer to a request, or another reason for a step.
pub enum Input {
    /// The job starts, or [`Job::wake_at`] has come.
    Time,
    Stop,
    Surveyed(Result<Survey>),
    Connected(Result<Box<v1::StatusResponse>>),
    /// The next item of the log, which is read only while [`Job::wants_log`].
    Received(Result<v1::LogPart>),
    /// The size of the stored segment.
    SegmentStored(Result<u64>),
    SnapshotStored(Result<StoredObject>),
    /// The damaged file, if there is one.
    Verified(Option<Object>),
    Inspected(Result<Condition>),
    Pruned(Result<Deleted>),
    Reported(Result),
}

/// A request that runs beside the log stream, and is answered by one [`Input`].
pub enum Request {
    Survey,
    StoreSegment(Object, Entries),
    StoreSnapshot,
    Verify(Vec<StoredObject>),
    Inspect(Inventory),
    /// Delete the files that no point within this period needs.
    Prune(Duration, Inventory),
    /// Tell the cluster how far the backup reaches.
    Report(Point),
}

/// What the driver must do.
pub enum Action {
    /// Ask a member that has a quorum for its status.
    Connect,
    /// Stream that member's log from this index.
    Follow(u64),
    Request(Request),
    Announce(Event),
    Warn(String),
    SetStatus(String),
    /// A request has failed, and will be repeated.
    Disconnected(Error),
    Reconnected,
    Exit(Result),
}

/// A point in the cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    pub time_ms: i64,
    pub zxid: u64,
}

/// The state of a running backup. Its times count from its start.
pub struct Job {
    options: Options,
    start: Start,
    now: Duration,
    wake_at: Option<Duration>,
    actions: Vec<Action>,
    reading: Reading,
    buffer: Buffer,
    upload: Upload,
    snapshots: Snapshots,
    checks: Checks,
    inventory: Inventory,
    /// The latest point that this job has stored.
    latest: Option<Point>,
    is_disconnected: bool,
    /// The job's result, once it only stores what it has buffered.
    ending: Option<Result>,
}

/// A pause between attempts, which doubles.
#[derive(Clone, Copy, Default)]
struct Pause {
    until: Duration,
    length: Duration,
}

impl Pause {
    fn extend(&mut self, now: Duration, min: Duration, max: Duration) {
        self.length = (self.length * 2).clamp(min, max);
        self.until = now + self.length;
    }

    fn has_failed(self) -> bool {
        !self.length.is_zero()
    }
}

impl Job {
    pub fn new(options: Options, start: Start) -> Job {
        Job {
            options,
            start,
            now: Duration::ZERO,
            wake_at: None,
            actions: Vec::new(),
            reading: Reading::default(),
            buffer: Buffer::default(),
            upload: Upload::default(),
            snapshots: Snapshots::default(),
            checks: Checks::default(),
            inventory: Inventory::default(),
            latest: None,
            is_disconnected: false,
            ending: None,
        }
    }

    /// Returns what to do after `input`. No step may follow [`Action::Exit`].
    pub fn step(&mut self, input: Input, now: Duration) -> Vec<Action> {
        self.now = now;
        self.wake_at = None;
        if self.ending.is_some() {
            self.accept_while_ending(input);
        } else if let Err(failure) = self.accept(input) {
            self.ending = Some(Err(failure));
        }
        if self.ending.is_none() {
            self.advance();
        }
        if self.ending.is_some() {
            self.advance_ending();
        }
        std::mem::take(&mut self.actions)
    }

    /// Returns when the job needs [`Input::Time`], unless another input comes first.
    pub fn wake_at(&self) -> Option<Duration> {
        self.wake_at
    }

    fn accept(&mut self, input: Input) -> Result {
        match input {
            Input::Time => Ok(()),
            // A script must not take this for a backup.
            Input::Stop if self.options.once => {
                Err(Error::other("the backup was stopped before it was complete"))
            }
            Input::Stop => {
                self.ending = Some(Ok(()));
                Ok(())
            }
            Input::Surveyed(survey) => self.surveyed(survey),
            Input::Connected(status) => self.connected(status),
            Input::Received(part) => self.received(part),
            Input::SegmentStored(bytes) => {
                self.segment_stored(bytes).or_else(|failure| self.retry_storing(failure))
            }
            Input::SnapshotStored(file) => {
                self.snapshot_stored(file).or_else(|failure| self.retry_storing(failure))
            }
            Input::Verified(damaged) => self.verified(damaged),
            Input::Inspected(condition) => self.inspected(condition),
            Input::Pruned(deleted) => {
                self.pruned(deleted);
                Ok(())
            }
            Input::Reported(outcome) => self.reported(outcome),
        }
    }

    fn advance(&mut self) {
        self.advance_reading();
        if self.reading.is_checked {
            self.advance_pruning();
            self.advance_upload();
            self.advance_snapshot();
            self.advance_report();
        }
        let pauses = [self.reading.pause, self.upload.pause, self.snapshots.pause, self.checks.report_pause];
        if self.is_disconnected && self.reading.is_checked && !pauses.into_iter().any(Pause::has_failed) {
            self.is_disconnected = false;
            self.actions.push(Action::Reconnected);
        }
        if self.has_stored_target() && self.checks.are_done(self.latest) {
            self.ending = Some(Ok(()));
        }
    }

    fn accept_while_ending(&mut self, input: Input) {
        match input {
            Input::SegmentStored(bytes) => {
                if let Err(failure) = self.segment_stored(bytes) {
                    self.buffer = Buffer::default();
                    self.ending = self.ending.take().map(|result| result.and(Err(failure)));
                }
            }
            Input::Inspected(condition) => self.inspected_last(condition),
            _ => {}
        }
    }

    /// Stores the buffer, because the cluster may be gone for good. Then names the latest point, and exits.
    fn advance_ending(&mut self) {
        if self.reading.is_checked && !self.buffer.is_empty() {
            return self.begin_upload();
        }
        if matches!(self.ending, Some(Ok(())))
            && let Some(Point { time_ms, zxid }) = self.restorable()
        {
            // A single backup has just inspected its files.
            if !self.options.once && self.awaits_last_inspection() {
                return;
            }
            self.actions.push(Action::Announce(Event::Reaches { time_ms, zxid }));
        }
        let result = self.ending.take().unwrap_or(Ok(()));
        self.actions.push(Action::Exit(result.and(self.checks.pruning_failure.take().map_or(Ok(()), Err))));
    }

    /// Returns whether `time` has come. If not, the job wakes then.
    fn has_come(&mut self, time: Duration) -> bool {
        if time > self.now {
            self.wake_at = Some(self.wake_at.map_or(time, |earlier| earlier.min(time)));
        }
        time <= self.now
    }

    /// Returns the latest point that can be restored from what this job has stored.
    fn restorable(&self) -> Option<Point> {
        self.latest.filter(|_| self.snapshots.needed_from.is_none())
    }

    /// Passes a `failure` on, unless the request is worth repeating.
    fn retry(&mut self, failure: Error) -> Result {
        // A token that has once worked may be renewed late, and a right may be restored.
        let may_end = failure.is_unavailable() || failure.is_outage() && self.latest.is_some();
        if self.options.once || !may_end {
            return Err(failure);
        }
        self.disconnect(failure);
        Ok(())
    }

    fn disconnect(&mut self, failure: Error) {
        self.is_disconnected = true;
        self.actions.push(Action::Disconnected(failure));
    }

    fn request(&mut self, request: Request) {
        self.actions.push(Action::Request(request));
    }

    fn warn(&mut self, text: String) {
        self.actions.push(Action::Warn(text));
    }
}
