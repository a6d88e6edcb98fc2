//! A bounded FIFO queue for a connection's replies and events.
//!
//! [`crate::local_state`] pushes under its lock and never waits. The frontend's writer takes messages in
//! batches. If a client reads too slowly, its queue overflows and closes with `Overloaded`. The frontend then
//! closes the connection, and the client can resume its session. A frontend that is blocked writing to such a
//! client detects the overflow with [`OutboxSignal::closed`]. While the member's [`Backlog`] is full, much
//! lower limits apply.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use prometheus::IntCounter;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{Position, WriteNumber, Zxid};
use quorate_core::operations::reply::{Child, ReadReply, ReadResult, WriteReply, WriteResult};
use quorate_core::watches::change::WatchEvent;
use tokio::sync::Notify;

use super::shared_events::{EventCursor, weight_of_event};
use crate::client_memory::{Backlog, BacklogShare, IDLE_QUEUE_CAPACITY, SHORT_QUEUE_BYTES};
pub use crate::local_state::{Encoding, SharedRead};

/// The estimated bytes of a queued message, without its paths, data and lists.
pub(super) const MESSAGE_BYTES: usize = 128;
/// The estimated bytes of each result in a transaction's reply, without its path.
const WRITE_RESULT_BYTES: usize = 128;
/// The estimated bytes of each element of a list in a read's reply, without its names and data.
const ELEMENT_BYTES: usize = 64;

/// Maximum number of queued messages. Beyond this, the connection is closed.
const MESSAGES_MAX: usize = 256 * 1024;
/// Maximum estimated bytes of queued messages. Beyond this, the connection is closed.
const BYTES_MAX: usize = 64 << 20;

/// The maximum number of queued messages while the member's memory budget for client queues is exhausted.
/// During that time, a connection is closed if a watch event takes its queue over this limit.
const SHORT_MESSAGES_MAX: usize = 1024;

/// A client's reads are served only while its outbox holds fewer bytes than this. Events and replies to
/// writes are not subject to this limit.
const READ_BYTES_MAX: usize = 8 << 20;
/// A client's reads are served only while its outbox holds fewer messages than this.
const READ_MESSAGES_MAX: usize = 32 * 1024;

/// The number of bytes in a connection's outbox (its outgoing queue) that are reserved for the replies to
/// reads already in progress. The outbox can hold [`BYTES_MAX`], but new reads are paused at
/// [`READ_BYTES_MAX`], which leaves at least this much space.
pub const RESERVED_REPLY_BYTES: usize = 48 << 20;

/// The target size in bytes of a batch from [`OutboxReader::take`]. No more messages are added once the batch
/// reaches this size.
const TAKE_BYTES: usize = 1 << 20;

/// A message queued for a client.
#[derive(Debug)]
pub enum Outgoing {
    /// The reply to a numbered write.
    Write {
        /// The number of the write.
        number: WriteNumber,
        /// The write's result.
        reply: WriteReply,
    },
    /// The reply to a read.
    Read {
        /// The request id chosen by the client.
        xid: u64,
        /// The read's result.
        reply: ReadReply,
    },
    /// The reply to a read, with a result that is shared with other connections instead of copied. It is
    /// queued only if the reader has called [`OutboxReader::accept_shared_reads`].
    SharedRead {
        /// The request id chosen by the client.
        xid: u64,
        /// The zxid at which the read was served.
        zxid: Zxid,
        /// The read's result.
        shared: Arc<SharedRead>,
    },
    /// A watch fired.
    Event(WatchEvent),
    /// A heartbeat response. It means that the leader received the heartbeat, and afterwards confirmed with a
    /// quorum that it was still the leader.
    Heartbeat {
        /// The sequence number chosen by the client.
        sequence: u64,
        /// The last zxid applied on this member.
        zxid: Zxid,
        /// A position in the stream of watch events. All of the connection's events up to this position were
        /// queued before this message.
        delivered_through: Position,
    },
}

/// The result of pushing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pushed {
    /// The queue was empty, so its reader may need to be woken.
    First,
    /// Other messages are queued before this one, or a wake-up is already pending.
    Queued,
    /// The queue is closed.
    Closed,
}

/// The sending end of the queue. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Outbox {
    shared: Arc<Shared>,
}

/// The receiving end, owned by the frontend's writer. Dropping it closes the queue.
#[derive(Debug)]
pub struct OutboxReader {
    shared: Arc<Shared>,
}

/// Waits for an outbox to become readable or closed, without consuming messages.
#[derive(Clone, Debug)]
pub struct OutboxSignal {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    queue: Mutex<Queue>,
    /// The metric that counts outbox overflows.
    overflows: Option<IntCounter>,
    backlog: Backlog,
    accepts_shared_reads: AtomicBool,
    ready: Notify,
    /// Notified when the queue is closed.
    closed: Notify,
    /// Notified whenever the reader takes messages.
    taken: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    entries: VecDeque<Entry>,
    /// The number of messages in `entries`.
    messages: usize,
    bytes: usize,
    /// The part of `bytes` that belongs to read results and events shared with other connections. Those are
    /// charged to the member-wide backlog separately, so this queue does not charge them again.
    shared_bytes: usize,
    share: BacklogShare,
    /// Whether a caller of [`Outbox::push_quietly`] has queued a message and has yet to wake the reader.
    wake_is_due: bool,
    closed: Option<End>,
}

#[derive(Debug)]
enum Entry {
    Message(Outgoing),
    Events(EventCursor),
}

impl Queue {
    fn push(&mut self, entry: Entry) {
        let (messages, bytes, shared_bytes) = match &entry {
            Entry::Message(message) => (1, weight(message), shared_weight(message)),
            Entry::Events(events) => (events.count(), events.weight(), events.weight() - events.own_weight()),
        };
        self.messages += messages;
        self.bytes += bytes;
        self.shared_bytes += shared_bytes;
        self.entries.push_back(entry);
    }

    fn pop(&mut self) -> Option<Outgoing> {
        let (message, shared_bytes) = match self.entries.pop_front()? {
            Entry::Message(message) => {
                let shared_bytes = shared_weight(&message);
                (message, shared_bytes)
            }
            Entry::Events(events) => {
                let own_bytes = events.own_weight();
                let (event, rest) = events.split_first();
                let message = Outgoing::Event(event);
                let mut shared_bytes = weight(&message);
                match rest {
                    Some(rest) => self.entries.push_front(Entry::Events(rest)),
                    // The cursor itself was not shared, and goes with its last event.
                    None => shared_bytes -= own_bytes,
                }
                (message, shared_bytes)
            }
        };
        self.messages -= 1;
        self.bytes -= weight(&message);
        self.shared_bytes -= shared_bytes;
        Some(message)
    }

    /// Charges the backlog with the bytes that this queue does not share.
    fn update_share(&mut self) {
        self.share.set(self.bytes - self.shared_bytes);
    }

    fn clear(&mut self) {
        self.entries = VecDeque::new();
        self.messages = 0;
        self.bytes = 0;
        self.shared_bytes = 0;
        self.share.set(0);
    }
}

/// How a connection ends after its queued messages have been taken.
#[derive(Clone, Debug)]
enum End {
    /// The client closed the connection gracefully.
    Finished,
    /// The server closes the connection with this error.
    Failed(Error),
}

/// Creates a client connection's outbox. The size of its messages is charged to `backlog`, the member-wide
/// total of queued bytes. `overflows` is incremented if the outbox overflows.
pub fn client_outbox(overflows: Option<&IntCounter>, backlog: Backlog) -> (Outbox, OutboxReader) {
    let shared = Arc::new(Shared {
        overflows: overflows.cloned(),
        queue: Mutex::new(Queue { share: backlog.share(0), ..Queue::default() }),
        backlog,
        accepts_shared_reads: AtomicBool::new(false),
        ready: Notify::new(),
        closed: Notify::new(),
        taken: Notify::new(),
    });
    (Outbox { shared: shared.clone() }, OutboxReader { shared })
}

impl Outbox {
    /// Queues a message. Returns false if the queue is closed, including when this message overflows it.
    pub fn push(&self, message: Outgoing) -> bool {
        let pushed = self.enqueue(Entry::Message(message), false);
        if pushed == Pushed::First {
            self.shared.ready.notify_one();
        }
        pushed != Pushed::Closed
    }

    /// Queues a message without waking the reader. After [`Pushed::First`], call [`Outbox::wake`] soon.
    pub fn push_quietly(&self, message: Outgoing) -> Pushed {
        self.enqueue(Entry::Message(message), true)
    }

    /// Like [`Outbox::push_quietly`], but queues a list of events that is shared with other connections. Each
    /// event counts as one message towards this queue's limits, and the reader receives it as a separate
    /// message.
    pub(crate) fn push_events_quietly(&self, events: EventCursor) -> Pushed {
        self.enqueue(Entry::Events(events), true)
    }

    fn enqueue(&self, entry: Entry, quietly: bool) -> Pushed {
        let mut queue = self.shared.queue.lock();
        if queue.closed.is_some() {
            return Pushed::Closed;
        }
        let is_first = queue.entries.is_empty() && !queue.wake_is_due;
        queue.wake_is_due |= is_first && quietly;
        let is_event = matches!(entry, Entry::Message(Outgoing::Event(_)) | Entry::Events(_));
        queue.push(entry);
        queue.update_share();
        let excess = if queue.messages > MESSAGES_MAX || queue.bytes > BYTES_MAX {
            Some(format!("over {MESSAGES_MAX} messages or {BYTES_MAX} bytes are queued"))
        } else if is_event && queue.messages > SHORT_MESSAGES_MAX && self.shared.backlog.is_full() {
            Some(format!("over {SHORT_MESSAGES_MAX} messages are queued, and client_memory_mb is used up"))
        } else {
            None
        };
        if let Some(excess) = excess {
            queue.clear();
            let detail = format!("client reads too slowly: {excess}");
            queue.closed = Some(End::Failed(Error::new(ErrorKind::Overloaded, detail)));
            drop(queue);
            self.shared.overflows.iter().for_each(IntCounter::inc);
            self.end();
            return Pushed::Closed;
        }
        if is_first { Pushed::First } else { Pushed::Queued }
    }

    /// Wakes the reader.
    pub fn wake(&self) {
        self.shared.queue.lock().wake_is_due = false;
        self.shared.ready.notify_one();
    }

    /// Wakes all waiting tasks, because the queue is closed.
    fn end(&self) {
        self.wake();
        self.shared.closed.notify_one();
        self.shared.taken.notify_one();
    }

    /// Closes the queue. The reader receives the queued messages and then `reason`.
    pub fn close(&self, reason: Error) {
        self.shared.queue.lock().closed.get_or_insert(End::Failed(reason));
        self.end();
    }

    /// Closes the queue gracefully. The reader still receives the queued messages.
    pub fn finish(&self) {
        self.shared.queue.lock().closed.get_or_insert(End::Finished);
        self.end();
    }

    /// Returns whether the queue is closed. It may still hold messages.
    pub fn is_closed(&self) -> bool {
        self.shared.queue.lock().closed.is_some()
    }

    /// Returns whether the queue is short enough to serve more of the client's reads. Events and replies to
    /// writes are queued even if this returns false.
    pub fn has_capacity(&self) -> bool {
        let queue = self.shared.queue.lock();
        // A closed queue discards new messages, so no caller needs to wait for it.
        queue.closed.is_some()
            || queue.bytes < SHORT_QUEUE_BYTES
            || (queue.bytes < READ_BYTES_MAX
                && queue.messages < READ_MESSAGES_MAX
                && !self.shared.backlog.is_full())
    }

    /// Returns the member-wide total of queued bytes, to which this connection's queues are charged.
    pub fn backlog(&self) -> &Backlog {
        &self.shared.backlog
    }

    /// Returns whether the queue's reader has opted in to receiving [`Outgoing::SharedRead`] messages.
    pub fn accepts_shared_reads(&self) -> bool {
        self.shared.accepts_shared_reads.load(Ordering::Relaxed)
    }

    /// Returns whether the queue has exceeded half of its message or byte limit.
    pub fn is_half_full(&self) -> bool {
        let queue = self.shared.queue.lock();
        let messages_max = if self.shared.backlog.is_full() { SHORT_MESSAGES_MAX } else { MESSAGES_MAX };
        queue.messages > messages_max / 2 || queue.bytes > BYTES_MAX / 2
    }

    /// Waits until the reader has taken messages since the last call, or the queue is closed. Only one task
    /// may wait.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn taken(&self) {
        self.shared.taken.notified().await;
    }

    /// Returns the number of queued messages.
    pub fn depth(&self) -> usize {
        self.shared.queue.lock().messages
    }
}

impl OutboxReader {
    /// Returns the counter of the bytes queued for all of this member's connections. Taking a message from
    /// this queue subtracts its bytes from the counter. The caller must charge those bytes again while the
    /// message is waiting to be sent.
    pub fn backlog(&self) -> &Backlog {
        &self.shared.backlog
    }

    /// Requests that large results are queued as [`Outgoing::SharedRead`].
    pub fn accept_shared_reads(&self) {
        self.shared.accepts_shared_reads.store(true, Ordering::Relaxed);
    }

    /// Waits for messages and returns up to `max` of them. Returns an empty batch after a graceful close.
    ///
    /// # Errors
    /// Returns the error with which the queue was closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn take(&mut self, max: usize) -> Result<Vec<Outgoing>, Error> {
        loop {
            let ready = self.shared.ready.notified();
            if let Some(taken) = self.shared.try_take(max) {
                return taken;
            }
            ready.await;
        }
    }

    /// Like [`OutboxReader::take`], but returns `None` instead of waiting.
    pub fn try_take(&mut self, max: usize) -> Option<Result<Vec<Outgoing>, Error>> {
        self.shared.try_take(max)
    }

    /// Removes the queued messages that `is_wanted` selects, ahead of the others. It must select no event.
    pub fn take_ahead(&mut self, is_wanted: impl Fn(&Outgoing) -> bool) -> Vec<Outgoing> {
        let mut queue = self.shared.queue.lock();
        if !queue.entries.iter().any(|entry| matches!(entry, Entry::Message(message) if is_wanted(message))) {
            return Vec::new();
        }
        let entries = std::mem::take(&mut queue.entries);
        queue.clear();
        let mut taken = Vec::new();
        for entry in entries {
            match entry {
                Entry::Message(message) if is_wanted(&message) => taken.push(message),
                entry => queue.push(entry),
            }
        }
        queue.update_share();
        self.shared.taken.notify_one();
        taken
    }

    /// Reports that the client is still reading from its socket, so that a slow client is not mistaken for a
    /// stalled one. Wakes the task that waits in [`Outbox::taken`].
    pub fn note_progress(&self) {
        self.shared.taken.notify_one();
    }

    /// Returns a handle for waiting until this queue has messages, without taking them. Take them afterwards
    /// with [`OutboxReader::try_take`].
    pub fn signal(&self) -> OutboxSignal {
        OutboxSignal { shared: self.shared.clone() }
    }
}

impl OutboxSignal {
    /// Waits until a message is queued or the queue is closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ready(&self) {
        loop {
            let ready = self.shared.ready.notified();
            {
                let queue = self.shared.queue.lock();
                if !queue.entries.is_empty() || queue.closed.is_some() {
                    return;
                }
            }
            ready.await;
        }
    }

    /// Waits until the queue is closed. It may still hold messages. Only one task may wait.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn closed(&self) {
        loop {
            let closed = self.shared.closed.notified();
            if self.shared.queue.lock().closed.is_some() {
                return;
            }
            closed.await;
        }
    }
}

impl Drop for OutboxReader {
    fn drop(&mut self) {
        let mut queue = self.shared.queue.lock();
        queue.clear();
        queue.closed.get_or_insert(End::Finished);
        drop(queue);
        self.shared.taken.notify_one();
    }
}

impl Shared {
    fn try_take(&self, max: usize) -> Option<Result<Vec<Outgoing>, Error>> {
        let mut queue = self.queue.lock();
        if !queue.entries.is_empty() {
            let capacity = queue.messages.min(max).min(TAKE_BYTES / MESSAGE_BYTES);
            let mut taken = Vec::with_capacity(capacity);
            let bytes_before = queue.bytes;
            while taken.len() < max
                && bytes_before - queue.bytes < TAKE_BYTES
                && let Some(message) = queue.pop()
            {
                taken.push(message);
            }
            queue.update_share();
            if queue.entries.is_empty() {
                queue.entries.shrink_to(IDLE_QUEUE_CAPACITY);
            }
            self.taken.notify_one();
            return Some(Ok(taken));
        }
        match &queue.closed {
            None => None,
            Some(End::Finished) => Some(Ok(Vec::new())),
            Some(End::Failed(reason)) => Some(Err(reason.clone())),
        }
    }
}

/// Estimates a message's memory use in bytes.
pub fn weight(message: &Outgoing) -> usize {
    let contents = match message {
        Outgoing::Read { reply, .. } => reply.result.as_ref().map_or_else(weight_of_error, weight_of_read),
        Outgoing::Write { reply, .. } => reply.result.as_ref().map_or_else(weight_of_error, weight_of_write),
        Outgoing::Event(event) => weight_of_event(event),
        Outgoing::SharedRead { shared, .. } => shared.weight,
        Outgoing::Heartbeat { .. } => 0,
    };
    MESSAGE_BYTES + contents
}

fn shared_weight(message: &Outgoing) -> usize {
    if let Outgoing::SharedRead { shared, .. } = message { shared.weight } else { 0 }
}

/// Estimates an error's size in bytes. Errors are counted because their detail text can contain a long path.
fn weight_of_error(error: &Error) -> usize {
    error.detail.len()
}

fn weight_of_write(result: &WriteResult) -> usize {
    match result {
        WriteResult::Created { path, .. } => path.len(),
        WriteResult::Multi(results) => {
            results.iter().map(|result| WRITE_RESULT_BYTES + weight_of_write(result)).sum()
        }
        _ => 0,
    }
}

/// Estimates a read result's memory use in bytes.
pub fn weight_of_read(result: &ReadResult) -> usize {
    match result {
        ReadResult::Data { data, .. } => data.as_ref().map_or(0, |data| data.len()),
        ReadResult::Children { children, .. } => {
            let of_child = |child: &Child| {
                ELEMENT_BYTES + child.name.len() + child.data.as_ref().map_or(0, |data| data.len())
            };
            children.iter().map(of_child).sum()
        }
        ReadResult::Multi(results) => results
            .iter()
            .map(|part| ELEMENT_BYTES + part.as_ref().map_or_else(weight_of_error, weight_of_read))
            .sum(),
        ReadResult::Ephemerals(paths) => paths.iter().map(String::len).sum(),
        ReadResult::Synced(path) => path.len(),
        ReadResult::Acl { acl, .. } => {
            acl.iter().map(|entry| ELEMENT_BYTES + entry.scheme.len() + entry.id.len()).sum()
        }
        ReadResult::Identities(identities) => {
            identities.iter().map(|identity| ELEMENT_BYTES + identity.scheme.len() + identity.id.len()).sum()
        }
        ReadResult::Sessions(sessions) => ELEMENT_BYTES * sessions.len(),
        _ => 0,
    }
}
