//! Checks and prunes a backup while the archiver adds to it.
//!
//! Every request runs in a [`Task`], so the archiver waits for none. A check that is slow or fails warns that its
//! result is unknown. Only a [`Finding`] changes what the archiver does.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

use super::inventory::{Condition, Inventory};
use super::pruning::{self, Deleted};
use super::task::Task;
use crate::objects::Object;
use crate::store::{Store, StoredObject};
use crate::{Error, Report, Result};

/// A report waits this long for its inspection. Then it relies on the store's acknowledgements of the uploads.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(10);
/// An inspection is abandoned after this long, so that a new one can start.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(300);

/// What the archiver must act on.
pub enum Finding {
    /// The files that the latest point needs are in the store.
    Intact,
    /// The inspection is slow or has failed.
    Unknown,
    /// The latest point cannot be restored, for this reason, until there is a new snapshot.
    Lost(String),
    /// The store holds a damaged `archive.json`, or does not accept a new one. A snapshot would not help.
    Unusable(Error),
    /// A verification has found no damage in the snapshot that the latest point needs.
    Verified,
    Pruned(Result<Deleted>),
}

/// The checks of one job.
pub struct Inspector {
    pub inventory: Inventory,
    store: Rc<Store>,
    report: Rc<dyn Report>,
    /// Compares the inventory with the store. Its result names the snapshot that was the newest at its start.
    inspection: Task<(Option<Object>, Result<Condition>)>,
    /// When the archiver stops waiting for the inspection, if it waits.
    deadline: Option<Instant>,
    /// The latest segment of another job that an inspection has seen.
    foreign: Option<Object>,
    /// Returns the snapshot that the job has found at its start, if that is damaged.
    verification: Task<Option<Object>>,
    pruning: Task<Result<Deleted>>,
    /// The retention period of a pruning that was requested while another one was running.
    next_pruning: Option<Duration>,
}

impl Inspector {
    pub fn new(store: Rc<Store>, report: Rc<dyn Report>) -> Inspector {
        Inspector {
            inventory: Inventory::default(),
            store,
            report,
            inspection: Task::idle(),
            deadline: None,
            foreign: None,
            verification: Task::idle(),
            pruning: Task::idle(),
            next_pruning: None,
        }
    }

    /// Starts to check that the store has the files that the latest point needs.
    pub fn inspect(&mut self) {
        self.deadline.get_or_insert(Instant::now() + REPORT_DELAY_MAX);
        let store = self.store.clone();
        let inventory = self.inventory.clone();
        self.inspection.start(async move {
            let condition = timeout(INSPECTION_TIMEOUT, inventory.inspect(&store)).await;
            let condition = condition.unwrap_or_else(|_| Err(Error::unavailable("the check timed out")));
            (inventory.base().cloned(), condition)
        });
    }

    /// Starts to verify the checksums of `snapshot`.
    pub fn verify(&mut self, snapshot: StoredObject) {
        let store = self.store.clone();
        let report = self.report.clone();
        self.verification.start(async move {
            let is_damaged = pruning::is_damaged(&store, &snapshot, &*report).await.unwrap_or(false);
            is_damaged.then_some(snapshot.object)
        });
    }

    /// Starts to delete the files that no point within the period `keep` needs.
    pub fn prune(&mut self, keep: Duration) {
        if self.is_pruning() {
            self.next_pruning = Some(keep);
            return;
        }
        let store = self.store.clone();
        let report = self.report.clone();
        let inventory = self.inventory.clone();
        self.pruning.start(async move { pruning::prune(&store, keep, &inventory, &*report).await });
    }

    pub fn is_verifying(&self) -> bool {
        self.verification.is_running()
    }

    pub fn is_pruning(&self) -> bool {
        self.pruning.is_running()
    }

    /// Returns whether the result of [`Inspector::inspect`] is still to come.
    pub fn is_inspecting(&self) -> bool {
        self.deadline.is_some()
    }

    /// Waits for the next finding.
    ///
    /// # Errors
    /// A conflict if another job has encrypted the backup or changed its keys. Also if the credentials have ended.
    ///
    /// # Cancel safety
    /// Cancel safe: no finding is lost.
    pub async fn next(&mut self) -> Result<Finding> {
        loop {
            tokio::select! {
                biased;
                (base, condition) = self.inspection.result() => {
                    // A newer snapshot may have replaced the files that were inspected.
                    if base.as_ref() != self.inventory.base() {
                        self.inspect();
                        continue;
                    }
                    self.deadline = None;
                    return self.interpret(condition);
                }
                () = sleep_until(self.deadline.unwrap_or_else(Instant::now)), if self.deadline.is_some() => {
                    self.deadline = None;
                    return Ok(self.unknown("the store is slow to respond"));
                }
                damaged = self.verification.result() => {
                    if let Some(snapshot) = damaged.filter(|snapshot| Some(snapshot) == self.inventory.base()) {
                        return Ok(Finding::Lost(format!("{} is damaged", snapshot.name())));
                    }
                    return Ok(Finding::Verified);
                }
                deleted = self.pruning.result() => {
                    if let Some(keep) = self.next_pruning.take() {
                        self.prune(keep);
                    }
                    return Ok(Finding::Pruned(deleted));
                }
            }
        }
    }

    fn interpret(&mut self, condition: Result<Condition>) -> Result<Finding> {
        Ok(match condition {
            Ok(Condition::Intact) => Finding::Intact,
            // This job has stored the segment during the inspection.
            Ok(Condition::Shared { segment, .. }) if self.inventory.contains(&segment) => Finding::Intact,
            Ok(Condition::Shared { segment, has_other_keys }) => {
                let is_first = self.foreign.is_none();
                let has_stopped = self.foreign.replace(segment.clone()).as_ref() == Some(&segment);
                let name = segment.name();
                // A snapshot helps only once the job with the other keys has stopped.
                if has_other_keys && has_stopped {
                    return Ok(Finding::Lost(format!(
                        "another job has stored {name} without this job's keys"
                    )));
                }
                if is_first {
                    let location = self.store.location();
                    self.report
                        .warn(&format!("another job has stored {name} in {location}; one job is enough"));
                }
                Finding::Intact
            }
            Ok(Condition::Lost(problem)) => Finding::Lost(problem),
            Err(failure) if failure.is_final() => return Err(failure),
            Err(failure) if failure.is_unavailable() => self.unknown(&failure.to_string()),
            Err(failure) => Finding::Unusable(failure),
        })
    }

    fn unknown(&self, reason: &str) -> Finding {
        let snapshot = self.inventory.base().map(Object::name).unwrap_or_default();
        self.report
            .warn(&format!("it is unknown whether {snapshot} and the log after it are intact: {reason}"));
        Finding::Unknown
    }
}
