//! The grace period after a restore, in which clients keep the instances that they have, and get no lock.
//!
//! A restore drops all sessions, so ephemeral instances are missing until they have registered again and passed
//! their checks. The period counts the time in the log since the restored cluster's first write, so all members agree
//! on it, a restart does not repeat it, and a step of the clocks does not end it.

use std::time::Duration;

use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Create, MultiOperation, Operation};
use quorate_core::registry::layout;
use quorate_core::registry::source::{self, SourceRecord, ZOOKEEPER_PREFIX};
use quorate_core::state::{RESTORE_WAIT_MS, State};
use quorate_core::tree::path::{is_within, last_name, parent};

use crate::Sessions;

/// Long enough to reconnect, and to pass two checks at the default interval.
const GRACE_MS: i64 = 30_000;
/// The length of the period.
pub const GRACE: Duration = Duration::from_millis(GRACE_MS.unsigned_abs());

/// A grace period that has not ended.
#[derive(Clone, Copy, Debug)]
pub struct Grace {
    /// The zxid at which the restored cluster began. Lower zxids are from before the restore.
    pub zxid: Zxid,
    /// The time until the period ends.
    pub left: Duration,
}

impl From<Grace> for Error {
    fn from(grace: Grace) -> Error {
        let seconds = grace.left.as_secs() + 1;
        let detail =
            format!("the cluster was restored, and instances are still registering; retry in {seconds} s");
        Error::new(ErrorKind::Unavailable, detail)
    }
}

impl Sessions {
    /// Returns the current grace period, if there is one.
    pub fn restore_grace(&self) -> Option<Grace> {
        self.period_after_restore(GRACE_MS)
    }

    /// Returns for how long no session gets a lock or a shard. A restore drops all locks, while their holders may still
    /// trust their last renewals.
    pub fn restore_delay(&self) -> Option<Duration> {
        Some(self.period_after_restore(RESTORE_WAIT_MS)?.left)
    }

    /// Returns the [`Sessions::restore_delay`] if a client may take the success of `operation` for a lock.
    pub fn restore_delay_of(&self, operation: &Operation) -> Option<Duration> {
        let delay = may_take_lock(operation).then(|| self.restore_delay())??;
        (!self.local.with_state(|state| is_kubernetes_contender(state, operation))).then_some(delay)
    }

    fn period_after_restore(&self, length_ms: i64) -> Option<Grace> {
        // Read the time first, because an entry in between can only move the start forward.
        let (time, applied_at) = self.local.time();
        let (zxid, began) = self.local.with_state(State::restore_point)?;
        let gap_ms = applied_at.elapsed().as_millis() as i64;
        let now = time.0 + self.local.with_state(|state| state.counted_gap_ms(gap_ms));
        let left = (began.map_or(now, |began| began.0) + length_ms - now).min(length_ms);
        (left > 0).then(|| Grace { zxid, left: Duration::from_millis(left.unsigned_abs()) })
    }
}

/// Returns the rejection of an ephemeral node while this much of [`Sessions::restore_delay`] is left.
pub fn too_early_for_locks(left: Duration) -> Error {
    let seconds = left.as_millis().div_ceil(1000);
    let detail = format!(
        "the cluster was restored, and earlier holders may still hold their locks; retry in {seconds} s"
    );
    Error::new(ErrorKind::Unavailable, detail)
}

/// Returns whether a client may take the success of `operation` for a lock. Any ephemeral node can be one, but in the
/// registry only a shard's contender is. Instances must return within the grace period.
fn may_take_lock(operation: &Operation) -> bool {
    let is_lock = |Create { path, mode, .. }: &Create| {
        mode.is_ephemeral() && (!is_within(path, layout::ROOT) || layout::is_in_shards(path))
    };
    match operation {
        Operation::Create(create) => is_lock(create),
        Operation::Multi(steps) => {
            steps.iter().any(|step| matches!(step, MultiOperation::Create(create) if is_lock(create)))
        }
        _ => false,
    }
}

/// Returns whether `operation` joins the queue of a Kubernetes syncer's lock, which guards only fenced writes. A syncer
/// of ZooKeeper's providers must wait as they do, or it would delete their instances.
fn is_kubernetes_contender(state: &State, operation: &Operation) -> bool {
    let Operation::Create(Create { path, .. }) = operation else { return false };
    let (queue, path) = (parent(path), parent(parent(path)));
    let record = state.peek(path).filter(|_| queue == source::lock_path(last_name(path)));
    let record = record.and_then(|(_, data)| SourceRecord::decode(data?));
    record.is_some_and(|record| !record.cluster.iter().any(|id| id.starts_with(ZOOKEEPER_PREFIX)))
}
