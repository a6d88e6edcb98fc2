//! Publishes a session's state, both as its latest value and as a stream of changes.

use std::future::ready;
use std::sync::Arc;
use std::time::Instant;

use futures_util::{Stream, StreamExt, stream};
use quorate_core::id::SessionId;
use tokio::sync::{broadcast, watch};
use tokio_stream::wrappers::BroadcastStream;

use super::{Session, SessionState};

/// A listener that is further behind than this skips the oldest changes.
const EVENTS_MAX: usize = 64;

/// A state that a session has entered. See [`Client::session_events`](crate::Client::session_events).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionEvent {
    /// The new state.
    pub state: SessionState,
    /// The session's id.
    pub session_id: SessionId,
}

#[derive(Debug)]
pub(crate) struct Publisher {
    pub(super) latest: watch::Sender<SessionState>,
    pub(super) changes: broadcast::Sender<SessionState>,
    pub(super) deadline: watch::Sender<Instant>,
}

impl Publisher {
    pub(super) fn new() -> Publisher {
        Publisher {
            latest: watch::Sender::new(SessionState::Suspended),
            changes: broadcast::Sender::new(EVENTS_MAX),
            deadline: watch::Sender::new(Instant::now()),
        }
    }

    /// Publishes a state, unless the session has ended.
    pub(super) fn publish(&self, state: SessionState) {
        // Send under the lock of the latest value, so that a new listener sees each change exactly once.
        self.latest.send_if_modified(|latest| {
            let is_changed = *latest != state && !latest.is_over();
            if is_changed {
                *latest = state;
                // An error means that all handles are gone.
                let _ = self.changes.send(state);
            }
            is_changed
        });
    }
}

impl Session {
    pub(crate) fn events(self: Arc<Self>) -> impl Stream<Item = SessionEvent> + Unpin + use<> {
        // Subscribe under the lock of the latest value, so that no change falls between the two.
        let latest = self.state.borrow();
        let session = self.clone();
        let changes = BroadcastStream::new(self.events.resubscribe()).filter_map(|state| ready(state.ok()));
        stream::iter([*latest])
            .chain(changes)
            .map(move |state| SessionEvent { state, session_id: session.id() })
    }
}
