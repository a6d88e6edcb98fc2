//! Finds the contender that a waiter must wait for, at a cost that does not grow with the lock's queue.
//!
//! Other recipes name their contenders differently, so only the whole queue shows who is first. But no contender joins
//! in front of another. One listing therefore serves all of this member's waiters that it contains.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::command::CONTENDER;
use quorate_core::operations::contenders::{self, Sharing};
use quorate_core::operations::reply::children_or_empty;
use quorate_core::operations::request::{ChildFields, ReadRequest};
use quorate_core::state::{Caller, State};
use quorate_core::tree::path::join;
use quorate_runtime::weak_table::WeakTable;

use super::contenders::Contender;
use super::line::Line;

/// How many numbers below its own a new waiter tries before it lists the whole queue.
const NEIGHBOURS: u32 = 16;

/// The queues of the locks that have a waiter on this member.
#[derive(Debug, Default)]
pub(crate) struct LockQueues(WeakTable<String, LockQueue>);

#[derive(Debug, Default)]
pub(super) struct LockQueue {
    listing: Mutex<Listing>,
    /// The readers and semaphore's contenders that wait. They get their turns in order, so only the first watches the queue.
    pub(super) sharers: Line,
}

#[derive(Debug, Default)]
struct Listing {
    zxid: Zxid,
    /// The numbers and names of the contenders at `zxid`. Some may have left since.
    contenders: BTreeSet<(u32, String)>,
}

impl LockQueues {
    /// Returns the queue of the lock at `path`. Its listing is shared for as long as a waiter keeps the result.
    pub(super) fn of(&self, path: &str) -> Arc<LockQueue> {
        self.0.get_or_create(path.into(), LockQueue::default)
    }
}

impl LockQueue {
    /// Returns the path of a contender shortly before `own`, or `None` if there is none. Ignores ACLs and roles.
    pub(super) fn predecessor(&self, state: &State, own: &Contender) -> Result<Option<String>, Error> {
        if state.child_count(&own.lock) <= 1 {
            return Ok(None);
        }
        let mut listing = self.listing.lock();
        // A listing from before `own` joined may lack its predecessor.
        if listing.zxid < own.token {
            let numbers = (own.number.saturating_sub(NEIGHBOURS)..own.number).rev();
            let mut neighbours = numbers.map(|number| join(&own.lock, &format!("{CONTENDER}{number:010}")));
            if let Some(path) = neighbours.find(|path| state.peek(path).is_some()) {
                return Ok(Some(path));
            }
            *listing = Listing::read(state, &own.lock)?;
        }
        while let Some(earlier) = listing.contenders.range(..(own.number, String::new())).next_back().cloned()
        {
            let path = join(&own.lock, &earlier.1);
            if state.peek(&path).is_some() {
                return Ok(Some(path));
            }
            listing.contenders.remove(&earlier);
        }
        Ok(None)
    }

    /// Returns no path if `own` holds the lock that it shares. Otherwise one of the returned contenders must leave first.
    pub(super) fn blockers(
        &self,
        state: &State,
        own: &Contender,
        sharing: Sharing,
    ) -> Result<Vec<String>, Error> {
        let mut listing = self.listing.lock();
        // An outdated listing still has the front of the queue, which suffices to show that `own` must wait.
        let blockers = listing.blockers(state, own, sharing)?;
        if !blockers.is_empty() || listing.zxid >= own.token {
            return Ok(blockers);
        }
        *listing = Listing::read(state, &own.lock)?;
        listing.blockers(state, own, sharing)
    }
}

impl Listing {
    fn blockers(&mut self, state: &State, own: &Contender, sharing: Sharing) -> Result<Vec<String>, Error> {
        let mut front = Vec::new();
        let mut departed = Vec::new();
        let mut must_wait = false;
        for earlier @ (_, name) in self.contenders.range(..(own.number, String::new())) {
            let path = join(&own.lock, name);
            let Some((_, data)) = state.peek(&path) else {
                departed.push(earlier.clone());
                continue;
            };
            let data = data.unwrap_or_default();
            if let (Sharing::Permits(permits), true) = (sharing, front.is_empty()) {
                contenders::check_permits(&own.lock, permits, data)?;
            }
            must_wait = sharing.waits_for(front.len(), name, data);
            front.push(path);
            if must_wait {
                break;
            }
        }
        for contender in &departed {
            self.contenders.remove(contender);
        }
        Ok(if must_wait { front } else { Vec::new() })
    }

    fn read(state: &State, lock: &str) -> Result<Listing, Error> {
        let superuser = Caller { identities: &[Identity::superuser()], session: None };
        let children =
            children_or_empty(state.read(&ReadRequest::list(lock, ChildFields::NAME), &superuser))?;
        let queue = contenders::in_order(children.into_iter().map(|child| child.name), |name| name);
        Ok(Listing { zxid: state.zxid(), contenders: queue.into_iter().collect() })
    }
}
