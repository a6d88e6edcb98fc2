//! Watches for callers without a session, such as a gRPC stream.

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{Position, Zxid};
use quorate_core::operations::request::{ReadRequest, WatchId, WatchKind};
use quorate_core::watches::WatcherId;
use quorate_state::sessions::outbox::{OutboxReader, Outgoing, client_outbox};

use crate::Coordinator;

/// Receives the events of a set of watches. Dropping the watcher removes the watches.
pub struct Watcher {
    coordinator: Coordinator,
    id: WatcherId,
    reader: OutboxReader,
}

impl Watcher {
    /// Creates a watcher for `identities`. It fails with `NoAuth` if they may not read a watched node.
    pub fn new(coordinator: &Coordinator, identities: Vec<Identity>) -> Watcher {
        let overflows = &coordinator.metrics().slow_clients_disconnected;
        let backlog = coordinator.backlog().for_client(coordinator.authorizer().payer_of(&identities));
        let (sender, reader) = client_outbox(Some(overflows), backlog);
        let id = coordinator.local().add_watcher(sender, identities);
        coordinator.local().report_denials(id, ErrorKind::NoAuth);
        Watcher { coordinator: coordinator.clone(), id, reader }
    }

    /// Adds a watch, and returns the zxid of the last transaction applied before the watch took effect.
    ///
    /// # Errors
    /// The same as an `AddWatch` request.
    pub fn add(&self, request: &ReadRequest) -> Result<Zxid, Error> {
        self.coordinator.local().watch(self.id, request)
    }

    /// Like [`Watcher::add`], for all later changes at or below `path`, without their values.
    pub fn add_subtree(&self, id: WatchId, path: &str) -> Result<Zxid, Error> {
        let kind = WatchKind::Recursive;
        self.add(&ReadRequest::AddWatch { id, path: path.into(), kind, since: None, with_value: false })
    }

    /// Waits for events, and returns up to `limit` of them.
    ///
    /// # Errors
    /// The reason why the member closed the watcher: the caller consumed events too slowly, or the member is
    /// stale or stopping.
    pub async fn take(&mut self, limit: usize) -> Result<Vec<Outgoing>, Error> {
        self.reader.take(limit).await
    }

    /// Returns the position (zxid and event index) up to which the caller has received all watch events, or
    /// `None` while events are still queued.
    pub fn delivered_through(&self) -> Option<Position> {
        self.coordinator.local().delivered_through(self.id)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.coordinator.local().remove_watcher(self.id);
    }
}
