//! Pauses openraft's tick timer while nothing depends on it.
//!
//! openraft ticks a hundred times per second to drive heartbeats and elections, which is most of an idle
//! cluster's work. So this module triggers the leader's heartbeats itself, and pauses a follower's timer
//! while the leader's lease is valid. Election timing is unaffected, because an election is due only after
//! the lease expires.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Inner;
use crate::lease::Lease;

/// The heartbeat interval and leader lease that control openraft's timer.
#[derive(Debug)]
pub struct RaftTicker {
    heartbeat: Duration,
    /// Tracks how long this follower still considers the leader alive. Only heartbeats that Raft has accepted
    /// renew the lease, so the heartbeats of a deposed leader do not.
    lease: Lease,
}

impl RaftTicker {
    /// Creates a ticker with the given heartbeat interval and lease length.
    pub fn new(heartbeat: Duration, lease: Duration) -> RaftTicker {
        RaftTicker { heartbeat, lease: Lease::new(lease) }
    }

    /// Records that Raft has accepted a heartbeat from the current leader.
    pub fn accepted(&self) {
        self.lease.renew();
    }

    /// Returns the remaining time of the leader's lease.
    fn lease_left(&self) -> Duration {
        self.lease.end().map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()))
    }
}

/// Triggers heartbeats, and pauses or resumes openraft's timer, until shutdown.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut leadership = inner.leadership.clone();
    let raft_ticker = &inner.raft_ticker;
    loop {
        let leader = leadership.borrow_and_update().leader;
        let left = raft_ticker.lease_left();
        let pause = if leader == Some(inner.member) {
            inner.raft.runtime_config().tick(false);
            if inner.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            inner.ticker.next(raft_ticker.heartbeat)
        } else {
            let may_elect = leader.is_none() || left.is_zero() && !inner.append_arriving.is_valid();
            inner.raft.runtime_config().tick(may_elect);
            sleep(if may_elect || left.is_zero() { raft_ticker.lease.length() } else { left })
        };
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = pause => {}
        }
    }
}
