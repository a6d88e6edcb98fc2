//! The grace period after a restore, in which clients keep the instances that they have.
//!
//! A restore drops all sessions, so ephemeral instances are missing until they have registered again and passed
//! their checks. The period counts from the restored cluster's first write, so all members agree on it and a
//! restart does not repeat it.

use std::sync::OnceLock;
use std::time::Duration;

use quorate_coordination::View;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::state::State;

/// Long enough to reconnect, and to pass two checks at the default interval.
const GRACE_MS: i64 = 30_000;
/// The length of the period.
pub const GRACE: Duration = Duration::from_millis(GRACE_MS.unsigned_abs());

/// The result of [`State::restore_point`], once it is complete.
#[derive(Debug, Default)]
pub struct RestorePoint(OnceLock<(Zxid, Timestamp)>);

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

impl RestorePoint {
    /// Returns the current grace period, if there is one.
    pub fn grace(&self, view: &View) -> Option<Grace> {
        let now = view.cluster_time();
        let (zxid, began) = match self.0.get() {
            Some(known) => *known,
            None => match view.with_state(State::restore_point)? {
                (zxid, Some(began)) => *self.0.get_or_init(|| (zxid, began)),
                (zxid, None) => (zxid, now),
            },
        };
        let left = (began.0 + GRACE_MS - now.0).min(GRACE_MS);
        (left > 0).then(|| Grace { zxid, left: Duration::from_millis(left.unsigned_abs()) })
    }
}
