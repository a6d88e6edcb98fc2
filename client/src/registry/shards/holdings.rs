//! The leases and events that the background task shares with the application.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU32;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use arc_swap::ArcSwap;
use quorate_core::id::Zxid;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Lease, ShardEvent};
use crate::error::{Error, Result};
use crate::registry::View;

/// Beyond this many unread events per shard, the events of leases that began and ended unseen are dropped. At
/// most five per shard remain.
const EVENTS_PER_SHARD_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Holdings {
    pub(super) view: ArcSwap<View>,
    /// Wakes the background task.
    pub(super) changed: Arc<Notify>,
    /// Wakes the application.
    published: Notify,
    events_max: usize,
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    registered: Zxid,
    leases: BTreeMap<u32, Lease>,
    events: VecDeque<ShardEvent>,
    /// When the application last read an event.
    last_read: Option<Instant>,
    /// When it read the revocation of each lease in `leases`, by shard.
    revocations_read: BTreeMap<u32, Instant>,
    is_leaving: bool,
    has_ended: bool,
    error: Option<Error>,
}

impl State {
    fn read_event(&mut self) -> Option<ShardEvent> {
        let (event, now) = (self.events.pop_front()?, Instant::now());
        self.last_read = Some(now);
        if let ShardEvent::Revoked(lease) = &event
            && self.leases.get(&lease.shard()).map(Lease::token) == Some(lease.token())
        {
            self.revocations_read.insert(lease.shard(), now);
        }
        Some(event)
    }
}

impl Holdings {
    pub(super) fn new(count: NonZeroU32, view: Arc<View>) -> Holdings {
        Holdings {
            view: ArcSwap::new(view),
            changed: Arc::default(),
            published: Notify::new(),
            events_max: count.get() as usize * EVENTS_PER_SHARD_MAX,
            state: RwLock::default(),
        }
    }

    /// Returns the zxid of the registration that the leases belong to.
    pub(super) fn registered(&self) -> Zxid {
        self.read().registered
    }

    pub(super) fn set_registered(&self, registered: Zxid) {
        self.write().registered = registered;
    }

    pub(super) fn lease(&self, shard: u32) -> Option<Lease> {
        self.read().leases.get(&shard).cloned()
    }

    pub(super) fn leases(&self) -> Vec<Lease> {
        self.read().leases.values().cloned().collect()
    }

    /// Gives a lease to the application, unless the instance is leaving. Returns whether it did.
    pub(super) fn grant(&self, lease: &Lease) -> bool {
        let mut state = self.write();
        if state.is_leaving {
            return false;
        }
        state.leases.insert(lease.shard(), lease.clone());
        drop(state);
        self.publish(ShardEvent::Acquired(lease.clone()));
        true
    }

    /// Forgets a lease that has ended and whose last event was published.
    pub(super) fn remove(&self, lease: &Lease) {
        let mut state = self.write();
        state.leases.remove(&lease.shard());
        state.revocations_read.remove(&lease.shard());
    }

    /// Returns when the application read the revocation of `lease`, or else its last event before that one.
    pub(super) fn last_progress(&self, lease: &Lease) -> Option<Instant> {
        let state = self.read();
        state.revocations_read.get(&lease.shard()).copied().or(state.last_read)
    }

    pub(super) fn publish(&self, event: ShardEvent) {
        let State { leases, events, .. } = &mut *self.write();
        events.push_back(event);
        if events.len() > self.events_max {
            let mut unseen = BTreeSet::new();
            events.retain(|event| {
                let (shard, token) = (event.lease().shard(), event.lease().token());
                if matches!(event, ShardEvent::Acquired(_))
                    && leases.get(&shard).map(Lease::token) != Some(token)
                {
                    unseen.insert((shard, token));
                }
                !unseen.contains(&(shard, token))
            });
        }
        self.published.notify_waiters();
    }

    pub(super) async fn next(&self) -> Option<Result<ShardEvent>> {
        self.wait_for(|state| match state.read_event() {
            Some(event) => Some(Some(Ok(event))),
            None => state.has_ended.then(|| state.error.take().map(Err)),
        })
        .await
    }

    pub(super) fn leave(&self) {
        self.write().is_leaving = true;
        self.changed.notify_one();
    }

    pub(super) fn close(&self) {
        let mut state = self.write();
        state.is_leaving = true;
        state.leases.values().for_each(Lease::release);
        self.changed.notify_one();
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.read().is_leaving
    }

    pub(super) async fn leaving(&self) {
        while !self.is_leaving() {
            self.changed.notified().await;
        }
    }

    pub(super) fn end(&self, error: Option<Error>) {
        let mut state = self.write();
        (state.has_ended, state.error) = (true, error);
        self.published.notify_waiters();
    }

    pub(super) async fn ended(&self) {
        self.wait_for(|state| state.has_ended.then_some(())).await;
    }

    async fn wait_for<T>(&self, take: impl Fn(&mut State) -> Option<T>) -> T {
        loop {
            let published = self.published.notified();
            if let Some(taken) = take(&mut self.write()) {
                return taken;
            }
            published.await;
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}
