//! Remembers when locks changed hands. A contender's node shows only when it began to wait.
//!
//! A waiter gets the lock when the last contender before it leaves. Finding that waiter would scan the queue for each
//! departure, so this records the departures, and matches them to a holder when an operator asks.

use std::collections::BTreeMap;

use quorate_core::id::{Timestamp, Zxid};
use quorate_core::operations::command::queue_number;
use quorate_core::operations::contenders::{LockKind, curator_lease};
use quorate_core::state::{LockQueue, State};
use quorate_core::tree::path::{last_name, parent};
use quorate_core::tree::znode::Stat;
use quorate_core::watches::change::{Change, ChangeKind};

use super::LocalState;

/// The departures from each lock that still has children.
#[derive(Debug, Default)]
pub(super) struct HandOvers {
    /// For each lock, ordered both by token and by time.
    locks: BTreeMap<String, Vec<Departure>>,
    /// The state from which this member has seen all departures.
    first_zxid: Zxid,
    first_time: Timestamp,
}

#[derive(Debug)]
struct Departure {
    token: Zxid,
    time: Timestamp,
}

/// When a holder got its lock.
#[derive(Clone, Copy, Debug)]
pub struct Acquired {
    /// The holder has had the lock at least since this time.
    pub time: Timestamp,
    /// Whether it cannot have had it earlier.
    pub is_exact: bool,
}

impl HandOvers {
    pub(super) fn since(state: &State) -> HandOvers {
        HandOvers { locks: BTreeMap::new(), first_zxid: state.zxid(), first_time: state.time() }
    }

    pub(super) fn record(&mut self, state: &State, changes: &[Change]) {
        for change in changes.iter().filter(|change| change.kind == ChangeKind::Deleted) {
            self.locks.remove(&*change.path);
            let name = last_name(&change.path);
            if queue_number(name).or_else(|| curator_lease(name)).is_some() {
                self.depart(state, parent(&change.path), change.stat.czxid);
            }
        }
    }

    fn depart(&mut self, state: &State, lock: &str, token: Zxid) {
        let children = state.child_count(lock);
        if children == 0 {
            self.locks.remove(lock);
            return;
        }
        let departures = self.locks.entry(lock.into()).or_default();
        // Forget later contenders' departures. Each waiter behind them has also waited for this one, which left last.
        departures.truncate(departures.partition_point(|earlier| earlier.token < token));
        departures.push(Departure { token, time: state.time() });
        // Only the last departure before each contender matters. Dropping the others halves the list, so this is rare.
        if departures.len() > 2 * children
            && let Some(queue) = state.lock_queue(lock)
        {
            let successor =
                |left: &mut Departure| queue.contenders.partition_point(|node| node.stat.czxid < left.token);
            departures.reverse();
            departures.dedup_by_key(successor);
            departures.reverse();
        }
    }
}

impl LocalState {
    /// Returns when the `holder` of the lock at `path` got it. The caller keeps the state of `queue` locked.
    pub fn acquired(&self, path: &str, queue: &LockQueue<'_>, holder: &Stat) -> Acquired {
        // A holder has not waited if the queue has not changed since it came. Consul's clients never queue.
        if queue.changed == holder.czxid || queue.kind == LockKind::Consul {
            return Acquired { time: holder.ctime, is_exact: true };
        }
        let seen = &self.lock().hand_overs;
        let departures = seen.locks.get(path).map_or(&[][..], Vec::as_slice);
        match departures[..departures.partition_point(|left| left.token < holder.czxid)].last() {
            // A lock with several holders may have been granted before the last predecessor left.
            Some(left) if left.time > holder.ctime => {
                Acquired { time: left.time, is_exact: queue.kind == LockKind::Exclusive }
            }
            // The hand-over may have happened before this member's records begin.
            None if holder.czxid <= seen.first_zxid => Acquired { time: seen.first_time, is_exact: false },
            _ => Acquired { time: holder.ctime, is_exact: true },
        }
    }
}
