//! The client-side state of a session's watches. Each watch has a listener (the receiver that the application
//! reads events from) and a position, which records how far it has got in the cluster's event stream.
//!
//! Invariants:
//! - a watch's position advances only when an event is queued for its listener, or when the server reports
//!   that it has no events up to a later position. Re-registering the watch at its position therefore neither
//!   loses nor repeats an event;
//! - a watch pauses when its listener's bounded queue is full. Once the listener has emptied the queue, the
//!   watch is re-registered and the cluster replays the missed events;
//! - a watch gets a new id each time it is registered, so that late events of an earlier registration are not
//!   mistaken for new ones.

use std::collections::HashMap;
use std::sync::Arc;

use quorate_core::error::ErrorKind;
use quorate_core::id::{Position, Zxid};
use quorate_core::operations::request::{Consistency, ReadRequest, WatchId, WatchKind};
use quorate_core::watches::change::{EventBody, WatchEvent};
use quorate_proto::convert::read_request;
use quorate_proto::v1;
use tokio::sync::mpsc;

use crate::error::Error;

/// The bit that is set in a request id (xid) to mark the SDK's own requests that re-register a watch.
const REREGISTER_FLAG: u64 = 1 << 63;
/// The bit that is set in a request id (xid) to mark the SDK's own requests that remove a watch. Their
/// responses are ignored.
const REMOVAL_FLAG: u64 = 1 << 62;
/// The wire id of a watch until it gets one. Assigned ids start at 1.
const NO_WIRE_ID: u64 = 0;

/// A message from the session task to a watch's listener.
#[derive(Debug)]
pub(crate) enum WatchMessage {
    Event(Arc<EventBody>),
    /// The watch missed events. All events that follow this message come after the given position.
    Gap(Position),
    /// The watch is paused, because the listener's queue was full. No more events follow until the listener
    /// reads this message and resumes the watch.
    Paused,
    /// The watch has ended with this error.
    Failed(Error),
}

/// The sending end of a watch, created by the call that registers it.
#[derive(Debug)]
pub(crate) struct WatchSender {
    /// The id of the watch within this client. It never changes, whereas the id that is sent to the server is
    /// new for each registration.
    pub(crate) key: u64,
    pub(crate) path: String,
    pub(crate) kind: WatchKind,
    pub(crate) since: Option<Position>,
    pub(crate) with_value: bool,
    /// The listener's queue. Its last slot is reserved for [`WatchMessage::Paused`].
    pub(crate) queue: mpsc::Sender<WatchMessage>,
}

#[derive(Debug)]
struct Watch {
    sender: WatchSender,
    wire_id: u64,
    position: Option<Position>,
    /// Whether the member has confirmed the watch on this connection.
    is_active: bool,
    /// Whether the watch was ever registered. If so, it is re-registered after a reconnect.
    was_registered: bool,
    /// Whether the watch has missed events that the cluster can no longer replay, and its listener has not
    /// been notified yet.
    gap: bool,
    /// Whether the listener's queue filled up and the listener has not resumed the watch yet.
    paused: bool,
    /// Whether the watch continues in the client's next session.
    outlives_session: bool,
}

/// The client-side state of all watches of a session.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    by_key: HashMap<u64, Watch>,
    /// The key of each watch by its wire id, which is new for each registration.
    keys: HashMap<u64, u64>,
    last_wire_id: u64,
    /// The latest transaction whose last change was reported on this connection.
    complete: Zxid,
    /// Internal requests to add or remove watches that have not been sent yet.
    requests: Vec<v1::Request>,
}

impl Watches {
    /// Adds a watch before its registration request is sent, so that its first events can be routed to it.
    /// Returns the id that identifies the watch in that request and in the server's events.
    pub(crate) fn expect(&mut self, sender: WatchSender, outlives_session: bool) -> WatchId {
        let key = sender.key;
        let watch = Watch {
            position: sender.since,
            sender,
            wire_id: NO_WIRE_ID,
            is_active: false,
            was_registered: false,
            gap: false,
            paused: false,
            outlives_session,
        };
        self.by_key.insert(key, watch);
        WatchId(self.assign_wire_id(key))
    }

    /// Returns the position in the event stream that the watch `key` has reached. If the request that
    /// registers the watch is resent, it must start from this position.
    pub(crate) fn since(&self, key: u64) -> Option<Position> {
        self.by_key.get(&key)?.position
    }

    /// Records that the server has confirmed the registration of the watch `key` at `zxid`. The watch reports
    /// the events after `zxid`, unless it already has a starting position in the event stream.
    pub(crate) fn mark_registered(&mut self, key: u64, zxid: Zxid) {
        let Some(watch) = self.by_key.get_mut(&key) else { return };
        watch.was_registered = true;
        watch.is_active = !watch.paused;
        watch.position.get_or_insert(Position::after(zxid));
        // The receiver was dropped while the registration was in flight, so `remove` has deferred the removal.
        if watch.sender.queue.is_closed() {
            self.remove(key);
        }
    }

    /// Returns whether the watch `key` has queued all events that the responses so far reflect, and those of the
    /// changes to its node up to the end of transaction `through`. That is not so while it is paused or being
    /// re-registered, or once a one-shot watch has fired.
    pub(crate) fn is_current(&self, key: u64, through: Zxid) -> bool {
        through <= self.complete && self.by_key.get(&key).is_some_and(|watch| watch.is_active && !watch.gap)
    }

    /// Discards a watch's local state, without sending a request to the member.
    pub(crate) fn forget(&mut self, key: u64) {
        if let Some(watch) = self.by_key.remove(&key) {
            self.keys.remove(&watch.wire_id);
        }
    }

    /// Removes a watch whose receiver was dropped, both locally and on the member. If the request that
    /// registers the watch is still in flight, the removal is deferred until the response arrives. This keeps
    /// the removal from reaching the member before the registration.
    pub(crate) fn remove(&mut self, key: u64) {
        let Some(watch) = self.by_key.get_mut(&key) else { return };
        if !watch.was_registered {
            return;
        }
        // Pausing has already removed the watch on the member.
        if !watch.paused {
            self.requests.push(removal_request(watch));
        }
        self.forget(key);
    }

    /// Resumes a paused watch by re-registering it after the last event that its listener received.
    pub(crate) fn resume(&mut self, key: u64) {
        if let Some(watch) = self.by_key.get_mut(&key)
            && std::mem::take(&mut watch.paused)
        {
            self.reregister(key);
        }
    }

    /// Re-registers all watches on a new connection, each at its own position.
    pub(crate) fn reconnected(&mut self) {
        self.requests.clear();
        self.complete = Zxid(0);
        let mut keys = Vec::with_capacity(self.by_key.len());
        for (key, watch) in &mut self.by_key {
            watch.is_active = false;
            if watch.was_registered && !watch.paused {
                keys.push(*key);
            }
        }
        keys.sort_unstable();
        for key in keys {
            self.reregister(key);
        }
    }

    /// Takes the internal requests, which must be sent before the callers' requests.
    pub(crate) fn take_requests(&mut self) -> Vec<v1::Request> {
        std::mem::take(&mut self.requests)
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Handles a response if its xid belongs to an internal request. Returns whether it did.
    pub(crate) fn handle_response(
        &mut self,
        xid: u64,
        zxid: Zxid,
        error: Option<&quorate_core::error::Error>,
    ) -> bool {
        if xid & REMOVAL_FLAG != 0 {
            return true;
        }
        if xid & REREGISTER_FLAG == 0 {
            return false;
        }
        let Some(key) = self.keys.get(&(xid & !REREGISTER_FLAG)).copied() else { return true };
        match error {
            None => {
                self.mark_registered(key, zxid);
                if self.by_key.get(&key).is_some_and(|watch| watch.gap) {
                    self.deliver(key, WatchMessage::Gap(Position::after(zxid)));
                }
            }
            Some(error) => {
                if self.note_failure(key, Error::Refused { error: error.clone(), zxid }) {
                    self.reregister(key);
                }
            }
        }
        true
    }

    /// Passes an event to all listeners of its watches.
    pub(crate) fn event(&mut self, event: &WatchEvent) {
        let position = event.body.position;
        if event.is_last_change {
            self.complete = position.zxid;
        }
        for wire_id in &event.watches {
            let Some(key) = self.keys.get(&wire_id.0).copied() else { continue };
            let watch = &self.by_key[&key];
            // The listener has this event already, or has asked only for later ones.
            if watch.position.is_some_and(|reached| position <= reached) {
                continue;
            }
            self.deliver(key, WatchMessage::Event(event.body.clone()));
        }
    }

    /// Advances all active watches to `position`. The member has reported that it sent every event up to that
    /// position.
    pub(crate) fn delivered_through(&mut self, position: Position) {
        for watch in self.by_key.values_mut().filter(|watch| watch.is_active && !watch.gap) {
            watch.position = watch.position.max(Some(position));
        }
    }

    /// Ends these watches with an error, because an event for them could not be decoded.
    pub(crate) fn fail_some(&mut self, wire_ids: &[u64], error: &Error) {
        for wire_id in wire_ids {
            if let Some(key) = self.keys.get(wire_id).copied() {
                self.deliver(key, WatchMessage::Failed(error.clone()));
            }
        }
    }

    /// Ends all watches with an error.
    pub(crate) fn fail(&mut self, error: &Error) {
        self.end_session(error, false);
    }

    /// Ends the watches with the error that ended the session. If `may_continue` is set, those that outlive a session stay.
    pub(crate) fn end_session(&mut self, error: &Error, may_continue: bool) {
        for (_, watch) in self.by_key.extract_if(|_, watch| !(may_continue && watch.outlives_session)) {
            // If the queue is full, the listener looks up the error when it sees the queue close.
            let _ = watch.sender.queue.try_send(WatchMessage::Failed(error.clone()));
            self.keys.remove(&watch.wire_id);
        }
        self.by_key.values_mut().for_each(|watch| watch.is_active = false);
    }

    /// Reports a gap to the watches that are ahead of a new session's `zxid`, because the cluster was set up again.
    pub(crate) fn start_session(&mut self, zxid: Zxid) {
        let is_ahead =
            |watch: &Watch| watch.was_registered && watch.position.is_some_and(|reached| reached.zxid > zxid);
        let ahead = self.by_key.iter().filter(|(_, watch)| is_ahead(watch)).map(|(key, _)| *key);
        for key in Vec::from_iter(ahead) {
            let error =
                quorate_core::error::Error::new(ErrorKind::WatchGap, "the cluster has another history");
            self.note_failure(key, Error::Refused { error, zxid });
        }
    }

    /// Ends a watch that cannot be registered again. After a gap, a persistent watch instead continues from the present,
    /// and reports the gap once it is registered. Returns whether it does.
    fn note_failure(&mut self, key: u64, error: Error) -> bool {
        let is_gap = error.kind() == ErrorKind::WatchGap;
        let Some(watch) =
            self.by_key.get_mut(&key).filter(|watch| is_gap && !watch.sender.kind.is_one_shot())
        else {
            self.deliver(key, WatchMessage::Failed(error));
            return false;
        };
        watch.gap = true;
        watch.position = None;
        true
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    fn deliver(&mut self, key: u64, message: WatchMessage) {
        let Some(watch) = self.by_key.get_mut(&key) else { return };
        let reached = match &message {
            WatchMessage::Event(body) => Some(body.position),
            WatchMessage::Gap(position) => Some(*position),
            WatchMessage::Paused | WatchMessage::Failed(_) => None,
        };
        let ends = match &message {
            WatchMessage::Event(_) => watch.sender.kind.is_one_shot(),
            WatchMessage::Gap(_) | WatchMessage::Paused => false,
            WatchMessage::Failed(_) => true,
        };
        // The last slot is reserved for `Paused`, or for the watch's last message.
        if !ends && watch.sender.queue.capacity() <= 1 {
            // The listener's queue is full, so pause the watch by removing it on the member. The listener
            // resumes the watch after catching up.
            self.requests.push(removal_request(watch));
            watch.is_active = false;
            watch.paused = true;
            if watch.gap {
                // A gap still has to be reported. Clear the position, because resuming from it would deliver
                // events before the gap notification.
                watch.position = None;
            }
            self.keys.remove(&watch.wire_id);
            if watch.sender.queue.try_send(WatchMessage::Paused).is_err() {
                self.remove(key);
            }
            return;
        }
        if watch.sender.queue.try_send(message).is_err() {
            return self.remove(key);
        }
        watch.position = reached.or(watch.position);
        watch.gap = false;
        if ends {
            // The member removes a one-shot watch by itself when it fires.
            if !watch.sender.kind.is_one_shot() && watch.is_active {
                self.requests.push(removal_request(watch));
            }
            self.forget(key);
        }
    }

    fn reregister(&mut self, key: u64) {
        let wire_id = self.assign_wire_id(key);
        let Some(watch) = self.by_key.get_mut(&key) else { return };
        watch.is_active = false;
        let request = ReadRequest::AddWatch {
            id: WatchId(wire_id),
            path: watch.sender.path.clone(),
            kind: watch.sender.kind,
            since: watch.position,
            with_value: watch.sender.with_value,
        };
        let request = read_request(REREGISTER_FLAG | wire_id, request, Consistency::Session);
        self.requests.push(request.expect("only multi reads can fail to encode"));
    }

    fn assign_wire_id(&mut self, key: u64) -> u64 {
        self.last_wire_id += 1;
        if let Some(watch) = self.by_key.get_mut(&key) {
            self.keys.remove(&watch.wire_id);
            watch.wire_id = self.last_wire_id;
            self.keys.insert(self.last_wire_id, key);
        }
        self.last_wire_id
    }
}

fn removal_request(watch: &Watch) -> v1::Request {
    let request = ReadRequest::RemoveWatch {
        id: Some(WatchId(watch.wire_id)),
        path: watch.sender.path.clone(),
        kind: Some(watch.sender.kind),
    };
    read_request(REMOVAL_FLAG | watch.wire_id, request, Consistency::Session)
        .expect("only multi reads can fail to encode")
}

#[cfg(test)]
mod tests {
    use quorate_core::tree::znode::Stat;
    use quorate_core::watches::change::{EventKind, Value};

    use super::*;

    const KEY: u64 = 1;

    fn at(zxid: u64) -> Position {
        Position { zxid: Zxid(zxid), ordinal: 0 }
    }

    /// Takes the internal requests, and returns each one's xid and start position. The outer `Option` is
    /// `None` for a request that removes a watch.
    fn sent(watches: &mut Watches) -> Vec<(u64, Option<Option<Position>>)> {
        let requests = watches.take_requests().into_iter();
        requests
            .map(|request| match request.operation {
                Some(v1::request::Operation::AddWatch(add)) => (request.xid, Some(add.since.map(Into::into))),
                _ => (request.xid, None),
            })
            .collect()
    }

    fn event(wire_id: u64, zxid: u64) -> WatchEvent {
        let body = EventBody {
            position: at(zxid),
            kind: EventKind::NodeDataChanged,
            path: "/a".into(),
            stat: Stat::default(),
            value: Value::NotKept,
        };
        WatchEvent {
            body: Arc::new(body),
            with_value: false,
            watches: vec![WatchId(wire_id)],
            is_last_change: false,
        }
    }

    #[test]
    fn a_silent_watch_proves_nothing_about_an_incomplete_transaction() {
        let mut watches = Watches::default();
        let (queue, _listener) = mpsc::channel(2);
        let (path, kind) = ("/b".to_owned(), WatchKind::Exists);
        let sender = WatchSender { key: KEY, path, kind, since: None, with_value: false, queue };
        let WatchId(wire_id) = watches.expect(sender, false);
        watches.mark_registered(KEY, Zxid(5));
        let of_another_watch = event(wire_id + 1, 6);
        watches.event(&of_another_watch);
        assert!(!watches.is_current(KEY, Zxid(6)));
        watches.event(&WatchEvent { is_last_change: true, ..of_another_watch });
        assert!(watches.is_current(KEY, Zxid(6)));
        watches.reconnected();
        assert!(!watches.is_current(KEY, Zxid(6)));
    }

    #[test]
    fn a_gap_precedes_later_events_even_if_the_queue_is_full() {
        let mut watches = Watches::default();
        let (queue, mut listener) = mpsc::channel(2);
        let (path, kind) = ("/a".to_owned(), WatchKind::Persistent);
        let sender = WatchSender { key: KEY, path, kind, since: None, with_value: false, queue };
        let WatchId(wire_id) = watches.expect(sender, false);
        watches.mark_registered(KEY, Zxid(5));
        watches.event(&event(wire_id, 6));
        // The queue is full with one event, and the change log no longer covers the events after it.
        watches.reconnected();
        let (xid, since) = sent(&mut watches)[0];
        assert_eq!(since, Some(Some(at(6))));
        let gap = quorate_core::error::Error::new(ErrorKind::WatchGap, "the change log was truncated");
        assert!(watches.handle_response(xid, Zxid(20), Some(&gap)));
        let (xid, since) = sent(&mut watches)[0];
        assert_eq!(since, Some(None));
        assert!(watches.handle_response(xid, Zxid(20), None));
        assert_eq!(
            sent(&mut watches),
            [(REMOVAL_FLAG | (xid & !REREGISTER_FLAG), None)],
            "the paused watch is removed"
        );

        assert!(matches!(listener.try_recv(), Ok(WatchMessage::Event(_))));
        assert!(matches!(listener.try_recv(), Ok(WatchMessage::Paused)));
        watches.resume(KEY);
        let (xid, since) = sent(&mut watches)[0];
        assert_eq!(since, Some(None), "a start position would deliver events before the gap");
        watches.handle_response(xid, Zxid(30), None);
        assert!(
            matches!(listener.try_recv(), Ok(WatchMessage::Gap(position)) if position == Position::after(Zxid(30)))
        );
        watches.event(&event(xid & !REREGISTER_FLAG, 31));
        assert!(matches!(listener.try_recv(), Ok(WatchMessage::Event(_))));
    }
}
