//! The requests that wait for an instance, in the order of their arrival.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use tokio::sync::oneshot;

use super::call::InFlight;
use super::{Pick, Selection};
use crate::sync::locked;

/// What decides where an attempt goes.
#[derive(Clone, Copy)]
pub(super) struct Query<'a> {
    pub(super) path: &'a str,
    pub(super) headers: &'a http::HeaderMap,
    pub(super) hash: Option<u64>,
    /// The ids of the instances of the request's earlier attempts.
    pub(super) tried: &'a [String],
}

impl Query<'_> {
    fn pick(self, selection: &Selection) -> Option<Pick> {
        let candidate = selection.for_request(self.path, self.headers).pick_untried(self.hash, self.tried)?;
        Some(Pick { entry: candidate.entry.clone(), request: InFlight::new(&candidate.target) })
    }
}

#[derive(Debug)]
struct Waiter {
    path: String,
    headers: http::HeaderMap,
    hash: Option<u64>,
    tried: Vec<String>,
    sender: Option<oneshot::Sender<Pick>>,
}

/// Gives instances to requests. The circuit breaker limits how many wait, and each waits for a limited time.
#[derive(Debug)]
pub(super) struct Queue {
    current: Arc<ArcSwap<Selection>>,
    /// Each entry lasts as long as its [`Ticket`].
    waiters: Mutex<BTreeMap<u64, Waiter>>,
}

/// A request's place in the queue.
pub(super) struct Ticket {
    queue: Arc<Queue>,
    number: u64,
    pub(super) pick: oneshot::Receiver<Pick>,
}

impl Queue {
    pub(super) fn new(current: Arc<ArcSwap<Selection>>) -> Arc<Queue> {
        Arc::new(Queue { current, waiters: Mutex::default() })
    }

    /// Picks an instance that has capacity which no waiting request can use.
    pub(super) fn try_pick(&self, query: Query<'_>) -> Option<Pick> {
        let selection = self.current.load();
        if selection.policy().circuit_breaker.is_none() {
            return query.pick(&selection);
        }
        let mut waiters = locked(&self.waiters);
        waiters.values_mut().for_each(|waiter| waiter.serve(&selection));
        query.pick(&selection)
    }

    pub(super) fn join(self: &Arc<Queue>, query: Query<'_>) -> Ticket {
        let (sender, pick) = oneshot::channel();
        let mut waiter = Waiter {
            path: query.path.to_owned(),
            headers: query.headers.clone(),
            hash: query.hash,
            tried: query.tried.to_vec(),
            sender: Some(sender),
        };
        let mut waiters = locked(&self.waiters);
        // An instance may have become available since the request's first try.
        waiter.serve(&self.current.load());
        let number = waiters.last_key_value().map_or(0, |(last, _)| last + 1);
        waiters.insert(number, waiter);
        Ticket { queue: self.clone(), number, pick }
    }

    /// Picks for the waiting requests. Call it after a request has ended, or the selection has changed.
    pub(super) fn serve(&self) {
        let mut waiters = locked(&self.waiters);
        let selection = self.current.load();
        waiters.values_mut().for_each(|waiter| waiter.serve(&selection));
    }
}

impl Waiter {
    fn serve(&mut self, selection: &Selection) {
        let Some(sender) = self.sender.take() else { return };
        let query = Query { path: &self.path, headers: &self.headers, hash: self.hash, tried: &self.tried };
        match query.pick(selection) {
            Some(pick) => drop(sender.send(pick)),
            None => self.sender = Some(sender),
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        locked(&self.queue.waiters).remove(&self.number);
    }
}
