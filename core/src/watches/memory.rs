//! Estimates the memory that watches take, and limits it for each client and in total.
//!
//! Clients are identified by IP address, so that a client cannot evade its limit by opening more connections.
//! Watches that belong to no client, such as the server's internal ones, are not counted.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{WatcherId, Watches};
use crate::error::{Error, ErrorKind};

/// The approximate memory in bytes that one watch takes in the by-path and by-connection indexes together,
/// excluding its path.
const WATCH_OVERHEAD: usize = 512;

/// Tracks and limits the estimated memory use of watches, per client and in total.
#[derive(Debug, Default)]
pub(super) struct WatchMemory {
    /// The memory limits in bytes, as (all clients together, each client). `None` means unlimited.
    limits: Option<(usize, usize)>,
    clients: BTreeMap<WatcherId, IpAddr>,
    by_client: BTreeMap<IpAddr, usize>,
    total: usize,
}

impl WatchMemory {
    pub(super) fn charge(&mut self, watcher: WatcherId, path: &str) {
        let Some(client) = self.clients.get(&watcher) else { return };
        *self.by_client.entry(*client).or_default() += cost(path);
        self.total += cost(path);
    }

    pub(super) fn release(&mut self, watcher: WatcherId, path: &str) {
        let Some(client) = self.clients.get(&watcher) else { return };
        let used = self.by_client.get_mut(client).expect("the watch was charged when it was added");
        *used -= cost(path);
        if *used == 0 {
            self.by_client.remove(client);
        }
        self.total -= cost(path);
    }

    pub(super) fn forget(&mut self, watcher: WatcherId) {
        self.clients.remove(&watcher);
    }
}

impl Watches {
    /// Sets how many bytes of memory watches may use: `total` for all clients together, and `per_client` for
    /// each client.
    pub fn limit_memory(&mut self, total: usize, per_client: usize) {
        self.memory.limits = Some((total, per_client));
    }

    /// Charges a connection's watches to `client`. Must be called before the connection has a watch.
    pub fn set_client(&mut self, watcher: WatcherId, client: IpAddr) {
        self.memory.clients.insert(watcher, client);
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
        let Some(((total, per_client), client)) = memory.limits.zip(memory.clients.get(&watcher)) else {
            return Ok(());
        };
        let more: usize = paths.into_iter().map(cost).sum();
        let (kind, owner, limit) = if memory.by_client.get(client).unwrap_or(&0) + more > per_client {
            (ErrorKind::TooLarge, client.to_string(), per_client)
        } else if memory.total + more > total {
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
