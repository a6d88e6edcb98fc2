//! Orders this member's waiters for one thing, so that a change wakes only the first of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A waiter's rank, and a number that sets it apart from the waiter of an earlier stream, which may not have ended yet.
type Key = (u64, u64);

/// The waiters, by their rank. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Line(Arc<Mutex<BTreeMap<Key, Arc<Notify>>>>);

/// A waiter's place in a line. Dropping the first one wakes the next.
pub(crate) struct Place {
    line: Line,
    key: Key,
    woken: Arc<Notify>,
}

impl Line {
    /// Joins the line behind the waiters whose rank is not higher. A waiter that is first is woken at once.
    pub(crate) fn join(&self, rank: u64) -> Place {
        let woken = Arc::new(Notify::new());
        let mut waiters = self.0.lock();
        let same_rank = waiters.range((rank, 0)..=(rank, u64::MAX)).next_back();
        let key = (rank, same_rank.map_or(0, |((_, number), _)| number + 1));
        if waiters.first_key_value().is_none_or(|(first, _)| key < *first) {
            woken.notify_one();
        }
        waiters.insert(key, woken.clone());
        Place { line: self.clone(), key, woken }
    }

    pub(crate) fn wake_first(&self) {
        if let Some((_, first)) = self.0.lock().first_key_value() {
            first.notify_one();
        }
    }
}

impl Place {
    pub(crate) fn is_first(&self) -> bool {
        self.line.0.lock().first_key_value().is_some_and(|(first, _)| *first == self.key)
    }

    /// Wakes the waiter after this one.
    pub(crate) fn wake_next(&self) {
        if let Some((_, next)) = self.line.0.lock().range(self.key..).nth(1) {
            next.notify_one();
        }
    }

    /// Returns once the waiter has become the first, or was woken. Cancel safe.
    pub(crate) async fn woken(&self) {
        self.woken.notified().await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut waiters = self.line.0.lock();
        waiters.remove(&self.key);
        if let Some((_, next)) = waiters.first_key_value().filter(|(next, _)| **next > self.key) {
            next.notify_one();
        }
    }
}
