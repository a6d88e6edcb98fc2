//! Wakes a call that waits for a lock or a shard.

use std::collections::BTreeSet;

use quorate_coordination::Coordinator;
use quorate_coordination::outbox::Outgoing;
use quorate_coordination::watcher::Watcher;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::request::WatchId;

/// The maximum number of watch events that one wake-up consumes.
pub(crate) const EVENTS_MAX: usize = 4096;

/// Returns whether `error` reports a limit, which a later attempt may no longer meet.
pub fn is_limit(error: &Error) -> bool {
    matches!(
        error.kind,
        ErrorKind::QuotaExceeded | ErrorKind::Throttled | ErrorKind::Overloaded | ErrorKind::TooLarge
    )
}

/// Wakes a call when one of some subtrees changes.
pub struct Changes {
    watcher: Watcher,
    paths: BTreeSet<String>,
    /// The limit that has kept a subtree from being watched.
    pub shortage: Option<Error>,
}

impl Changes {
    /// Starts without a subtree.
    pub fn new(coordinator: &Coordinator, identities: &[Identity]) -> Changes {
        Changes {
            watcher: Watcher::new(coordinator, identities.to_vec()),
            paths: BTreeSet::new(),
            shortage: None,
        }
    }

    /// Adds a subtree, unless the caller has reached a limit on watches. A renewal must work without one.
    pub fn watch(&mut self, path: &str) -> Result<(), Error> {
        if !self.paths.insert(path.into()) {
            return Ok(());
        }
        let id = WatchId(self.paths.len() as u64);
        let Err(error) = self.watcher.add_subtree(id, path) else { return Ok(()) };
        if !is_limit(&error) {
            return Err(error);
        }
        self.shortage = Some(error);
        Ok(())
    }

    /// Fails unless all subtrees are watched. A call that has no deadline would otherwise never wake.
    pub fn check_complete(&self) -> Result<(), Error> {
        self.shortage.clone().map_or(Ok(()), Err)
    }

    /// Waits for changes, and returns their events.
    pub async fn next(&mut self) -> Result<Vec<Outgoing>, Error> {
        self.watcher.take(EVENTS_MAX).await
    }
}
