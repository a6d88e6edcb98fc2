//! The path of a write, from this member's queue to the leader's log.
//!
//! Commands wait in the `queue`, where the `fair_queue` orders them by tenant. The `proposer` takes them out. On a
//! follower it sends them to the leader (`forwarding`). On the leader, `admission` enforces rate quotas and
//! reserves, the `cluster_clock` timestamps them, and the `window` limits the entries `in_flight`.

mod admission;
pub(crate) mod cluster_clock;
mod fair_queue;
pub(crate) mod forwarding;
mod in_flight;
pub(crate) mod proposer;
pub(crate) mod queue;
pub mod throttle;
mod window;

use std::sync::atomic::AtomicBool;

use quorate_core::id::MemberId;
use quorate_state::proposal::Proposal;
use quorate_transport::rejection::Rejection;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use self::queue::ProposalQueue;

/// The maximum size of the commands batched into one log entry, in bytes. A larger command gets an entry of
/// its own.
const ENTRY_BYTES: usize = 512 << 10;

/// Commands that are proposed together, in order.
pub type Group = Vec<Proposal>;

/// The disk space and memory left on a member's machine. On the leader it limits writes. A greater value is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Capacity {
    // The order of the variants is part of the wire format.
    /// Free disk space and memory are both above their reserves.
    Sufficient,
    /// Memory is low: writes that grow the tree are rejected.
    LowMemory,
    /// Disk space is below the reserve: writes that grow the tree are rejected.
    LowDisk,
    /// The disk is almost full: nothing is proposed. Queued commands wait, and new calls are rejected.
    DiskFull,
}

/// The queue, and what the proposer shares with the callers that fill it.
pub(crate) struct Proposals {
    pub queue: ProposalQueue,
    /// A counter that increases whenever proposed commands may have been lost.
    pub lost: watch::Sender<u64>,
    /// Whether this machine is low on disk space or memory.
    pub capacity: watch::Sender<Capacity>,
    /// Why the leader currently rejects all writes, if it does.
    pub write_rejection: watch::Sender<Option<String>>,
    /// The earliest deadline of a command that this leader has appended and not yet applied.
    pub earliest_deadline: watch::Sender<Option<Instant>>,
    /// Whether this follower's last attempt to open a stream to the leader has failed.
    pub cannot_connect: AtomicBool,
}

impl Proposals {
    pub fn new(queue: ProposalQueue) -> Proposals {
        Proposals {
            queue,
            lost: watch::Sender::new(0),
            capacity: watch::Sender::new(Capacity::Sufficient),
            write_rejection: watch::Sender::new(None),
            earliest_deadline: watch::Sender::new(None),
            cannot_connect: AtomicBool::new(false),
        }
    }

    fn set_write_rejection(&self, why: Option<String>) {
        self.write_rejection.send_if_modified(|known| std::mem::replace(known, why) != *known);
    }

    fn note_lost(&self) {
        self.lost.send_modify(|count| *count += 1);
    }
}

/// Returns the error with which `leader` rejects proposals when its disk is almost full.
fn disk_full_rejection(leader: MemberId) -> Rejection {
    Rejection::DiskFull(format!(
        "free space on the leader, {leader}, is below a quarter of its reserve (disk_reserve_mb), so nothing \
         can be written; free up disk space on that member"
    ))
}
