//! Delivers watch events from the session task to a consumer through a bounded queue.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use quorate_core::tree::path::is_within;
use quorate_core::watches::change::EventKind;
use tokio::sync::mpsc;

use super::error::Error;

/// The capacity of the event queue. On overflow, events are dropped and reported as one [`Event::Missed`].
const EVENTS_MAX: usize = 100_000;

/// A watch notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A node has changed.
    Node { kind: EventKind, path: String },
    /// Events were lost because of a disconnect or a slow consumer, so the nodes must be read again.
    Missed,
    /// The session has ended: there are no further events.
    Ended(Error),
}

/// The sending half of a watch, owned by the session task.
#[derive(Debug)]
pub struct Watch {
    /// The root of the watched subtree.
    pub path: String,
    events: mpsc::Sender<Event>,
    has_overflowed: Arc<AtomicBool>,
}

/// The receiving half of a watch. Dropping it cancels the watch.
#[derive(Debug)]
pub struct Changes {
    events: mpsc::Receiver<Event>,
    has_overflowed: Arc<AtomicBool>,
    ended: Arc<OnceLock<Error>>,
    /// The chroot to strip from event paths.
    root: String,
}

impl Watch {
    /// Creates both halves of a watch.
    pub fn new(path: &str, root: String, ended: Arc<OnceLock<Error>>) -> (Watch, Changes) {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let has_overflowed = Arc::<AtomicBool>::default();
        let watch = Watch { path: path.to_owned(), events: sender, has_overflowed: has_overflowed.clone() };
        (watch, Changes { events, has_overflowed, ended, root })
    }

    /// Returns whether the receiving half still exists.
    pub fn has_receiver(&self) -> bool {
        !self.events.is_closed()
    }

    /// Queues `event`, unless it concerns a node outside the watched subtree.
    pub fn notify(&self, event: &Event) {
        if let Event::Node { path, .. } = event
            && !is_within(path, &self.path)
        {
            return;
        }
        if let Err(mpsc::error::TrySendError::Full(_)) = self.events.try_send(event.clone()) {
            self.has_overflowed.store(true, Ordering::Relaxed);
        }
    }
}

impl Changes {
    /// Waits for the next event.
    ///
    /// # Cancel safety
    /// No event is lost if the future is dropped.
    pub async fn changed(&mut self) -> Event {
        // Report a queue overflow before delivering the queued events. The flag is cleared here and checked
        // on every call, so each later overflow is reported too.
        if self.has_overflowed.swap(false, Ordering::Relaxed) {
            return Event::Missed;
        }
        match self.events.recv().await {
            Some(Event::Node { kind, path }) => Event::Node { kind, path: below(&path, &self.root) },
            Some(event) => event,
            None => Event::Ended(self.ended.get().cloned().unwrap_or(Error::Closed)),
        }
    }
}

/// Strips the chroot `root` from `path`.
fn below(path: &str, root: &str) -> String {
    match path.strip_prefix(root) {
        Some("") => "/".to_owned(),
        Some(rest) => rest.to_owned(),
        None => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created(path: &str) -> Event {
        Event::Node { kind: EventKind::NodeCreated, path: path.into() }
    }

    #[tokio::test]
    async fn a_watch_filters_by_subtree_and_strips_the_chroot() {
        let ended = Arc::new(OnceLock::new());
        let (watch, mut changes) = Watch::new("/root/a", "/root".into(), ended.clone());
        for path in ["/root/a", "/root/ab", "/root/a/b", "/root"] {
            watch.notify(&created(path));
        }
        assert_eq!(changes.changed().await, created("/a"));
        assert_eq!(changes.changed().await, created("/a/b"));
        ended.set(Error::Expired).expect("the cell is empty");
        drop(watch);
        assert_eq!(changes.changed().await, Event::Ended(Error::Expired));
    }

    #[tokio::test]
    async fn queue_overflow_is_reported_as_missed() {
        let (watch, mut changes) = Watch::new("/", String::new(), Arc::default());
        for _ in 0..=EVENTS_MAX {
            watch.notify(&created("/a"));
        }
        assert_eq!(changes.changed().await, Event::Missed);
        assert_eq!(changes.changed().await, created("/a"));
    }
}
