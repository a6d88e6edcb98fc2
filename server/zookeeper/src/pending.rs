//! A connection's queue of pending requests. Each entry says how to encode the matching response.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_coordination::client_memory::IDLE_QUEUE_CAPACITY;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::requests::ResponseType;

/// A request that is waiting for its response.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub xid: i32,
    pub response_type: ResponseType,
    /// Whether the connection closes after the response to this request.
    pub is_last: bool,
    /// If set, the response header carries this value instead of the current zxid: 0 for an authentication
    /// request, or −1 for an unknown operation.
    pub zxid: Option<i64>,
    /// When the request was received.
    pub since: Instant,
}

/// The pending requests, in order. The connection's reader pushes them and its writer pops them.
#[derive(Clone, Default)]
pub(super) struct PendingRequests(Arc<Shared>);

#[derive(Default)]
struct Shared {
    pending: Mutex<VecDeque<PendingRequest>>,
    taken: Notify,
}

impl PendingRequests {
    pub fn push(&self, request: PendingRequest) {
        self.0.pending.lock().push_back(request);
    }

    pub fn take(&self) -> Option<PendingRequest> {
        let mut pending = self.0.pending.lock();
        let request = pending.pop_front();
        if pending.is_empty() {
            pending.shrink_to(IDLE_QUEUE_CAPACITY);
            self.0.taken.notify_one();
        }
        request
    }

    /// Returns whether the connection ends after the last pending response.
    pub fn is_closing(&self) -> bool {
        self.0.pending.lock().back().is_some_and(|request| request.is_last)
    }

    /// Waits until no request is pending. Supports only one waiter at a time.
    pub async fn wait_empty(&self) {
        while !self.0.pending.lock().is_empty() {
            self.0.taken.notified().await;
        }
    }
}
