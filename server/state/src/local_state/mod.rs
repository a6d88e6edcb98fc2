//! This member's copy of the replicated state, its watches, and the clients that wait for responses.
//!
//! One lock guards the state, the watches and the waiting clients. To apply a command, the member takes the
//! lock, changes the state, queues the watch events and then queues the reply to the writer. Events and
//! replies on a connection are therefore in zxid order, and a reply never overtakes the event for a change
//! that it reflects. A read registers its watch under the same lock. This module never waits for a client.
//!
//! Invariants:
//! - the state changes only in [`LocalState::apply`], only by committed commands, in log order;
//! - a session is attached to this member from the time its Attach command is applied until the session ends
//!   or attaches to another connection;
//! - the lock is never held across an await: every method is synchronous.
//!
//! [`subscribers`] tracks waiting clients, and [`watches`] serves reads and fires watches.
//! `quorate_consensus` replicates the commands, which `quorate_coordination` builds from requests.

mod revocation;
mod subscribers;
mod watches;

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::acl::Identity;
use quorate_core::command::{Command, EntryHeader};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{MemberId, SessionId, Timestamp, Zxid};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_core::reply::ReadReply;
use quorate_core::request::ReadRequest;
use quorate_core::state::{Applied, QuotaUse, State};
use quorate_core::tenants::Tenants;
use quorate_core::watches::{WatcherId, Watches};
use rustc_hash::FxHashMap;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub use self::subscribers::{AttachParams, CallResult};
use self::subscribers::{Attached, PendingCall};
use self::watches::Watcher;
use crate::sessions::outbox::Outbox;

/// This member's applied position in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last applied log index.
    pub index: u64,
    /// The zxid of the last applied transaction.
    pub zxid: Zxid,
}

/// A hook for the simulator's invariant checks. It is called for every applied command, while the state is
/// locked and before any client is notified. It must not change anything.
pub trait ApplyObserver: Send + Sync + fmt::Debug + 'static {
    /// Called after a command of the entry at `index` has been applied.
    fn command(&self, member: MemberId, index: u64, state: &State, command: &Command, applied: &Applied);
    /// Called after the entry at `index` has been fully applied, or a snapshot at `index` has been installed.
    fn entry(&self, member: MemberId, state: &State, index: u64);
    /// Called after a client's read, whether it succeeded or failed.
    fn read(
        &self,
        _session: Option<SessionId>,
        _caller: &[Identity],
        _request: &ReadRequest,
        _reply: &ReadReply,
    ) {
    }
}

/// A member's copy of the replicated state, with the sessions and watchers connected to this member.
#[derive(Debug)]
pub struct LocalState {
    member: MemberId,
    observer: Option<Arc<dyn ApplyObserver>>,
    inner: Mutex<Inner>,
    progress: watch::Sender<Progress>,
    tenants: watch::Sender<Arc<Tenants>>,
    pending_wakes: Notify,
}

#[derive(Debug)]
struct Inner {
    state: State,
    watches: Watches,
    attached: FxHashMap<SessionId, Attached>,
    watchers: FxHashMap<WatcherId, Watcher>,
    watcher_last: u64,
    calls: FxHashMap<u64, PendingCall>,
    applied_index: u64,
    /// When the state's logical clock last advanced.
    time_advanced_at: Instant,
    gap_seen: bool,
    /// The number of applied commands that were submitted at this member.
    completed_writes: u64,
    /// For each recent `DigestMark` command: its ticket, and the state digest at the time it was applied.
    marks: VecDeque<(u64, u128)>,
    /// Outboxes with a queued event whose reader task has not been woken yet. See [`LocalState::run_wakes`].
    pending_wakes: VecDeque<Outbox>,
}

/// Number of `DigestMark` digests to keep.
const MARKS_MAX: usize = 64;

/// Current sizes, reported as gauges.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sizes {
    /// Sizes of the replicated state.
    pub state: quorate_core::state::Counts,
    /// Counts of the watches on this member.
    pub watches: quorate_core::watches::WatchCounts,
    /// Sessions attached to this member.
    pub attached: usize,
    /// The number of writes from attached sessions that have not been applied yet.
    pub in_flight: usize,
    /// Unary calls waiting for their result.
    pub calls: usize,
    /// The number of writes and unary calls that were submitted at this member and applied since the member
    /// started.
    pub completed_writes: u64,
    /// Messages waiting in all outboxes.
    pub outbox_messages: usize,
}

impl LocalState {
    /// Wraps a state that was loaded from disk at `applied_index`.
    pub fn new(member: MemberId, state: State, applied_index: u64) -> LocalState {
        let progress = Progress { index: applied_index, zxid: state.zxid() };
        let tenants = state.tenants().clone();
        let mut watches = Watches::new();
        watches.limit(&tenants);
        LocalState {
            member,
            observer: None,
            tenants: watch::Sender::new(tenants),
            inner: Mutex::new(Inner {
                state,
                watches,
                attached: FxHashMap::default(),
                watchers: FxHashMap::default(),
                watcher_last: 0,
                calls: FxHashMap::default(),
                applied_index,
                time_advanced_at: Instant::now(),
                gap_seen: false,
                completed_writes: 0,
                marks: VecDeque::new(),
                pending_wakes: VecDeque::new(),
            }),
            progress: watch::Sender::new(progress),
            pending_wakes: Notify::new(),
        }
    }

    /// Sets the observer that is called for every apply and read.
    pub fn observed_by(mut self, observer: Option<Arc<dyn ApplyObserver>>) -> LocalState {
        self.observer = observer;
        self
    }

    /// Subscribes to changes of the applied index and zxid.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Subscribes to changes of the tenants, which are the paths that have quotas.
    pub fn tenants(&self) -> watch::Receiver<Arc<Tenants>> {
        self.tenants.subscribe()
    }

    /// Returns the usage of each quota. Watch quotas apply to each member separately, so their usage counts
    /// only the watches on this member.
    pub fn quotas(&self) -> Vec<QuotaUse> {
        let inner = self.lock();
        let mut quotas = inner.state.quotas();
        for quota in quotas.iter_mut().filter(|quota| quota.kind == "watches") {
            quota.used = inner.watches.used(&quota.path);
        }
        quotas
    }

    /// If the tenants have changed, updates the watch limits and notifies the subscribers of
    /// [`LocalState::tenants`].
    fn sync_tenants(&self, inner: &mut Inner) {
        if !Arc::ptr_eq(inner.state.tenants(), &self.tenants.borrow()) {
            let tenants = inner.state.tenants().clone();
            inner.watches.limit(&tenants);
            self.tenants.send_replace(tenants);
        }
    }

    /// Waits until this member has applied the log entry at `index`.
    ///
    /// # Errors
    /// `Unavailable`: this member is stopping.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_applied(&self, index: u64) -> Result<(), Error> {
        match self.progress().wait_for(|progress| progress.index >= index).await {
            Ok(_) => Ok(()),
            Err(_) => Err(Error::new(ErrorKind::Unavailable, "this member is stopping")),
        }
    }

    /// Returns the last applied log index and zxid.
    pub fn progress_now(&self) -> Progress {
        *self.progress.borrow()
    }

    /// Runs `inspect` on the state. No entries can be applied meanwhile, so `inspect` must be fast.
    pub fn with_state<T>(&self, inspect: impl FnOnce(&State) -> T) -> T {
        inspect(&self.lock().state)
    }

    /// Returns the state digest that was recorded when the `DigestMark` command with ticket `mark` was
    /// applied. Returns `None` unless this member applied that command recently.
    pub fn digest_at_mark(&self, mark: u64) -> Option<u128> {
        self.lock().marks.iter().find(|(ticket, _)| *ticket == mark).map(|(_, digest)| *digest)
    }

    /// Runs `inspect` on the last applied log index and the state at that index.
    pub fn with_applied_state<T>(&self, inspect: impl FnOnce(u64, &State) -> T) -> T {
        let inner = self.lock();
        inspect(inner.applied_index, &inner.state)
    }

    /// Runs `change` on the state. Use this only for checkpointing: to freeze the state, or to read the
    /// changed records from the frozen view.
    pub fn with_state_mut<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(&mut self.lock().state)
    }

    /// Applies one log entry's commands.
    pub fn apply(&self, index: u64, header: &EntryHeader, commands: &[Command]) {
        let mut inner = self.lock();
        inner.state.prefetch(commands);
        let mut header = *header;
        if is_injected(InjectedBug::TimeByMember) {
            header.time.0 += self.member.0 as i64;
        }
        let before = inner.state.time();
        for command in commands {
            let applied = inner.state.apply(&header, command);
            if let Some(observer) = &self.observer {
                observer.command(self.member, index, &inner.state, command, &applied);
            }
            if let Some(session) = inner.publish(self.member, command, applied) {
                self.run_deferred_reads(&mut inner, session);
            }
        }
        self.sync_tenants(&mut inner);
        inner.applied_index = index;
        if inner.state.time() > before {
            inner.time_advanced_at = Instant::now();
        }
        self.observe_entry(&inner);
        let progress = Progress { index, zxid: inner.state.zxid() };
        let has_pending_wakes = !inner.pending_wakes.is_empty();
        drop(inner);
        if has_pending_wakes {
            self.pending_wakes.notify_one();
        }
        self.progress.send_replace(progress);
    }

    /// Advances the applied index past an entry that has no commands.
    pub fn apply_empty_entry(&self, index: u64) {
        let mut inner = self.lock();
        inner.applied_index = index;
        self.observe_entry(&inner);
        drop(inner);
        self.progress.send_modify(|progress| progress.index = index);
    }

    /// Replaces the state with that of an installed snapshot. First closes all connections with a retryable
    /// error.
    pub fn install(&self, state: State, applied_index: u64) {
        let mut inner = self.lock();
        inner.disconnect_all(&Error::new(
            ErrorKind::Unavailable,
            "this member installed a snapshot; reconnect and resume",
        ));
        inner.state = state;
        self.sync_tenants(&mut inner);
        inner.time_advanced_at = Instant::now();
        inner.applied_index = applied_index;
        self.observe_entry(&inner);
        let progress = Progress { index: applied_index, zxid: inner.state.zxid() };
        drop(inner);
        self.progress.send_replace(progress);
    }

    /// Closes all connections and fails all pending calls with `reason`. Used at shutdown.
    pub fn disconnect_all(&self, reason: &Error) {
        self.lock().disconnect_all(reason);
    }

    /// Returns the state's logical time and the instant at which it last advanced.
    pub fn time(&self) -> (Timestamp, Instant) {
        let inner = self.lock();
        (inner.state.time(), inner.time_advanced_at)
    }

    /// Returns the current sizes, for gauges.
    pub fn sizes(&self) -> Sizes {
        let inner = self.lock();
        Sizes {
            state: inner.state.counts(),
            watches: inner.watches.counts(),
            attached: inner.attached.len(),
            in_flight: inner.attached.values().map(|attached| attached.in_flight.len()).sum(),
            calls: inner.calls.len(),
            completed_writes: inner.completed_writes,
            outbox_messages: inner.watchers.values().map(|watcher| watcher.outbox.depth()).sum(),
        }
    }

    fn observe_entry(&self, inner: &Inner) {
        if let Some(observer) = &self.observer {
            observer.entry(self.member, &inner.state, inner.applied_index);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    /// Fires the watches for an applied command, then responds to its client if that client is connected to
    /// this member. Returns the client's session if it has deferred reads that can now run.
    fn publish(&mut self, member: MemberId, command: &Command, mut applied: Applied) -> Option<SessionId> {
        let changes = std::mem::take(&mut applied.changes);
        if is_injected(InjectedBug::WatchesAfterReplies) {
            let reader = self.respond(member, command, applied);
            self.fire(&changes);
            reader
        } else {
            self.fire(&changes);
            self.respond(member, command, applied)
        }
    }
}
