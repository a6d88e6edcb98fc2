//! Grants locks and the items of work queues, and keeps ephemeral nodes for clients. It knows no services:
//! registrations and shards build on it.
//!
//! A lock is a queue of `contenders`, and the first of them holds it. A client with a session stream sends [`claims`],
//! and `claims/lock.rs` grants its lock. A caller without a stream has a *lease*: a session that its unary calls renew.
//! [`NewLease`] gives it a lease with its lock, and [`CallerSession`] renews and ends leases.
//!
//! A member keeps nothing between two calls for a lease, so a caller can send each to another member. A call can also run late,
//! beside a newer one. Invariants:
//! - a response lists what the lease held at some time after the leader confirmed its renewal;
//! - a node that is first in its queue may have been listed by any member. It is deleted only if the caller names
//!   its token, or with its session;
//! - a node is created only from a state that was read after attaching to the session. Attaching fences the writes
//!   of earlier calls, so no queue is joined twice.

mod caller;
mod changes;
pub mod claims;
mod committer;
mod contenders;
mod grants;
mod line;
mod queues;
mod sessions;

use std::sync::Arc;
use std::time::Duration;

use quorate_coordination::Coordinator;
use quorate_core::tree::znode::Stat;
use quorate_runtime::weak_table::WeakTable;
use tokio::time::Instant;

pub use self::caller::CallerSession;
pub use self::changes::{Changes, is_limit};
pub use self::committer::{Committer, Planned, Written};
pub use self::contenders::{ANY_VERSION, deletion, exists, lost};
pub use self::grants::{Granted, IfDeleted, NewLease, Wait};
pub use self::sessions::{LeaseKey, LeaseSessions, SessionGuard, Veto};

use self::claims::WorkQueue;
use self::queues::LockQueues;

/// The warning during a [`CallerSession::restore_delay`].
pub const RESTORED: &str = "the cluster was restored; waiting until earlier leases have ended";
/// A lease whose caller waits is renewed at least this many times in a TTL.
pub const RENEWALS_PER_TTL: u32 = 3;
/// Idle leases are renewed at multiples of this interval.
const RENEWAL_TICK: Duration = Duration::from_millis(100);
/// A shorter wait is not rounded to [`RENEWAL_TICK`].
const ROUNDED_WAIT_MIN: Duration = Duration::from_millis(500);

/// The locks and leases of one member. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Locks(Arc<Parts>);

#[derive(Debug)]
struct Parts {
    coordinator: Coordinator,
    sessions: LeaseSessions,
    queues: LockQueues,
    work_queues: WeakTable<String, WorkQueue>,
    reserved: &'static str,
}

impl Locks {
    /// Creates the locks. The queues below the path `reserved` belong to a higher layer, whose `veto` can keep any lease
    /// from being renewed.
    pub fn new(coordinator: Coordinator, reserved: &'static str, veto: &'static Veto<'static>) -> Locks {
        Locks(Arc::new(Parts {
            sessions: LeaseSessions::new(coordinator.clone(), veto),
            queues: LockQueues::default(),
            work_queues: WeakTable::default(),
            reserved,
            coordinator,
        }))
    }

    /// Returns the sessions behind the leases.
    pub fn sessions(&self) -> &LeaseSessions {
        &self.0.sessions
    }

    /// Returns when a wait between two renewals ends. A long wait ends slightly early, together with those of other
    /// leases, so that their next renewals share one quorum round.
    pub fn renewal_time(&self, wait: Duration) -> Instant {
        let end = Instant::now() + wait;
        if wait < ROUNDED_WAIT_MIN {
            end
        } else {
            self.coordinator().replica().ticker().round_down(end, RENEWAL_TICK)
        }
    }

    fn coordinator(&self) -> &Coordinator {
        &self.0.coordinator
    }

    fn stat(&self, path: &str) -> Option<Stat> {
        self.coordinator().view().with_state(|state| state.peek(path).map(|(stat, _)| stat))
    }
}
