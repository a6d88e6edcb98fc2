//! Finds the backup's end, and reads the log from there.
//!
//! Each stream begins at the backup's last entry, which proves that the member has the backup's history. While a slow
//! survey looks for that entry, the job buffers the oldest entries that the member retains.

use std::time::Duration;

use quorate_core::error::ErrorKind;
use quorate_proto::v1;

use super::buffer::Part;
use super::{Action, Job, Pause, Request};
use crate::archiver::Event;
use crate::archiver::continuity::{Tail, check_entry, check_ids, other_history, unproven};
use crate::archiver::inventory::Inventory;
use crate::archiver::survey::Survey;
use crate::encryption::EntryHash;
use crate::objects::ClusterIds;
use crate::{Error, Result};

/// If the survey takes longer than this, the job starts to buffer the log.
const SURVEY_WAIT: Duration = Duration::from_secs(1);
/// If the survey takes longer than this, the job stores the log without it, and takes a snapshot.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a full buffer waits for the survey. Members retain at least a minute of their log by default.
const FULL_BUFFER_WAIT: Duration = Duration::from_secs(20);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Reading {
    survey: Surveying,
    /// When the buffer became full during the survey.
    full_at: Option<Duration>,
    stream: Stream,
    pub pause: Pause,
    /// The first index that is neither stored nor buffered, once the job has chosen where to begin.
    pub next: Option<u64>,
    pub tail: Tail,
    /// The last entry of `tail`, until the stream has delivered it again.
    expected: Option<EntryHash>,
    /// Whether no entry can prove that the cluster has the history up to `tail`.
    lacks_entry: bool,
    /// The index that the last stream could not deliver, because it was purged.
    refused: u64,
    /// Whether the last member has applied less than the backup holds.
    was_behind: bool,
    /// The times of the backup's files, if only a report of one can prove which cluster they belong to.
    unproven_times: Vec<i64>,
    /// Whether the backup's end is known, or a snapshot of this job has made it irrelevant.
    pub is_end_known: bool,
    /// Whether the cluster has passed every check that the survey has made possible. Until then, nothing is changed.
    pub is_checked: bool,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Surveying {
    #[default]
    Due,
    Paused {
        until: Duration,
    },
    Running,
    Done,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Stream {
    #[default]
    Closed,
    Connecting,
    /// The stream delivers this index next.
    Open(u64),
}

impl Reading {
    /// Returns whether the job follows a member that has the backup's history.
    pub fn is_following(&self) -> bool {
        matches!(self.stream, Stream::Open(_)) && self.expected.is_none()
    }
}

impl Job {
    /// Returns whether to read the next item of the stream.
    pub fn wants_log(&self) -> bool {
        matches!(self.reading.stream, Stream::Open(_))
            && self.ending.is_none()
            && !self.has_read_target()
            // Until the entry is compared, nothing can leave the buffer.
            && (!self.is_buffer_full() || self.reading.expected.is_some() && self.reading.survey == Surveying::Done)
    }

    /// Returns whether the job must wait for the survey, and fail with it.
    fn needs_survey(&self) -> bool {
        self.options.once || self.start.is_ambiguous
    }

    pub(super) fn advance_reading(&mut self) {
        self.advance_survey();
        let may_read =
            self.reading.survey == Surveying::Done || !self.needs_survey() && self.has_come(SURVEY_WAIT);
        if may_read && self.reading.stream == Stream::Closed && self.has_come(self.reading.pause.until) {
            self.reading.stream = Stream::Connecting;
            self.actions.push(Action::Connect);
        }
        self.reading.is_checked |= self.reading.survey == Surveying::Done && self.reading.is_following();
    }

    fn advance_survey(&mut self) {
        let is_due = match self.reading.survey {
            Surveying::Due => true,
            Surveying::Paused { until } => self.has_come(until),
            Surveying::Running => false,
            Surveying::Done => return,
        };
        if self.is_buffer_full() {
            self.reading.full_at.get_or_insert(self.now);
        }
        let deadline =
            self.reading.full_at.map_or(SURVEY_TIMEOUT, |at| SURVEY_TIMEOUT.min(at + FULL_BUFFER_WAIT));
        if !self.needs_survey() && self.has_come(deadline) {
            self.do_without_survey(&Error::unavailable("the store is slow to list or send the newest files"));
        } else if is_due {
            self.reading.survey = Surveying::Running;
            self.request(Request::Survey);
        }
    }

    pub(super) fn surveyed(&mut self, survey: Result<Survey>) -> Result {
        match survey {
            _ if self.reading.survey == Surveying::Done => {}
            Ok(survey) => self.continue_backup(survey)?,
            Err(failure) if failure.is_conflict() || self.needs_survey() => return Err(failure),
            Err(failure) if failure.is_unavailable() => {
                self.reading.survey = Surveying::Paused { until: self.now + PAUSE_MAX };
                self.disconnect(failure);
            }
            Err(failure) => self.do_without_survey(&failure),
        }
        Ok(())
    }

    fn do_without_survey(&mut self, failure: &Error) {
        self.reading.survey = Surveying::Done;
        self.require_snapshot(0);
        self.warn(format!(
            "it is unknown where the backup in {} ends, and whether this cluster's log continues it; \
             storing the retained log and a new snapshot: {failure}",
            self.start.location
        ));
    }

    fn continue_backup(&mut self, survey: Survey) -> Result {
        self.inventory = Inventory::of(&survey.stored);
        self.plan_snapshot(&survey);
        self.plan_checks(&survey);
        let reading = &mut self.reading;
        if self.start.is_ambiguous && !self.options.adopt {
            reading.unproven_times = survey.stored.iter().map(|file| file.object.time_ms()).collect();
        }
        if reading.stream != Stream::Connecting {
            reading.stream = Stream::Closed;
        }
        reading.survey = Surveying::Done;
        reading.is_end_known = true;
        // An entry from before the last snapshot proves nothing about that snapshot.
        reading.lacks_entry = survey.tail.entry.is_none() || survey.next <= Some(survey.tail.index);
        reading.next = survey.next;
        reading.expected = survey.tail.hash();
        reading.tail = survey.tail;
        // What was buffered meanwhile must pass the same checks as any other part.
        std::mem::take(&mut self.buffer).parts.into_iter().try_for_each(|part| self.append(part))
    }

    pub(super) fn connected(&mut self, status: Result<Box<v1::StatusResponse>>) -> Result {
        let status = match status {
            Ok(status) => status,
            Err(failure) => {
                self.close_stream();
                return self.retry(failure);
            }
        };
        check_ids(&self.start.cluster, &ClusterIds::new(&status.cluster_id, &status.unique_id))?;
        if self.is_behind(status.applied_index)? {
            return Ok(());
        }
        let purged = status.purged_index.max(std::mem::take(&mut self.reading.refused));
        self.reading.expected = self.reading.tail.hash();
        self.forget_entry_through(purged);
        // A cluster that was rolled back lacks the report of the backup's end. Without that report either, only a
        // snapshot makes sure that the cluster's log can be restored.
        let is_reported = status.backups.iter().any(|backup| backup.time_ms == self.reading.tail.time_ms);
        if std::mem::take(&mut self.reading.lacks_entry) && !is_reported {
            self.require_snapshot(self.reading.tail.index);
        }
        if self.reading.expected.is_none() && !self.reading.is_checked {
            let times = &self.reading.unproven_times;
            // Each report carries the time in the name of a file.
            if !times.is_empty() && !status.backups.iter().any(|backup| times.contains(&backup.time_ms)) {
                return Err(unproven(&self.start.location));
            }
        }
        let next = match self.reading.next {
            Some(next) if next > purged => next,
            // Any entry that the member retains may be one that the backup can use.
            _ if !self.reading.is_end_known || self.reading.tail.index >= purged.max(1) => purged + 1,
            // The present entry is stored too, so that the next job finds one to compare.
            _ => status.applied_index.max(purged + 1),
        };
        self.skip_to(next);
        let first = self.reading.expected.as_ref().map_or(next, |entry| entry.index);
        self.reading.stream = Stream::Open(first);
        self.actions.push(Action::Follow(first));
        Ok(())
    }

    /// Returns whether to ask again, because a load balancer may have chosen a lagging member.
    fn is_behind(&mut self, applied: u64) -> Result<bool> {
        let end = self.reading.tail.index;
        let was_behind = std::mem::replace(&mut self.reading.was_behind, applied < end);
        if applied >= end {
            return Ok(false);
        }
        if was_behind {
            let evidence =
                format!("the cluster's log ends at entry {applied}, but the backup ends at entry {end}");
            return Err(other_history(&evidence));
        }
        self.reading.stream = Stream::Closed;
        self.reading.pause.until = self.now + PAUSE_MAX;
        Ok(true)
    }

    pub(super) fn received(&mut self, log: Result<v1::LogPart>) -> Result {
        let Stream::Open(first) = self.reading.stream else { return Ok(()) };
        let failure = match log {
            Ok(log) => {
                // A proxy may have taken this stream to another member than the one that was checked.
                check_ids(&self.start.cluster, &ClusterIds::new(&log.cluster_id, &log.unique_id))?;
                self.reading.stream = Stream::Open(log.through_index + 1);
                self.reading.pause = Pause::default();
                return self.append(Part { first, received_at: self.now, log });
            }
            Err(failure) => failure,
        };
        if failure.is(ErrorKind::WatchGap) {
            self.reading.stream = Stream::Closed;
            self.reading.refused = first;
            return Ok(());
        }
        self.close_stream();
        // The cluster may not come back.
        self.upload.is_urgent = !self.buffer.is_empty();
        if self.options.once && failure.is_unavailable() && self.start.failovers > 0 {
            self.start.failovers -= 1;
            self.disconnect(failure);
            return Ok(());
        }
        self.retry(failure)
    }

    fn close_stream(&mut self) {
        self.reading.stream = Stream::Closed;
        self.reading.pause.extend(self.now, PAUSE_MIN, PAUSE_MAX);
    }

    /// Compares `part` with the backup's last entry, and buffers what follows the backup's end.
    fn append(&mut self, mut part: Part) -> Result {
        let last = part.log.through_index;
        self.forget_entry_through(part.first - 1);
        if let Some(expected) = self.reading.expected.take_if(|entry| entry.index <= last) {
            check_entry(&part.log, &expected)?;
        }
        part.first = part.first.max(self.reading.next.unwrap_or(0));
        if part.first > last {
            return Ok(());
        }
        self.skip_to(part.first);
        part.log.entries.retain(|entry| entry.index >= part.first);
        self.reading.next = Some(last + 1);
        self.reading.tail.advance(&part.log);
        self.buffer.push(part);
        Ok(())
    }

    /// Gives up the comparison if the member has `purged` the entry.
    fn forget_entry_through(&mut self, purged: u64) {
        if self.reading.expected.take_if(|entry| entry.index <= purged).is_some() {
            self.reading.tail.entry = None;
            self.reading.lacks_entry = true;
        }
    }

    /// Continues at the index `first`, although earlier entries may be missing.
    fn skip_to(&mut self, first: u64) {
        let next = self.reading.next.replace(first);
        if next == Some(first) {
            return;
        }
        self.require_snapshot(first - 1);
        // Without the survey, it is unknown whether the backup lacks those entries.
        if self.reading.is_end_known && next.is_some() && self.reading.tail.index < first - 1 {
            let detail = format!(
                "the backup has a gap until its next snapshot, and points in time within the gap cannot be \
                 restored: the members have purged the log entries {} to {}",
                self.reading.tail.index + 1,
                first - 1
            );
            self.actions.push(Action::Announce(Event::Gap { detail }));
        }
    }
}
