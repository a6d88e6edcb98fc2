//! The leases and events that the background task shares with the application.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU32;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use quorate_core::id::Zxid;
use quorate_core::registry::shards::planner::Pacing;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Lease, ShardEvent};
use crate::error::{Error, Result};
use crate::registry::View;

/// Beyond this many unread events per shard, the events of leases that began and ended unseen are dropped. At
/// most five per shard remain.
const EVENTS_PER_SHARD_MAX: usize = 8;
/// An application that has not asked for any event this long after its first grant may use only lookups.
const FIRST_READ_TIMEOUT: Duration = Duration::from_millis(250);
/// An application that leaves its events unread for this long has stopped reading them.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Holdings {
    pub(super) view: ArcSwap<View>,
    /// Why the instance cannot take shards at the moment.
    pub(super) outage: ArcSwapOption<Error>,
    /// Wakes the background task.
    pub(super) changed: Arc<Notify>,
    /// Wakes the application.
    published: Notify,
    events_max: usize,
    confirms_explicitly: bool,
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
    /// The leases of the events that it has read since it last asked for one: at most one for each reader.
    in_progress: Vec<Lease>,
    /// When an event last arrived while none was unread.
    unread_since: Option<Instant>,
    is_leaving: bool,
    has_ended: bool,
    error: Option<Error>,
}

impl State {
    fn read_event(&mut self) -> Option<ShardEvent> {
        // A lease that began and ended unseen needs no work.
        let mut events = std::iter::from_fn(|| self.events.pop_front());
        let event = events.find(|event| event.lease().is_seen() || event.lease().is_held())?;
        let now = Instant::now();
        self.in_progress.push(event.lease().clone());
        self.last_read = Some(now);
        if let ShardEvent::Revoked(lease) = &event
            && self.leases.get(&lease.shard()).map(Lease::token) == Some(lease.token())
        {
            self.revocations_read.insert(lease.shard(), now);
        }
        Some(match event {
            ShardEvent::Acquired(lease) => ShardEvent::Acquired(lease.hand_out()),
            ShardEvent::Revoked(lease) => ShardEvent::Revoked(lease.hand_out()),
            ShardEvent::Lost(lease) => {
                lease.allow_writes();
                ShardEvent::Lost(lease)
            }
        })
    }
}

impl Holdings {
    pub(super) fn new(count: NonZeroU32, confirms_explicitly: bool, view: Arc<View>) -> Holdings {
        Holdings {
            outage: ArcSwapOption::empty(),
            view: ArcSwap::new(view),
            changed: Arc::default(),
            published: Notify::new(),
            events_max: count.get() as usize * EVENTS_PER_SHARD_MAX,
            confirms_explicitly,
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
        self.read().leases.get(&shard).filter(|lease| lease.is_held()).map(Lease::hand_out)
    }

    pub(super) fn leases(&self) -> Vec<Lease> {
        self.read().leases.values().filter(|lease| lease.is_held()).map(Lease::hand_out).collect()
    }

    /// Gives a lease to the application, unless the instance is leaving. Returns whether it did.
    pub(super) fn grant(&self, lease: &Lease) -> bool {
        let mut state = self.write();
        if state.is_leaving {
            return false;
        }
        state.leases.insert(lease.shard(), lease.clone());
        drop(state);
        // The unread event may change the pacing.
        self.changed.notify_one();
        self.publish(ShardEvent::Acquired(lease.clone()));
        true
    }

    /// Asks the application to release a lease, or releases it at once if the application has never seen it.
    pub(super) fn revoke(&self, lease: &Lease) {
        // The lock keeps a lookup from handing the lease out between the check and the release.
        let state = self.write();
        if !lease.is_seen() {
            return lease.release();
        }
        drop(state);
        lease.revoke();
        self.publish(ShardEvent::Revoked(lease.clone()));
    }

    /// Returns which requests for shards wait for confirmations, and when that changes by itself. An application
    /// confirms shards by reading events, but is free to use only lookups, and must then get its shards too.
    pub(super) fn pacing(&self, now: Instant) -> (Pacing, Option<Instant>) {
        let state = self.read();
        if self.confirms_explicitly || state.events.is_empty() {
            return (Pacing::All, None);
        }
        let since = state.last_read.max(state.unread_since).unwrap_or(now);
        let stalled_at = since + READ_TIMEOUT;
        match state.last_read {
            Some(_) if now < stalled_at => (Pacing::All, Some(stalled_at)),
            Some(_) => (Pacing::Held, None),
            None if now < since + FIRST_READ_TIMEOUT => (Pacing::All, Some(since + FIRST_READ_TIMEOUT)),
            None if now < stalled_at => (Pacing::Off, Some(stalled_at)),
            None => {
                state.leases.values().for_each(Lease::confirm);
                (Pacing::Off, None)
            }
        }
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
        let State { leases, events, unread_since, .. } = &mut *self.write();
        if events.is_empty() {
            *unread_since = Some(Instant::now());
        }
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
        let handled = std::mem::take(&mut self.write().in_progress);
        if !self.confirms_explicitly {
            handled.iter().for_each(Lease::confirm);
        }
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
