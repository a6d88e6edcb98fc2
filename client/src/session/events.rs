//! Publishes a session's state, both as its latest value and as a stream of changes.

use std::future::ready;

use futures_util::{Stream, StreamExt, stream};
use quorate_core::id::SessionId;
use tokio::sync::{broadcast, watch};
use tokio_stream::wrappers::BroadcastStream;

use super::{Handle, SessionState};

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
    latest: watch::Sender<SessionState>,
    changes: broadcast::Sender<SessionState>,
}

impl Publisher {
    pub(super) fn channel() -> (Publisher, watch::Receiver<SessionState>, broadcast::Receiver<SessionState>) {
        let (latest, state) = watch::channel(SessionState::Connected);
        let (changes, events) = broadcast::channel(EVENTS_MAX);
        (Publisher { latest, changes }, state, events)
    }

    pub(super) fn publish(&self, state: SessionState) {
        // Send under the lock of the latest value, so that a new listener sees each change exactly once.
        self.latest.send_modify(|latest| {
            if std::mem::replace(latest, state) != state {
                // An error means that all handles are gone.
                let _ = self.changes.send(state);
            }
        });
    }
}

impl Handle {
    pub(crate) fn events(&self) -> impl Stream<Item = SessionEvent> + Unpin + use<> {
        // Subscribe under the lock of the latest value, so that no change falls between the two.
        let latest = self.state.borrow();
        let session_id = self.session_id();
        let changes = BroadcastStream::new(self.events.resubscribe()).filter_map(|state| ready(state.ok()));
        stream::iter([*latest]).chain(changes).map(move |state| SessionEvent { state, session_id })
    }
}
