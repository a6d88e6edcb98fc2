//! Decides when to store the buffered log, and when to take a snapshot.

use std::time::Duration;

use quorate_core::text::human::size;

use super::{Action, Job, Pause, Point, Request};
use crate::archiver::Event;
use crate::archiver::survey::Survey;
use crate::objects::Object;
use crate::ranges::exact_time;
use crate::store::StoredObject;
use crate::{Error, Result};

/// How long entries stay buffered at least while the cluster commits no transaction, so that the backup of an idle
/// cluster does not consist of many small files.
const IDLE_INTERVAL: Duration = Duration::from_secs(300);
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest pause between snapshots that fail or get lost. Each one costs the cluster a checkpoint.
pub const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// A snapshot is due once the log since the last one is this many times as large, and exceeds `LOG_BYTES_MIN`. This
/// limits how much log a restore must replay.
const LOG_PER_SNAPSHOT: u64 = 4;
const LOG_BYTES_MIN: u64 = 256 << 20;

#[derive(Default)]
pub struct Upload {
    /// The segment that is being stored. A retry repeats it, because the store may have it despite the failure.
    pub segment: Option<Object>,
    is_running: bool,
    pub pause: Pause,
    /// Whether the buffer must not wait for `--every`.
    pub is_urgent: bool,
}

#[derive(Default)]
pub struct Snapshots {
    /// Set while the stored log cannot be restored: the lowest index at which a new snapshot changes that.
    pub needed_from: Option<u64>,
    due_at: Duration,
    /// The size of the last snapshot, and of the log since.
    bytes: u64,
    log_bytes: u64,
    /// The index of this job's last snapshot.
    own_index: Option<u64>,
    is_running: bool,
    pub pause: Pause,
}

impl Job {
    pub(super) fn is_buffer_full(&self) -> bool {
        self.buffer.bytes >= self.start.buffer_bytes_max
    }

    /// Returns whether a single backup has read all that it must store. That includes the log up to its own snapshot,
    /// so that the previous snapshot can replace it.
    pub(super) fn has_read_target(&self) -> bool {
        let target = self.start.applied_index.max(self.snapshots.own_index.unwrap_or(0));
        self.options.once
            && self.reading.is_checked
            && self.reading.next > Some(target)
            && !self.wants_snapshot()
    }

    pub(super) fn has_stored_target(&self) -> bool {
        self.has_read_target() && self.buffer.is_empty()
    }

    pub(super) fn advance_upload(&mut self) {
        let (Some(oldest), Some(newest)) = (self.buffer.parts.front(), self.buffer.parts.back()) else {
            return;
        };
        let is_idle =
            newest.log.mark.as_ref().zip(self.latest).is_some_and(|(mark, point)| mark.zxid == point.zxid);
        let wait = if is_idle { self.options.every.max(IDLE_INTERVAL) } else { self.options.every };
        let due_at = oldest.received_at.saturating_add(wait);
        let cannot_wait = self.upload.is_urgent
            || self.upload.segment.is_some()
            || self.is_buffer_full()
            || self.has_read_target();
        if (cannot_wait || self.has_come(due_at)) && self.has_come(self.upload.pause.until) {
            self.begin_upload();
        }
    }

    pub(super) fn begin_upload(&mut self) {
        let last_max = self.upload.segment.as_ref().map_or(u64::MAX, Object::last);
        if !self.upload.is_running
            && let Some((segment, entries)) = self.buffer.segment(&self.start.cluster, last_max)
        {
            self.upload.is_urgent &= self.reading.next > Some(segment.last() + 1);
            self.upload.is_running = true;
            self.upload.segment = Some(segment.clone());
            self.request(Request::StoreSegment(segment, entries));
        }
    }

    pub(super) fn segment_stored(&mut self, bytes: Result<u64>) -> Result {
        self.upload.is_running = false;
        let bytes = bytes.inspect_err(|_| self.upload.pause.extend(self.now, PAUSE_MIN, PAUSE_MIN))?;
        let Some(object) = self.upload.segment.take() else { return Ok(()) };
        if std::mem::take(&mut self.upload.pause).has_failed() {
            // The store is back, so a snapshot that has failed need not wait.
            self.snapshots.pause = Pause::default();
        }
        self.snapshots.log_bytes += bytes;
        if let Some(mark) = self.buffer.remove_through(object.last()) {
            self.latest = self.latest.max(Some(Point { time_ms: mark.time_ms, zxid: mark.zxid }));
            self.actions.push(Action::SetStatus(format!(
                "backed up to {}, transaction {}; {} of log since the last snapshot",
                exact_time(mark.time_ms),
                mark.zxid,
                size(self.snapshots.log_bytes)
            )));
        }
        self.inventory.add(StoredObject { object, bytes });
        self.note_progress();
        Ok(())
    }

    /// Like [`Job::retry`], but also waits for pruning, which may make room on a full disk.
    pub(super) fn retry_storing(&mut self, failure: Error) -> Result {
        if failure.is_final() || !self.checks.may_get_room() {
            return self.retry(failure);
        }
        self.disconnect(failure);
        Ok(())
    }

    /// Schedules the first snapshot.
    pub(super) fn plan_snapshot(&mut self, survey: &Survey) {
        let files = self.inventory.needed();
        let bytes = files.first().map_or(0, |snapshot| snapshot.bytes);
        let log_bytes = files.iter().skip(1).map(|segment| segment.bytes).sum();
        self.snapshots = Snapshots { bytes, log_bytes, ..Snapshots::default() };
        match survey.snapshot_age.filter(|_| !survey.has_gap) {
            None => self.require_snapshot(survey.tail.index),
            Some(_) if survey.has_old_keys || self.options.new_snapshot => {}
            Some(age) => self.snapshots.due_at = self.options.snapshot_every.saturating_sub(age),
        }
    }

    /// Notes that nothing can be restored until there is a new snapshot at `index` or later.
    pub(super) fn require_snapshot(&mut self, index: u64) {
        self.snapshots.needed_from = self.snapshots.needed_from.max(Some(index));
    }

    pub(super) fn wants_snapshot(&self) -> bool {
        let snapshots = &self.snapshots;
        let is_outdated = self.now >= snapshots.due_at
            || snapshots.log_bytes > LOG_BYTES_MIN.max(snapshots.bytes * LOG_PER_SNAPSHOT);
        let has_had_one = self.options.once && snapshots.own_index.is_some();
        snapshots.needed_from.is_some() || is_outdated && !has_had_one
    }

    pub(super) fn advance_snapshot(&mut self) {
        self.has_come(self.snapshots.due_at);
        // A snapshot is a checkpoint, after which the member purges the oldest entries. Those must be read first.
        let has_caught_up = self.reading.is_following() && self.reading.next > Some(self.start.applied_index);
        // A store that takes no segment would not take the snapshot either.
        let may_begin = has_caught_up && !self.upload.pause.has_failed() && !self.snapshots.is_running;
        let not_before = self.snapshots.pause.until.max(self.checks.repair_at);
        if may_begin && self.wants_snapshot() && self.has_come(not_before) {
            self.snapshots.is_running = true;
            self.request(Request::StoreSnapshot);
        }
    }

    pub(super) fn snapshot_stored(&mut self, file: Result<StoredObject>) -> Result {
        self.snapshots.is_running = false;
        let file =
            file.inspect_err(|_| self.snapshots.pause.extend(self.now, PAUSE_MIN, SNAPSHOT_PAUSE_MAX))?;
        let Object::Snapshot { index, zxid, time_ms } = file.object else { return Ok(()) };
        self.snapshots = Snapshots {
            // A gap or a loss may have occurred since the member built the snapshot.
            needed_from: self.snapshots.needed_from.filter(|needed| index < *needed),
            due_at: self.now.saturating_add(self.options.snapshot_every),
            bytes: file.bytes,
            own_index: Some(index),
            ..Snapshots::default()
        };
        self.reading.is_end_known = true;
        self.latest = self.latest.max(Some(Point { time_ms, zxid }));
        self.actions.push(Action::Announce(Event::Snapshot { time_ms, zxid, bytes: file.bytes }));
        self.inventory.add(file);
        self.upload.is_urgent = !self.buffer.is_empty();
        self.checks.is_pruning_due = true;
        self.note_progress();
        Ok(())
    }
}
