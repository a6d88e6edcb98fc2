//! The queue that carries a session's requests, in order, from the frontend (the protocol handler) that
//! decodes them to the task that serves the session.
//!
//! The queue is limited by count and by bytes. When it is full, the frontend stops reading from its socket,
//! which applies backpressure to the client without rejecting requests.

use std::sync::Arc;

use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::error::Error;
use quorate_core::id::{WriteNumber, Zxid};
use quorate_core::operations::command::Operation;
use quorate_core::operations::description::Steps;
use quorate_core::operations::request::{Consistency, ReadRequest, WatchKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::client_memory::{Backlog, BacklogShare, SHORT_QUEUE_BYTES};

/// Maximum number of queued requests. At this limit the frontend stops reading.
const REQUESTS_MAX: usize = 4096;
/// Maximum total bytes of queued requests. At this limit the frontend stops reading.
const BYTES_MAX: u32 = 8 << 20;
/// The minimum size in bytes of a large request. Large requests always count towards the queue's byte limit.
/// Smaller requests count only once the queue holds about `SHORT_QUEUE_BYTES`.
const LARGE: usize = 2 << 10;
/// The memory of a queued request, without its paths and values.
const REQUEST_OVERHEAD: usize = size_of::<(QueuedRequest, Incoming, OwnedSemaphorePermit, BacklogShare)>();

/// One request of a connected session.
#[derive(Debug)]
pub enum Incoming {
    /// A numbered write.
    Write {
        /// The write's number, consecutive within a session. The frontend assigns it if the client's protocol
        /// has no write numbers.
        number: WriteNumber,
        /// The client has received the replies to all writes up to this number.
        acknowledged: WriteNumber,
        /// The operation to apply.
        operation: Operation,
    },
    /// A read, or a change of this connection's watches.
    Read {
        /// The request id, echoed in the reply.
        xid: u64,
        /// The read to perform.
        request: ReadRequest,
        /// The required consistency level.
        consistency: Consistency,
    },
    /// Restores the watches of a previous connection (ZooKeeper's setWatches). Each watch fires immediately
    /// if it missed a change after `since`, and is otherwise registered again.
    Rearm {
        /// The request id, echoed in the reply.
        xid: u64,
        /// The last zxid that the client has seen.
        since: Zxid,
        /// The kind and path of each watch.
        watches: Vec<(WatchKind, String)>,
    },
    /// A client heartbeat. The response confirms that the leader has received the heartbeat.
    Heartbeat {
        /// The heartbeat's sequence number, echoed in the response.
        sequence: u64,
    },
    /// The connection has authenticated additional identities, which apply to later requests.
    Identified {
        /// The request id, echoed in the reply.
        xid: u64,
        /// The authenticated identities.
        identities: Vec<Identity>,
    },
    /// A request that the frontend could not decode. It is queued so that the error is returned in request
    /// order.
    Rejected {
        /// The request id, echoed in the reply.
        xid: u64,
        /// The error to return to the client.
        error: Error,
    },
}

/// A queued request. Its parts are boxed, because even an idle session's channel has space for 32 requests.
#[derive(Debug)]
pub struct QueuedRequest {
    /// The request.
    pub incoming: Box<Incoming>,
    /// Counts the request's bytes towards the queue's memory limit. Keep it until the request has been
    /// served.
    pub permit: RequestPermit,
}

/// Charges a request's bytes to its queue's limit and to the member-wide total of queued bytes, until dropped.
#[derive(Debug)]
pub struct RequestPermit {
    /// The request's shares of its queue's byte limit and of the member-wide total of queued bytes. `None`
    /// for a small request that is not counted.
    _charges: Option<Box<(OwnedSemaphorePermit, BacklogShare)>>,
}

/// The frontend's end of the queue.
#[derive(Clone, Debug)]
pub struct InboxSender {
    requests: mpsc::Sender<QueuedRequest>,
    capacity: Arc<Semaphore>,
    backlog: Backlog,
}

/// The receiving end of a session's request queue, owned by the task that serves the session.
pub type InboxReceiver = mpsc::Receiver<QueuedRequest>;

/// An error that means that the session no longer accepts requests. The client gets the reason through the
/// session's outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InboxClosed;

/// Creates a connection's inbox. The size of its requests is charged to `backlog`, the member-wide total of
/// queued bytes.
pub fn inbox(backlog: Backlog) -> (InboxSender, InboxReceiver) {
    let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
    (InboxSender { requests, capacity: Arc::new(Semaphore::new(BYTES_MAX as usize)), backlog }, receiver)
}

impl InboxSender {
    /// Queues a request, waiting for capacity if necessary.
    ///
    /// # Errors
    /// [`InboxClosed`] once the session's task has ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request is not queued.
    pub async fn send(&self, incoming: Incoming) -> Result<(), InboxClosed> {
        let incoming = Box::new(incoming);
        let bytes = REQUEST_OVERHEAD + weight(&incoming);
        let queued = REQUESTS_MAX - self.requests.capacity();
        let capacity = if bytes < LARGE && queued * bytes < SHORT_QUEUE_BYTES {
            None
        } else {
            // While the backlog is full, requests count for more, which keeps the queue short.
            let factor = if self.backlog.is_full() { BYTES_MAX as usize / SHORT_QUEUE_BYTES } else { 1 };
            // Cap the permits at the byte limit. Otherwise a request larger than the limit would wait
            // forever.
            let permits = u32::try_from(bytes.saturating_mul(factor)).unwrap_or(u32::MAX).min(BYTES_MAX);
            tokio::select! {
                capacity = self.capacity.clone().acquire_many_owned(permits) => {
                    Some(Box::new((capacity.map_err(|_| InboxClosed)?, self.backlog.share(bytes))))
                }
                () = self.requests.closed() => return Err(InboxClosed),
            }
        };
        let permit = RequestPermit { _charges: capacity };
        self.requests.send(QueuedRequest { incoming, permit }).await.map_err(|_| InboxClosed)
    }
}

/// Estimates a request's memory use in bytes.
fn weight(incoming: &Incoming) -> usize {
    match incoming {
        Incoming::Write { operation, .. } => weight_of_operation(operation),
        Incoming::Read { request, .. } => weight_of_read(request),
        Incoming::Rearm { watches, .. } => {
            watches.iter().map(|(_, path)| ELEMENT_OVERHEAD + path.len()).sum()
        }
        Incoming::Identified { identities, .. } => {
            identities.iter().map(|Identity { scheme, id }| ELEMENT_OVERHEAD + scheme.len() + id.len()).sum()
        }
        Incoming::Rejected { error, .. } => error.detail.len(),
        Incoming::Heartbeat { .. } => 0,
    }
}

/// Estimated overhead in bytes for each element of a request, such as an ACL entry or a multi operation.
const ELEMENT_OVERHEAD: usize = 128;

fn weight_of_operation(operation: &Operation) -> usize {
    if let Operation::Rejected(error) = operation {
        return error.detail.len();
    }
    let steps = operation.steps();
    let overhead = if matches!(steps, Steps::Single(_)) { 0 } else { ELEMENT_OVERHEAD };
    steps
        .map(|step| overhead + step.path.len() + step.data.map_or(0, <[u8]>::len) + weight_of_acl(step.acl))
        .sum()
}

fn weight_of_acl(acl: &[AclEntry]) -> usize {
    acl.iter().map(|entry| ELEMENT_OVERHEAD + entry.scheme.len() + entry.id.len()).sum()
}

fn weight_of_read(request: &ReadRequest) -> usize {
    match request {
        ReadRequest::Multi(requests) => {
            requests.iter().map(|request| ELEMENT_OVERHEAD + weight_of_read(request)).sum()
        }
        ReadRequest::List { path, after, .. } => path.len() + after.as_ref().map_or(0, String::len),
        ReadRequest::ListExcept { path, data } => path.len() + data.len(),
        ReadRequest::Ephemerals { prefix: path }
        | ReadRequest::Get { path, .. }
        | ReadRequest::Exists { path, .. }
        | ReadRequest::GetAcl { path }
        | ReadRequest::CountDescendants { path }
        | ReadRequest::Sync { path }
        | ReadRequest::AddWatch { path, .. }
        | ReadRequest::RemoveWatch { path, .. }
        | ReadRequest::CheckWatch { path, .. } => path.len(),
        ReadRequest::WhoAmI | ReadRequest::Sessions => 0,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_core::id::WriteNumber;

    use super::*;

    fn write(bytes: usize) -> Incoming {
        let data = Some(Bytes::from(vec![0; bytes]));
        let operation = Operation::SetData { path: "/a".into(), data, version: -1 };
        Incoming::Write { number: WriteNumber(1), acknowledged: WriteNumber(0), operation }
    }

    #[tokio::test(start_paused = true)]
    async fn large_requests_wait_until_capacity_is_released() {
        let (sender, mut receiver) = inbox(Backlog::default());
        for _ in 0..7 {
            sender.send(write(1 << 20)).await.expect("the queue has capacity");
        }
        let timeout = std::time::Duration::from_secs(60);
        let mut next = std::pin::pin!(sender.send(write(1 << 20)));
        assert!(
            tokio::time::timeout(timeout, &mut next).await.is_err(),
            "the eighth request exceeds the 8 MiB limit"
        );
        drop(receiver.recv().await);
        next.await.expect("capacity was released");
    }

    #[tokio::test(start_paused = true)]
    async fn small_requests_count_towards_the_backlog_once_they_pile_up() {
        let backlog = Backlog::new(1 << 20);
        let (sender, _receiver) = inbox(backlog.clone());
        let timeout = std::time::Duration::from_secs(60);
        let mut queued = 0;
        while tokio::time::timeout(timeout, sender.send(write(1_500))).await.is_ok() {
            queued += 1;
        }
        assert!(backlog.is_full() && queued < 1_000, "{queued} requests are queued");
    }

    #[tokio::test(start_paused = true)]
    async fn ten_thousand_inboxes_stay_small_while_the_backlog_is_full() {
        let backlog = Backlog::new(1 << 20);
        let _unsent = backlog.share(2 << 20);
        let (sender, _receiver) = inbox(backlog);
        let timeout = std::time::Duration::from_secs(60);
        let mut bytes = 0;
        while tokio::time::timeout(timeout, sender.send(write(100))).await.is_ok() {
            bytes += REQUEST_OVERHEAD + 100;
        }
        assert!(bytes > 0 && bytes * 10_000 < 200 << 20, "one inbox holds {bytes} bytes");
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_sender_fails_when_the_receiver_is_dropped() {
        let (sender, receiver) = inbox(Backlog::default());
        sender.send(write(100 << 20)).await.expect("an empty queue accepts a request of any size");
        let waits = sender.send(write(1 << 20));
        let ends = async { drop(receiver) };
        assert_eq!(tokio::join!(waits, ends).0, Err(InboxClosed));
    }
}
