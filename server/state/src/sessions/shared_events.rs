//! Lists of consecutive watch events that are shared by several connections.
//!
//! When a log entry is applied, its events are stored once, and an [`EventCursor`] that points to them is
//! queued for each connection. The connection's writer task turns the cursor into messages without holding
//! the state lock.

use std::sync::Arc;

use quorate_core::operations::request::WatchId;
use quorate_core::watches::change::{EventBody, Value, WatchEvent};

use super::outbox::MESSAGE_BYTES;
use crate::client_memory::{Backlog, BacklogShare};

/// A non-empty list of watch events that several connections share. Its size counts once towards the
/// member-wide total of queued bytes, until every connection has consumed the list.
#[derive(Debug)]
pub(crate) struct SharedEvents {
    bodies: Vec<Arc<EventBody>>,
    path_bytes: usize,
    value_bytes: usize,
    _share: BacklogShare,
}

/// One connection's position in [`SharedEvents`]. At least one event remains.
#[derive(Debug)]
pub(crate) struct EventCursor {
    events: Arc<SharedEvents>,
    next: usize,
    with_value: bool,
    watches: Vec<WatchId>,
}

impl SharedEvents {
    /// Creates a list of the events in `bodies`. Its size is added to `backlog`, the member-wide total of
    /// queued bytes.
    pub(crate) fn new(bodies: Vec<Arc<EventBody>>, backlog: &Backlog) -> Arc<SharedEvents> {
        let path_bytes: usize = bodies.iter().map(|body| body.path.len()).sum();
        let value_bytes: usize = bodies.iter().map(|body| value_length(body)).sum();
        let share = backlog.share(bodies.len() * MESSAGE_BYTES + path_bytes + value_bytes);
        Arc::new(SharedEvents { bodies, path_bytes, value_bytes, _share: share })
    }

    /// Returns a cursor at the start of the list, for one connection. `first` is the first event, as
    /// addressed to that connection. The cursor copies the watch ids and the `with_value` flag from `first`
    /// into every event that it yields.
    pub(crate) fn cursor(self: &Arc<Self>, first: WatchEvent) -> EventCursor {
        EventCursor { events: self.clone(), next: 0, with_value: first.with_value, watches: first.watches }
    }
}

impl EventCursor {
    /// Returns the number of events in the whole list, including those that this cursor has already yielded.
    pub(super) fn count(&self) -> usize {
        self.events.bodies.len()
    }

    /// Estimates the bytes of all events as separate messages, including those that the cursor has passed.
    pub(super) fn weight(&self) -> usize {
        let value_bytes = if self.with_value { self.events.value_bytes } else { 0 };
        self.count() * self.own_weight() + self.events.path_bytes + value_bytes
    }

    /// Estimates the memory use of the cursor itself in bytes.
    pub(super) fn own_weight(&self) -> usize {
        MESSAGE_BYTES + size_of_val(self.watches.as_slice())
    }

    /// Returns the next event, and the cursor if more events remain.
    pub(super) fn split_first(mut self) -> (WatchEvent, Option<EventCursor>) {
        let body = self.events.bodies[self.next].clone();
        let event = WatchEvent {
            body,
            with_value: self.with_value,
            watches: self.watches.clone(),
            is_last_change: false,
        };
        self.next += 1;
        (event, (self.next < self.count()).then_some(self))
    }
}

/// Estimates an event's memory use in bytes, beyond [`MESSAGE_BYTES`].
pub(crate) fn weight_of_event(event: &WatchEvent) -> usize {
    let value_bytes = if event.with_value { value_length(&event.body) } else { 0 };
    size_of_val(event.watches.as_slice()) + event.body.path.len() + value_bytes
}

fn value_length(body: &EventBody) -> usize {
    match &body.value {
        Value::Kept(Some(data)) => data.len(),
        Value::Kept(None) | Value::NotKept => 0,
    }
}
