//! Lets openraft's timer rest while nothing depends on it.
//!
//! openraft looks at the time a hundred times a second, for the leader's heartbeats and for elections. In a cluster
//! at rest that is most of the work. So a leader gets its heartbeats from here, and a follower's timer rests while
//! the lease of its leader lasts. No election begins earlier or later for it: one is due only after the lease.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Inner;
use crate::lease::Lease;

/// The times by which Raft is paced.
#[derive(Debug)]
pub struct Pacemaker {
    heartbeat: Duration,
    /// Renewed only by heartbeats that Raft has accepted: who is replaced may go on sending.
    lease: Lease,
}

impl Pacemaker {
    /// For leaders with this time between heartbeats, and leases of this length.
    pub fn new(heartbeat: Duration, lease: Duration) -> Pacemaker {
        Pacemaker { heartbeat, lease: Lease::new(lease) }
    }

    /// Raft has accepted a heartbeat: its sender leads.
    pub fn accepted(&self) {
        self.lease.renew();
    }

    /// How long the leader's lease lasts if nothing more is heard.
    fn lease_left(&self) -> Duration {
        self.lease.end().map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()))
    }
}

/// Paces Raft for as long as the member lives.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut leadership = inner.leadership.clone();
    let pacemaker = &inner.pacemaker;
    loop {
        let leader = leadership.borrow_and_update().leader;
        let left = pacemaker.lease_left();
        let pause = if leader == Some(inner.member) {
            inner.raft.runtime_config().tick(false);
            if inner.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            inner.beat.next(pacemaker.heartbeat)
        } else {
            let may_elect = leader.is_none() || left.is_zero() && !inner.append_arriving.is_valid();
            inner.raft.runtime_config().tick(may_elect);
            sleep(if may_elect || left.is_zero() { pacemaker.lease.length() } else { left })
        };
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = pause => {}
        }
    }
}
