//! Watches: persistent ones are streams, one-shot ones are futures. Dropping either removes the watch.
//!
//! session/watches.rs re-registers watches after a reconnect, and handles slow listeners.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quorate_core::id::{Position, Zxid};
use quorate_core::operations::request::{Consistency, ReadRequest, WatchId, WatchKind};
use quorate_core::tree::znode::Stat;
use quorate_core::watches::change::{EventBody, EventKind, Value};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::Stream;

use crate::calls::ResponseResult;
use crate::chroot::Chroot;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::pending::Pending;
use crate::session::watches::{WatchMessage, WatchSender};
use crate::session::{Access, Control, JobKind, ReadOrder, Session};

/// The default of [`WatchCall::capacity`].
const CAPACITY: usize = 1024;
/// The upper limit of [`WatchCall::capacity`].
const CAPACITY_MAX: usize = 1 << 24;

/// A change to a watched node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeEvent {
    /// The event's position in the total order of events. Pass it to `since` to resume after this event.
    pub position: Position,
    /// The kind of change.
    pub kind: EventKind,
    /// The node that changed; for `NodeChildrenChanged` the parent.
    pub path: String,
    /// The node's Stat after the change, or just before its deletion. For `NodeChildrenChanged`, the Stat of
    /// the changed child.
    pub stat: Stat,
    /// The node's data; `None` if the watch was registered without `with_value`.
    pub value: Option<Value>,
}

/// An item of a persistent watch's stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// A watched node changed.
    Node(NodeEvent),
    /// Events were lost, because the cluster no longer retains the changes since the watch's last event. To
    /// recover, read the watched nodes again. The read reflects all changes up to the given position, and the
    /// stream continues after that position.
    Gap(Position),
}

/// A call that registers a persistent watch. Returned by [`Client::watch`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct WatchCall<'a> {
    client: &'a Client,
    path: String,
    kind: WatchKind,
    since: Option<Position>,
    with_value: bool,
    capacity: usize,
    consistency: Consistency,
}

impl<'a> WatchCall<'a> {
    pub(crate) fn new(client: &'a Client, path: &str, kind: WatchKind) -> WatchCall<'a> {
        let path = client.chroot.to_server_path(path);
        let consistency = client.consistency;
        WatchCall { client, path, kind, since: None, with_value: false, capacity: CAPACITY, consistency }
    }

    /// Sets the consistency of the watch's starting point. Defaults to the client's setting. A linearizable
    /// watch never reports a change that was acknowledged before this call. A session-consistent watch may
    /// report such changes if its member lags. This setting is ignored if [`WatchCall::since`] is set.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Watches the node and all its descendants. A recursive watch reports no `NodeChildrenChanged` events.
    pub fn recursive(mut self) -> Self {
        self.kind = WatchKind::Recursive;
        self
    }

    /// Starts after `position` and replays the events since then. Use `Position::after(node.zxid)` to
    /// continue from a read without missing a change.
    pub fn since(mut self, position: Position) -> Self {
        self.since = Some(position);
        self
    }

    /// Includes the node's data in events. The cluster retains only small values for watches, so an event for
    /// a larger value carries `Value::NotKept`, and the caller must read the node.
    pub fn with_value(mut self) -> Self {
        self.with_value = true;
        self
    }

    /// Sets how many events the client buffers for this watch: 1,024 by default, 16 million at most. When the
    /// buffer is full, the watch pauses. Once the buffer is drained, the cluster replays the missed events.
    pub fn capacity(mut self, events: usize) -> Self {
        self.capacity = events.clamp(1, CAPACITY_MAX);
        self
    }

    /// Queues the watch's registration. The watch reports the changes of all writes that are sent after this
    /// call.
    ///
    /// # Errors
    /// Fails in the same cases as [`Client::watch`]. Also fails with [`Error::Overtaken`] if a reconnect
    /// interrupts the registration and a later write of this session has already been applied, because the
    /// watch would miss that write. This cannot happen if [`WatchCall::since`] is set.
    pub fn send(self) -> Pending<Watch> {
        self.queue(ReadOrder::Strict)
    }

    fn queue(self, order: ReadOrder) -> Pending<Watch> {
        let WatchCall { client, path, kind, since, with_value, capacity, consistency } = self;
        let (consistency, order) = match since {
            // A watch with an explicit start position gets the same events no matter when it is registered,
            // so it is always safe to retry.
            Some(_) => (Consistency::Session, ReadOrder::Relaxed),
            None => (consistency, order),
        };
        let request = ReadRequest::AddWatch { id: WatchId(0), path: path.clone(), kind, since, with_value };
        let (sender, listener) = listen(client, path, kind, since, with_value, capacity);
        let receiver = client.submit(JobKind::Read(request, consistency, order, Some(sender)));
        Pending::new(receiver, move |response| response.map(|_| Watch { listener, is_over: false }))
    }
}

impl IntoFuture for WatchCall<'_> {
    type Output = Result<Watch>;
    type IntoFuture = Pending<Watch>;

    fn into_future(self) -> Pending<Watch> {
        self.queue(ReadOrder::Relaxed)
    }
}

/// A persistent watch: a stream of events in zxid order, without loss or duplicates across reconnects and
/// sessions. The stream ends with an error when the [client's calls fail](Client), or it loses permission to watch.
///
/// A watch does not keep the session alive; a [`Client`] does.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::WatchEvent;
///
/// let mut watch = client.watch("/").recursive().await?;
/// client.create("/greeting", "hello").await?;
/// let event = watch.next().await.transpose()?;
/// assert!(matches!(event, Some(WatchEvent::Node(event)) if event.path == "/greeting"));
/// # Ok(())
/// # });
/// ```
#[derive(Debug)]
pub struct Watch {
    listener: Listener,
    is_over: bool,
}

impl Watch {
    /// Waits for the next event. After an error, the stream has ended and later calls return `None`.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may no longer read the node.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no event is lost.
    pub async fn next(&mut self) -> Option<Result<WatchEvent>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns whether the stream has, ready or already yielded, all events that earlier responses reflect.
    pub(crate) async fn is_current(&self) -> bool {
        self.listener.is_current(Zxid(0)).await
    }

    /// Returns a zxid up to which the stream has yielded all events, if none is ready. Heartbeats advance it.
    pub(crate) async fn yielded_through(&self) -> Option<Zxid> {
        let (respond, response) = oneshot::channel();
        self.listener.send_control(Control::Position(self.listener.key, respond));
        let position = response.await.ok()??;
        // The position may lie within its transaction.
        self.listener.queue.is_empty().then_some(Zxid(position.zxid.0.saturating_sub(1)))
    }
}

impl Stream for Watch {
    type Item = Result<WatchEvent>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let message = self.listener.poll(context);
        self.is_over = matches!(message, Poll::Ready(Err(_)));
        message.map(Some)
    }
}

/// A watch that fires once, registered by a read's `and_watch`.
///
/// # Cancel safety
/// Dropping it removes the watch.
#[derive(Debug)]
#[must_use = "dropping this future removes the watch"]
pub struct OneShot {
    listener: Listener,
}

impl OneShot {
    /// Returns whether an event or an error has arrived.
    pub(crate) fn has_fired(&self) -> bool {
        !self.listener.queue.is_empty() || self.listener.session.ended.get().is_some()
    }

    /// Returns true if the watched node is known to be unchanged up to the end of transaction `zxid`. Sends no
    /// request.
    pub(crate) async fn is_unchanged_through(&self, zxid: Zxid) -> bool {
        self.listener.is_current(zxid).await
    }
}

impl Future for OneShot {
    /// The event that fired the watch, or an error if the session ends first. The error is `WatchGap` if the
    /// cluster no longer retains the changes made while the client was disconnected, and so cannot determine
    /// whether the watch should have fired.
    type Output = Result<NodeEvent>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<NodeEvent>> {
        self.listener.poll(context).map(|message| match message? {
            WatchEvent::Node(event) => Ok(event),
            WatchEvent::Gap(_) => Err(Error::Protocol("unexpected gap event for a one-shot watch".into())),
        })
    }
}

/// A read that also registers a one-shot watch.
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct AndWatch<'a, T> {
    pub(crate) client: &'a Client,
    pub(crate) request: ReadRequest,
    /// A server path, with the chroot already applied.
    pub(crate) path: String,
    pub(crate) kind: WatchKind,
    pub(crate) consistency: Consistency,
    pub(crate) finish: fn(ResponseResult) -> Result<T>,
}

impl<T: 'static> AndWatch<'_, T> {
    /// Queues the read and its watch. The read does not see writes that are sent after this call, but those
    /// writes do trigger the watch.
    ///
    /// # Errors
    /// Fails if the read fails. The error is [`Error::Overtaken`] if a reconnect interrupts the read and a
    /// later write of this session has already been applied. After an error, no watch is registered.
    pub fn send(self) -> Pending<(T, OneShot)> {
        self.queue(ReadOrder::Strict)
    }

    fn queue(self, order: ReadOrder) -> Pending<(T, OneShot)> {
        let AndWatch { client, request, path, kind, consistency, finish } = self;
        let (sender, listener) = listen(client, path, kind, None, false, 1);
        let receiver = client.submit(JobKind::Read(request, consistency, order, Some(sender)));
        Pending::new(receiver, move |response| Ok((finish(response)?, OneShot { listener })))
    }
}

impl<T: 'static> IntoFuture for AndWatch<'_, T> {
    type Output = Result<(T, OneShot)>;
    type IntoFuture = Pending<(T, OneShot)>;

    fn into_future(self) -> Pending<(T, OneShot)> {
        self.queue(ReadOrder::Relaxed)
    }
}

/// The receiving end of a watch.
#[derive(Debug)]
struct Listener {
    key: u64,
    queue: mpsc::Receiver<WatchMessage>,
    session: Arc<Session>,
    control: mpsc::WeakUnboundedSender<Control>,
    chroot: Chroot,
    with_value: bool,
}

fn listen(
    client: &Client,
    path: String,
    kind: WatchKind,
    since: Option<Position>,
    with_value: bool,
    capacity: usize,
) -> (WatchSender, Listener) {
    // One extra slot is reserved for the `Paused` notification.
    let (sender, queue) = mpsc::channel(capacity + 1);
    let key = client.handle.next_key();
    let listener = Listener {
        key,
        queue,
        session: client.chosen(Access::Read).into_owned(),
        control: client.handle.control.downgrade(),
        chroot: client.chroot.clone(),
        with_value,
    };
    (WatchSender { key, path, kind, since, with_value, queue: sender }, listener)
}

impl Listener {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchEvent>> {
        loop {
            return Poll::Ready(match ready!(self.queue.poll_recv(context)) {
                Some(WatchMessage::Event(body)) => Ok(WatchEvent::Node(self.event(&body))),
                Some(WatchMessage::Gap(position)) => Ok(WatchEvent::Gap(position)),
                Some(WatchMessage::Failed(error)) => Err(error),
                Some(WatchMessage::Paused) => {
                    self.send_control(Control::Resume(self.key));
                    continue;
                }
                // The queue was full when the session ended, so the task could not enqueue the error.
                None => Err(self.session.ended.get().cloned().unwrap_or(Error::Closed)),
            });
        }
    }

    fn event(&self, body: &EventBody) -> NodeEvent {
        NodeEvent {
            position: body.position,
            kind: body.kind,
            path: self.chroot.to_client_path(body.path.to_string()),
            stat: body.stat,
            value: self.with_value.then(|| body.value.clone()),
        }
    }

    async fn is_current(&self, through: Zxid) -> bool {
        let (respond, response) = oneshot::channel();
        self.send_control(Control::IsCurrent(self.key, through, respond));
        response.await.unwrap_or(false)
    }

    fn send_control(&self, control: Control) {
        // If the upgrade fails, the session has ended and the watch no longer exists.
        if let Some(sender) = self.control.upgrade() {
            let _ = sender.send(control);
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // Close the queue first. If the registration is still in flight, the task sees the closed queue when
        // the response arrives, and removes the watch then.
        self.queue.close();
        self.send_control(Control::Remove(self.key));
    }
}
