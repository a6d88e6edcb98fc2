//! Adds the values that the change log omits to a stream's events, and keeps them from delaying its other messages.
//!
//! Queued events hold no large values, so a slow client skips those that are already outdated. The values of all queued
//! events are read from one state, because a cache can show a state only once it has all its values. They are then sent
//! as fast as the [`Window`] allows, and replies that would wait long behind them go first.
//!
//! Only the client's memory limits what is taken from one state. Under any lower limit, a busy subtree above it would
//! never arrive whole.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_coordination::Coordinator;
use quorate_coordination::client_memory::{Backlog, BacklogShare};
use quorate_coordination::outbox::{OutboxReader, Outgoing, weight};
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::Position;
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::{Caller, State};
use quorate_core::watches::change::{EventBody, EventKind, Value, WatchEvent};
use quorate_proto::v1;
use tokio::time::Instant;

use super::window::Window;
use super::writer::{Batch, FRAME_MESSAGES};

/// How long events may be held back before replies overtake them. A burst on a fast link keeps its order.
const DELAY_MAX: Duration = Duration::from_millis(200);

/// Reads the values for one stream.
pub(super) struct WholeValues {
    coordinator: Coordinator,
    /// The identities that the client has authenticated as so far.
    identities: Arc<Mutex<Vec<Identity>>>,
    pub window: Window,
    /// The messages that were taken from the outbox, but have not been sent.
    held: VecDeque<Outgoing>,
    /// The values of the first of those messages that [lack one](lacks_value).
    values: VecDeque<v1::EventValue>,
    held_bytes: usize,
    share: BacklogShare,
    /// Since when each frame has left messages behind.
    behind_since: Option<Instant>,
    /// The position in the last heartbeat's acknowledgement that was sent in order.
    delivered_through: Position,
    /// The bytes that are sent in order before replies may overtake again, so that large replies cannot starve events.
    owed_bytes: usize,
}

impl WholeValues {
    pub fn new(
        coordinator: Coordinator,
        identities: Arc<Mutex<Vec<Identity>>>,
        window: Window,
        backlog: &Backlog,
    ) -> WholeValues {
        WholeValues {
            coordinator,
            identities,
            window,
            held: VecDeque::new(),
            values: VecDeque::new(),
            held_bytes: 0,
            share: backlog.share(0),
            behind_since: None,
            delivered_through: Position::default(),
            owed_bytes: 0,
        }
    }

    /// Waits for the messages of the next frame. Returns `None` once the outbox has closed normally. Cancel safe.
    pub async fn take(&mut self, outbox: &mut OutboxReader) -> Result<Option<Batch>, Error> {
        self.window.update().await;
        let is_late = self.behind_since.is_some_and(|since| since.elapsed() > DELAY_MAX);
        if is_late && self.owed_bytes == 0 {
            let messages = self.take_replies(outbox);
            // They get a frame of their own, because the client sees nothing of a frame until all of it has arrived.
            if !messages.is_empty() {
                self.owed_bytes = messages.iter().map(weight).sum();
                return Ok(Some(Batch::from(messages)));
            }
        }
        if self.held.is_empty() && !self.window.needs_receipt() {
            let messages = match outbox.try_take(FRAME_MESSAGES) {
                Some(messages) => messages?,
                None => {
                    self.behind_since = None;
                    self.owed_bytes = 0;
                    outbox.take(FRAME_MESSAGES).await?
                }
            };
            if messages.is_empty() {
                return Ok(None);
            }
            self.hold(messages, outbox);
        }
        let batch = self.fill_window(outbox.backlog());
        self.share.set(self.held_bytes);
        Ok(Some(batch))
    }

    /// Holds `messages`. If one lacks its value, also holds the rest of the outbox, so that all get values of one state.
    fn hold(&mut self, mut messages: Vec<Outgoing>, outbox: &mut OutboxReader) {
        let takes_all = messages.iter().any(|message| event_without_value(message).is_some());
        let bytes_max = bytes_max(outbox.backlog());
        while !messages.is_empty() {
            self.held_bytes += messages.iter().map(weight).sum::<usize>();
            self.held.extend(messages);
            if !takes_all || self.held_bytes >= bytes_max || outbox.backlog().is_full() {
                return;
            }
            // A closed outbox returns its error again.
            messages = outbox.try_take(FRAME_MESSAGES).and_then(Result::ok).unwrap_or_default();
        }
    }

    /// Removes held messages, in order, until the window or the frame is full.
    fn fill_window(&mut self, backlog: &Backlog) -> Batch {
        let mut batch = Batch::default();
        while batch.messages.len() < FRAME_MESSAGES
            && let Some(next) = self.held.front()
        {
            let is_event = matches!(next, Outgoing::Event(_));
            if is_event && self.window.is_full() {
                break;
            }
            let mut bytes = weight(next);
            if let Outgoing::Heartbeat { delivered_through, .. } = next {
                self.delivered_through = *delivered_through;
            }
            if event_without_value(next).is_some() {
                if self.values.is_empty() {
                    self.read_values(backlog);
                }
                let value = self.values.pop_front().expect("the first event always gets its value");
                bytes += value_bytes(&value);
                batch.values.push_back(value);
            }
            if is_event {
                self.window.record_sent(bytes);
            }
            self.held_bytes -= bytes;
            self.owed_bytes = self.owed_bytes.saturating_sub(bytes);
            batch.messages.extend(self.held.pop_front());
        }
        if self.held.is_empty() {
            // An idle stream keeps no buffers.
            self.held = VecDeque::new();
            self.values = VecDeque::new();
        }
        if self.held.is_empty() && !self.window.is_full() {
            self.behind_since = None;
        } else {
            self.behind_since.get_or_insert_with(Instant::now);
        }
        batch
    }

    /// Reads the values that the held events lack. While client memory is used up, reads only one.
    fn read_values(&mut self, backlog: &Backlog) {
        let bytes_max = bytes_max(backlog);
        let identities = self.identities.lock().clone();
        let mut bytes = 0;
        self.coordinator.view().with_state(|state| {
            for event in self.held.iter().filter_map(event_without_value) {
                let value = value_of(&event.body, state, &identities);
                bytes += value_bytes(&value);
                self.values.push_back(value);
                if bytes >= bytes_max {
                    break;
                }
            }
        });
        self.held_bytes += bytes;
    }

    /// Removes the replies and acknowledgements that wait behind events.
    fn take_replies(&mut self, outbox: &mut OutboxReader) -> Vec<Outgoing> {
        let (mut replies, events): (Vec<_>, Vec<_>) = self.held.drain(..).partition(may_overtake);
        self.held = events.into();
        self.held_bytes -= replies.iter().map(weight).sum::<usize>();
        replies.extend(outbox.take_ahead(may_overtake));
        for reply in &mut replies {
            // A watch that resumed from the true position would miss the events that are still held.
            if let Outgoing::Heartbeat { delivered_through, .. } = reply {
                *delivered_through = self.delivered_through;
            }
        }
        replies
    }
}

/// Returns how many bytes of messages, or of values, to take at once. The other half of the free memory remains for the
/// client's other queues.
fn bytes_max(backlog: &Backlog) -> usize {
    (backlog.room() / 2).max(1)
}

fn may_overtake(message: &Outgoing) -> bool {
    match message {
        Outgoing::Event(_) => false,
        // The reply about a watch says that the watch's events so far have been delivered.
        Outgoing::Read { reply, .. } => !matches!(reply.result, Ok(ReadResult::Watch)),
        Outgoing::Write { .. } | Outgoing::SharedRead { .. } | Outgoing::Heartbeat { .. } => true,
    }
}

fn event_without_value(message: &Outgoing) -> Option<&WatchEvent> {
    match message {
        Outgoing::Event(event) if lacks_value(event) => Some(event),
        _ => None,
    }
}

fn value_bytes(value: &v1::EventValue) -> usize {
    value.data.as_ref().map_or(0, |data| data.len())
}

/// Returns whether a watch has asked for the event's value, which was too large for the change log.
pub(super) fn lacks_value(event: &WatchEvent) -> bool {
    event.with_value
        && event.body.value == Value::NotKept
        && matches!(event.body.kind, EventKind::NodeCreated | EventKind::NodeDataChanged)
}

fn value_of(event: &EventBody, state: &State, identities: &[Identity]) -> v1::EventValue {
    // One transaction can set a node twice, so the zxid alone does not identify a value.
    let is_current = state
        .peek(&event.path)
        .is_some_and(|(stat, _)| stat.mzxid == event.stat.mzxid && stat.version == event.stat.version);
    let get = ReadRequest::Get { path: event.path.to_string(), watch: None };
    if is_current
        && let Ok(ReadResult::Data { data, .. }) = state.read(&get, &Caller { identities, session: None })
    {
        return v1::EventValue { data, not_kept: true, superseded_at: 0 };
    }
    v1::EventValue { data: None, not_kept: true, superseded_at: state.zxid().0 }
}
