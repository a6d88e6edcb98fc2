//! Decides when to check the stored files, to prune them, and to report their latest point to the cluster.
//!
//! A check that is slow or fails only warns that its result is unknown.

use std::time::Duration;

use quorate_core::error::ErrorKind;

use super::storing::SNAPSHOT_PAUSE_MAX;
use super::{Action, Job, Pause, Point, Request};
use crate::archiver::Event;
use crate::archiver::inventory::Condition;
use crate::archiver::pruning::Deleted;
use crate::archiver::survey::Survey;
use crate::objects::Object;
use crate::{Error, Result};

const REPORT_INTERVAL: Duration = Duration::from_secs(60);
const REPORT_PAUSE_MIN: Duration = Duration::from_secs(1);
/// A report waits this long for its checks. Then it relies on the store's acknowledgements of the uploads.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(10);
/// How long a stopping job inspects the store. Its successor cannot read the log meanwhile.
const LAST_INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Checks {
    /// The snapshot whose files are being verified.
    verifying: Option<Object>,
    /// The snapshot whose files are being inspected.
    inspecting: Option<Object>,
    /// When a stopping job stops waiting for its inspection.
    last_deadline: Option<Duration>,
    report: Reporting,
    pub report_pause: Pause,
    /// The last point that the cluster has received, and when.
    reported: Option<(Point, Duration)>,
    /// The latest segment of another job that an inspection has seen.
    foreign: Option<Object>,
    /// No snapshot is started before this time.
    pub repair_at: Duration,
    /// The pause before the snapshot that repairs the next loss. It is zero unless the last inspection found a loss.
    repair_delay: Duration,
    pub is_pruning_due: bool,
    is_pruning: bool,
    /// How many failures to store may be from before the last pruning.
    early_failures: u32,
    /// Why a single backup could not prune. It fails with this once it is complete.
    pub pruning_failure: Option<Error>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Reporting {
    #[default]
    Idle,
    Due,
    Inspecting {
        deadline: Duration,
    },
    Inspected {
        deadline: Duration,
    },
    Sending(Point),
}

impl Checks {
    /// Returns whether nothing is left to check, and the cluster knows of the `latest` point.
    pub fn are_done(&self, latest: Option<Point>) -> bool {
        self.verifying.is_none() && !self.is_pruning && self.reported.map(|(point, _)| point) == latest
    }

    /// Returns whether pruning may make room for a file that the store has not taken.
    pub fn may_get_room(&mut self) -> bool {
        let was_early = self.early_failures > 0;
        self.early_failures -= u32::from(was_early);
        self.is_pruning || was_early
    }
}

impl Job {
    /// Schedules the checks of the files that the job has found.
    pub(super) fn plan_checks(&mut self, survey: &Survey) {
        // A shorter --keep must free a full disk without a new snapshot. That needs a recent one, because an old one
        // may have been damaged since it was taken.
        self.checks.is_pruning_due =
            survey.snapshot_age.zip(self.options.keep).is_some_and(|(age, keep)| age < keep);
        if !self.wants_snapshot() {
            self.checks.verifying = self.inventory.base().cloned();
            self.request(Request::Verify(self.inventory.needed()));
        }
    }

    pub(super) fn verified(&mut self, damaged: Option<Object>) -> Result {
        let is_current = self.checks.verifying.take().as_ref() == self.inventory.base();
        match damaged {
            Some(file) if is_current => self.repair(&format!("{} is damaged", file.name())),
            _ => Ok(()),
        }
    }

    pub(super) fn note_progress(&mut self) {
        let is_due = self.checks.reported.is_none_or(|(_, at)| self.now >= at + REPORT_INTERVAL);
        if is_due && !self.options.once && self.checks.report == Reporting::Idle {
            self.checks.report = Reporting::Due;
        }
    }

    pub(super) fn advance_report(&mut self) {
        let Some(point) = self.restorable() else { return };
        let is_last_due = self.has_stored_target()
            && self.checks.verifying.is_none()
            && self.checks.reported.is_none_or(|(reported, _)| reported < point);
        if self.checks.report == Reporting::Idle && is_last_due {
            self.checks.report = Reporting::Due;
        }
        if self.checks.report == Reporting::Due && self.has_come(self.checks.report_pause.until) {
            self.checks.report = Reporting::Inspecting { deadline: self.now + REPORT_DELAY_MAX };
            self.inspect();
        }
        let report = self.checks.report;
        match report {
            Reporting::Inspected { .. } if self.checks.verifying.is_none() => {}
            Reporting::Inspecting { deadline } | Reporting::Inspected { deadline }
                if self.has_come(deadline) =>
            {
                self.warn_unknown("the store is slow to respond");
            }
            _ => return,
        }
        self.checks.report = Reporting::Sending(point);
        self.request(Request::Report(point));
    }

    fn inspect(&mut self) {
        if self.checks.inspecting.is_none() {
            self.checks.inspecting = self.inventory.base().cloned();
            self.request(Request::Inspect(self.inventory.clone()));
        }
    }

    pub(super) fn inspected(&mut self, condition: Result<Condition>) -> Result {
        // A newer snapshot may have replaced the files that were inspected.
        if self.checks.inspecting.take().as_ref() != self.inventory.base() {
            self.inspect();
            return Ok(());
        }
        match condition {
            Ok(Condition::Lost(problem)) => return self.repair(&problem),
            Ok(Condition::Shared { segment, has_other_keys }) if !self.is_own(&segment) => {
                let name = segment.name();
                let previous = self.checks.foreign.replace(segment.clone());
                // A snapshot helps only once the job with the other keys has stopped.
                if has_other_keys && previous == Some(segment) {
                    return self.repair(&format!("another job has stored {name} without this job's keys"));
                }
                if previous.is_none() {
                    self.warn(format!(
                        "another job has stored {name} in {}; one job is enough",
                        self.start.location
                    ));
                }
                self.checks.repair_delay = Duration::ZERO;
            }
            Ok(_) => self.checks.repair_delay = Duration::ZERO,
            Err(failure) if failure.is_unavailable() => self.warn_unknown(&failure.to_string()),
            Err(failure) if failure.is_final() || self.options.once => return Err(failure),
            // `archive.json` is damaged or stays missing. A snapshot would not help.
            Err(failure) => {
                let hint = failure.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
                self.warn(format!("the backup cannot be restored: {failure}{hint}"));
                self.checks.report_pause.until = self.now + REPORT_INTERVAL;
                self.withhold_report();
            }
        }
        if let Reporting::Inspecting { deadline } = self.checks.report {
            self.checks.report = Reporting::Inspected { deadline };
        }
        Ok(())
    }

    /// Returns whether this job has stored `segment`, perhaps during the inspection.
    fn is_own(&self, segment: &Object) -> bool {
        self.inventory.contains(segment) || self.upload.segment.as_ref() == Some(segment)
    }

    fn withhold_report(&mut self) {
        if let Reporting::Inspecting { .. } | Reporting::Inspected { .. } = self.checks.report {
            self.checks.report = Reporting::Due;
        }
    }

    fn warn_unknown(&mut self, reason: &str) {
        let snapshot = self.inventory.base().map(Object::name).unwrap_or_default();
        self.warn(format!("it is unknown whether {snapshot} and the log after it are intact: {reason}"));
    }

    /// Schedules the snapshot that replaces a lost file.
    fn repair(&mut self, problem: &str) -> Result {
        self.withhold_report();
        if self.snapshots.needed_from.is_some() {
            return Ok(());
        }
        let delay = self.checks.repair_delay;
        if self.options.once && !delay.is_zero() {
            return Err(Error::other(format!("{} keeps losing files: {problem}", self.start.location)));
        }
        let when = if delay.is_zero() { String::new() } else { format!(" in {} s", delay.as_secs()) };
        self.warn(format!("the latest point cannot be restored: {problem}; taking a new snapshot{when}"));
        self.require_snapshot(self.reading.tail.index);
        self.checks.repair_at = self.now + delay;
        self.checks.repair_delay = (delay * 2).clamp(REPORT_INTERVAL, SNAPSHOT_PAUSE_MAX);
        Ok(())
    }

    pub(super) fn reported(&mut self, outcome: Result) -> Result {
        let Reporting::Sending(point) = std::mem::take(&mut self.checks.report) else { return Ok(()) };
        match outcome {
            Ok(()) => {}
            // A cluster that is low on disk space or memory rejects the report, but still needs its backup.
            Err(failure) if failure.is(ErrorKind::Overloaded) => self.warn(format!(
                "the backup is stored, but the cluster could not record it, so `quorate cluster status` will not \
                 show it: the cluster is overloaded: {failure}"
            )),
            Err(failure) => {
                self.checks.report = Reporting::Due;
                self.checks.report_pause.extend(self.now, REPORT_PAUSE_MIN, REPORT_INTERVAL);
                return self.retry(failure);
            }
        }
        self.checks.report_pause = Pause::default();
        self.checks.reported = Some((point, self.now));
        Ok(())
    }

    /// Inspects the files of a stopping job, and returns whether the result is still worth waiting for.
    pub(super) fn awaits_last_inspection(&mut self) -> bool {
        let deadline = *self.checks.last_deadline.get_or_insert(self.now + LAST_INSPECTION_TIMEOUT);
        if self.has_come(deadline) {
            return false;
        }
        self.inspect();
        true
    }

    pub(super) fn inspected_last(&mut self, condition: Result<Condition>) {
        if self.checks.inspecting.take().as_ref() != self.inventory.base() {
            return;
        }
        self.checks.last_deadline = Some(self.now);
        if let Ok(Condition::Lost(problem)) = condition {
            self.require_snapshot(self.reading.tail.index);
            self.warn(format!("the latest point cannot be restored: {problem}"));
        }
    }

    pub(super) fn advance_pruning(&mut self) {
        if let Some(keep) = self.options.keep
            && !self.checks.is_pruning
            && std::mem::take(&mut self.checks.is_pruning_due)
        {
            self.checks.is_pruning = true;
            self.request(Request::Prune(keep, self.inventory.clone()));
        }
    }

    pub(super) fn pruned(&mut self, deleted: Result<Deleted>) {
        self.checks.is_pruning = false;
        match deleted {
            Ok(Deleted { files: 0, .. }) => {}
            Ok(Deleted { files, bytes }) => {
                // A segment and a snapshot may be on their way.
                self.checks.early_failures = 2;
                self.actions.push(Action::Announce(Event::Deleted { files, bytes }));
            }
            Err(failure) if self.options.once => self.checks.pruning_failure = Some(failure),
            Err(failure) => self.warn(format!("expired files stay until after the next snapshot: {failure}")),
        }
    }
}
