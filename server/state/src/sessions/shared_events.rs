//! Consecutive events that several connections receive.
//!
//! Apply stores the events once, and queues one [`EventCursor`] for each connection. The connection's writer
//! turns the cursor into messages, outside the state lock.

use std::sync::Arc;

use quorate_core::change::{EventBody, Value, WatchEvent};
use quorate_core::request::WatchId;

use super::outbox::MESSAGE_BYTES;
use crate::client_memory::{Backlog, BacklogShare};

/// A non-empty list of events. It is charged to the backlog once, until the last cursor has passed it.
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
    /// Creates the list, and charges it to `backlog`.
    pub(crate) fn new(bodies: Vec<Arc<EventBody>>, backlog: &Backlog) -> Arc<SharedEvents> {
        let path_bytes: usize = bodies.iter().map(|body| body.path.len()).sum();
        let value_bytes: usize = bodies.iter().map(|body| value_length(body)).sum();
        let share = backlog.share(bodies.len() * MESSAGE_BYTES + path_bytes + value_bytes);
        Arc::new(SharedEvents { bodies, path_bytes, value_bytes, _share: share })
    }

    /// Returns a cursor for the connection that receives the first event as `first`.
    pub(crate) fn cursor(self: &Arc<Self>, first: WatchEvent) -> EventCursor {
        EventCursor { events: self.clone(), next: 0, with_value: first.with_value, watches: first.watches }
    }
}

impl EventCursor {
    /// Returns the number of events, including those that the cursor has passed.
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
        let event = WatchEvent { body, with_value: self.with_value, watches: self.watches.clone() };
        self.next += 1;
        (event, (self.next < self.count()).then_some(self))
    }
}

/// Estimates an event's memory use in bytes, beyond [`MESSAGE_BYTES`].
pub(super) fn weight_of_event(event: &WatchEvent) -> usize {
    let value_bytes = if event.with_value { value_length(&event.body) } else { 0 };
    size_of_val(event.watches.as_slice()) + event.body.path.len() + value_bytes
}

fn value_length(body: &EventBody) -> usize {
    match &body.value {
        Value::Kept(Some(data)) => data.len(),
        Value::Kept(None) | Value::NotKept => 0,
    }
}
