//! Recipes: coordination primitives built from nodes, watches and transactions. Each recipe has its own file.
//!
//! - [`Lock`], [`ReadWriteLock`], [`Semaphore`], [`Election`]: mutual exclusion and leader election, with
//!   fencing tokens;
//! - [`Barrier`], [`DoubleBarrier`]: processes wait for a signal, or for each other;
//! - [`Queue`], [`Counter`]: a work queue and an atomic counter;
//! - [`Group`], [`KeptNode`], [`TreeCache`]: group membership, an ephemeral node that returns, and an in-memory copy of a subtree.
//!
//! Locks and elections share contender.rs: each waiter is an ephemeral sequential node, whose czxid is its
//! fencing token. A lost response leaves no orphaned node, because the session applies retried writes exactly
//! once. A release is retried until it succeeds or the session ends. If a recipe creates the parent of its
//! contenders, the cluster deletes that node when it is unused ([`CreateMode::LOCK`](crate::CreateMode::LOCK)).

mod barrier;
mod contender;
mod counter;
mod delivery;
mod double_barrier;
mod election;
mod group;
mod kept_node;
mod line;
mod lock;
mod monitored;
mod nearest;
mod queue;
mod read_write_lock;
mod resumable;
mod retries;
mod semaphore;
mod tree_cache;
mod turn;

pub use barrier::Barrier;
pub(crate) use contender::require_stat;
pub use counter::Counter;
pub use delivery::Delivery;
pub use double_barrier::{DoubleBarrier, DoubleBarrierGuard};
pub use election::{Election, Leader, LeaderObserver, Leadership};
pub use group::{Group, GroupObserver, Member, Membership};
pub use kept_node::KeptNode;
pub(crate) use line::Lines;
pub use lock::{Lock, LockGuard};
pub use monitored::MonitoredGuard;
pub use queue::{Item, Queue};
pub use read_write_lock::{ReadGuard, ReadWriteLock, WriteGuard};
pub use semaphore::{Permit, Semaphore};
pub use tree_cache::{CacheChange, CacheUpdate, CachedNode, TreeCache};

/// Returns the path of a recipe's node. An empty `parent`, as from an unset variable, must not stand for the root.
fn child_path(parent: &str, name: &str) -> crate::Result<String> {
    if parent.is_empty() {
        return Err(crate::Error::BadArguments("path: must not be empty".into()));
    }
    Ok(quorate_core::tree::path::join(parent, name))
}
