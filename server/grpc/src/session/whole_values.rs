//! Adds the values that the change log omits to a stream's events, at the moment that the events are sent.
//!
//! Queued events thus hold no large values, and a slow client skips those that are already outdated. HTTP/2's window
//! and the sockets' buffers would hide a slow link for megabytes, so the client confirms that it has received the values.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_coordination::Coordinator;
use quorate_coordination::client_memory::Backlog;
use quorate_coordination::outbox::Outgoing;
use quorate_core::access::acl::Identity;
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::{Caller, State};
use quorate_core::watches::change::{EventBody, EventKind, Value, WatchEvent};
use quorate_proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// A frame ends with the value that reaches this size.
const FRAME_VALUE_BYTES: usize = 8 << 20;
/// The bytes of values after which the member asks for a receipt.
const RECEIPT_BYTES: usize = 64 << 10;
/// A receipt can be stuck behind the client's own large requests.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the values for one stream.
pub(super) struct WholeValues {
    coordinator: Coordinator,
    /// The identities that the client has authenticated as so far.
    identities: Arc<Mutex<Vec<Identity>>>,
    receipts: watch::Receiver<()>,
    unconfirmed_bytes: usize,
    receipt_deadline: Option<Instant>,
}

impl WholeValues {
    pub fn new(
        coordinator: Coordinator,
        identities: Arc<Mutex<Vec<Identity>>>,
        receipts: watch::Receiver<()>,
    ) -> WholeValues {
        WholeValues { coordinator, identities, receipts, unconfirmed_bytes: 0, receipt_deadline: None }
    }

    /// Returns whether the frame that is about to be sent asks for a receipt.
    pub fn request_receipt(&mut self) -> bool {
        if self.unconfirmed_bytes < RECEIPT_BYTES {
            return false;
        }
        self.unconfirmed_bytes = 0;
        self.receipts.mark_unchanged();
        self.receipt_deadline = Some(Instant::now() + RECEIPT_TIMEOUT);
        true
    }

    /// Waits for the receipt that was requested, if any. Cancel safe.
    pub async fn await_receipt(&mut self) {
        if let Some(deadline) = self.receipt_deadline {
            let _ = Box::pin(timeout_at(deadline, self.receipts.changed())).await;
            self.receipt_deadline = None;
        }
    }

    /// Returns one value for each of the `messages` that [lacks its value](lacks_value), all from the same state. Moves
    /// the messages that do not fit into the frame to `rest`.
    pub fn read(
        &mut self,
        messages: &mut Vec<Outgoing>,
        rest: &mut Vec<Outgoing>,
        backlog: &Backlog,
    ) -> VecDeque<v1::EventValue> {
        let mut values = VecDeque::new();
        if !messages.iter().any(|message| matches!(message, Outgoing::Event(event) if lacks_value(event))) {
            return values;
        }
        let bytes_max = if backlog.is_full() { 1 } else { FRAME_VALUE_BYTES };
        let identities = self.identities.lock().clone();
        let mut bytes = 0;
        let last = self.coordinator.view().with_state(|state| {
            messages.iter().position(|message| {
                if let Outgoing::Event(event) = message
                    && lacks_value(event)
                {
                    let value = value_of(&event.body, state, &identities);
                    bytes += value.data.as_ref().map_or(0, |data| data.len());
                    values.push_back(value);
                }
                bytes >= bytes_max
            })
        });
        self.unconfirmed_bytes += bytes;
        if let Some(last) = last {
            *rest = messages.split_off(last + 1);
        }
        values
    }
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
