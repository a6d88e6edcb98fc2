//! Orders the tasks of one client that wait at the same path, so that only the first few talk to the cluster.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use quorate_core::id::Zxid;
use tokio::sync::Notify;

use crate::client::Client;
use crate::session::Shared;
use crate::sync::locked;

/// The recipe that a task waits for. Different recipes can use the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Recipe {
    Counter,
    Queue,
    Semaphore,
}

type Key = (Recipe, String);
type Line = BTreeMap<u64, Arc<Notify>>;

/// A client's lines. A line exists only while it has a task.
#[derive(Debug, Default)]
pub(crate) struct Lines(Mutex<HashMap<Key, Line>>);

/// A task's place in a line. Dropping it lets the next task proceed.
pub(super) struct Place {
    session: Arc<Shared>,
    key: Key,
    rank: u64,
}

impl Place {
    /// Joins a line, and waits until the task may proceed. Tasks are ordered by `token`, or else by their arrival.
    pub(super) async fn wait(client: &Client, recipe: Recipe, path: &str, token: Option<Zxid>) -> Place {
        let session = client.handle.shared.clone();
        let key = (recipe, client.chroot.to_server_path(path));
        let moved = Arc::new(Notify::new());
        let rank = {
            let mut lines = locked(&session.lines.0);
            let line = lines.entry(key.clone()).or_default();
            let end = line.last_key_value().map_or(0, |(last, _)| last + 1);
            let rank = token.map_or(end, |token| token.0);
            line.insert(rank, moved.clone());
            rank
        };
        let place = Place { session, key, rank };
        while !place.may_proceed() {
            moved.notified().await;
        }
        place
    }

    fn may_proceed(&self) -> bool {
        locked(&self.session.lines.0)[&self.key].range(..self.rank).nth(self.width() - 1).is_none()
    }

    /// Returns how many tasks of the line proceed at once.
    fn width(&self) -> usize {
        match self.key.0 {
            // Of several concurrent writes, only one could succeed.
            Recipe::Counter | Recipe::Queue => 1,
            // Several permits can become free within one round trip.
            Recipe::Semaphore => 8,
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut lines = locked(&self.session.lines.0);
        let Some(line) = lines.get_mut(&self.key) else { return };
        line.remove(&self.rank);
        line.values().take(self.width()).for_each(|moved| moved.notify_one());
        if line.is_empty() {
            lines.remove(&self.key);
        }
    }
}
