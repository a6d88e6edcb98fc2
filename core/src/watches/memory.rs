//! Counts the watches of each [payer](Payer), and limits their estimated memory for each and in total.
//!
//! Watches without a payer, such as the server's internal ones, are not counted.

use std::collections::BTreeMap;

use super::{WatcherId, Watches};
use crate::access::teams::{Payer, Resource, Teams};
use crate::error::{Error, ErrorCause, ErrorKind};

/// The approximate memory in bytes that one watch takes in the by-path and by-connection indexes together,
/// excluding its path.
const WATCH_OVERHEAD: usize = 512;

/// The watches of one payer.
#[derive(Clone, Copy, Debug, Default)]
pub struct WatchUsage {
    /// Their number.
    pub count: usize,
    /// Their estimated memory.
    pub bytes: usize,
}

/// Tracks and limits the estimated memory use of watches, per payer and in total.
#[derive(Debug, Default)]
pub(super) struct WatchMemory {
    /// The memory limits in bytes, as (all clients together, each payer). `None` means unlimited.
    limits: Option<(usize, usize)>,
    payers: BTreeMap<WatcherId, Payer>,
    by_payer: BTreeMap<Payer, WatchUsage>,
    total: usize,
}

impl WatchMemory {
    pub(super) fn charge(&mut self, watcher: WatcherId, path: &str) {
        let Some(payer) = self.payers.get(&watcher) else { return };
        let used = self.by_payer.entry(payer.clone()).or_default();
        used.count += 1;
        used.bytes += cost(path);
        self.total += cost(path);
    }

    pub(super) fn release(&mut self, watcher: WatcherId, path: &str) {
        let Some(payer) = self.payers.get(&watcher) else { return };
        let used = self.by_payer.get_mut(payer).expect("the watch was charged when it was added");
        used.count -= 1;
        used.bytes -= cost(path);
        if used.count == 0 {
            self.by_payer.remove(payer);
        }
        self.total -= cost(path);
    }

    pub(super) fn forget(&mut self, watcher: WatcherId) {
        self.payers.remove(&watcher);
    }
}

impl Watches {
    /// Sets how many bytes of memory watches may use: `total` for all clients together, and `per_payer` for each.
    pub fn limit_memory(&mut self, total: usize, per_payer: usize) {
        self.memory.limits = Some((total, per_payer));
    }

    /// Charges a connection's present and future watches to `payer`.
    pub fn set_payer(&mut self, watcher: WatcherId, payer: Payer) {
        let watches = self.watchers.get(&watcher).into_iter().flatten();
        watches.clone().for_each(|watch| self.memory.release(watcher, &watch.path));
        self.memory.payers.insert(watcher, payer);
        watches.for_each(|watch| self.memory.charge(watcher, &watch.path));
    }

    /// Returns the usage of each payer that has a watch.
    pub fn by_payer(&self) -> &BTreeMap<Payer, WatchUsage> {
        &self.memory.by_payer
    }

    /// Checks that the budget of a connection's team allows `more` watches.
    ///
    /// # Errors
    /// [`ErrorKind::QuotaExceeded`], naming the team and its limit.
    pub fn check_budget(&self, watcher: WatcherId, more: usize, teams: &Teams) -> Result<(), Error> {
        let Some(payer @ Payer::Team(team)) = self.memory.payers.get(&watcher) else { return Ok(()) };
        let used = self.memory.by_payer.get(payer).map_or(0, |used| used.count);
        match teams.limit(team, Resource::Watches) {
            Some(limit) if (used + more) as u64 > limit => {
                Err(Resource::Watches.exceeded(team, limit).with_cause(ErrorCause::WatchLimit))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the connection `watcher` can add watches on `paths` without exceeding a memory limit.
    ///
    /// # Errors
    /// Returns [`ErrorKind::TooLarge`] if the watches would exceed the client's own limit, and
    /// [`ErrorKind::Overloaded`] if they would exceed the limit for all clients together.
    pub fn check_memory<'a>(
        &self,
        watcher: WatcherId,
        paths: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), Error> {
        let memory = &self.memory;
        let Some(((total, per_client), client)) = memory.limits.zip(memory.payers.get(&watcher)) else {
            return Ok(());
        };
        let more: usize = paths.into_iter().map(cost).sum();
        let (kind, owner, limit) =
            if memory.by_payer.get(client).map_or(0, |used| used.bytes) + more > per_client {
                (ErrorKind::TooLarge, client.to_string(), per_client)
            } else if memory.total + more > client.total_limit(total) {
                (ErrorKind::Overloaded, "all clients".to_owned(), total)
            } else {
                return Ok(());
            };
        let detail = format!(
            "cannot add the watch: the watches of {owner} would exceed {limit} bytes on this member; \
             remove watches or raise client_memory_mb"
        );
        Err(Error::new(kind, detail))
    }
}

fn cost(path: &str) -> usize {
    WATCH_OVERHEAD + path.len()
}
