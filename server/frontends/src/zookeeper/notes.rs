//! A connection's queue of pending requests. Each entry says how to encode the matching response.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tokio::time::Instant;

use super::requests::Shape;

/// A request that is waiting for its response.
#[derive(Debug)]
pub(super) struct Note {
    pub xid: i32,
    pub shape: Shape,
    /// The connection closes after this response.
    pub is_last: bool,
    /// The zxid to send instead of the real one: 0 for an authentication, −1 for an unknown operation.
    pub zxid: Option<i64>,
    /// When the request was received.
    pub since: Instant,
}

/// The pending requests, in order. The connection's reader pushes them and its writer pops them.
#[derive(Clone, Default)]
pub(super) struct Notes(Arc<Shared>);

#[derive(Default)]
struct Shared {
    notes: Mutex<VecDeque<Note>>,
    taken: Notify,
}

impl Notes {
    pub fn push(&self, note: Note) {
        self.lock().push_back(note);
    }

    pub fn take(&self) -> Option<Note> {
        let mut notes = self.lock();
        let note = notes.pop_front();
        if notes.is_empty() {
            self.0.taken.notify_one();
        }
        note
    }

    /// Returns whether the connection ends after the last pending response.
    pub fn is_closing(&self) -> bool {
        self.lock().back().is_some_and(|note| note.is_last)
    }

    /// Waits until no request is pending. Supports only one waiter at a time.
    pub async fn all_taken(&self) {
        while !self.lock().is_empty() {
            self.0.taken.notified().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Note>> {
        self.0.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
