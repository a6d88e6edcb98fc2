//! This member's copy of the replicated state, its watches, and the clients that wait for responses.
//!
//! A read-write lock guards the state, and a mutex guards the watches and the waiting clients. Applying a
//! command takes both locks, changes the state, queues the watch events and then queues the reply to the
//! client that wrote. A read holds the state's read lock until it has registered its watch and queued its
//! reply. So reads run in parallel, events and replies on a connection are in zxid order, and a client
//! receives the event for a change before any reply that reflects the change. This module never waits for a
//! client.
//!
//! Invariants:
//! - the state changes only by applying committed commands, in log order;
//! - a session is attached to this member from the time its Attach command is applied until the session ends
//!   or attaches to another connection;
//! - the state lock is taken before the mutex, and no lock is held across an await;
//! - the thread that runs Raft never waits for either lock. It reads a copy of the state's metadata
//!   ([`summary`]), applies small entries itself if the locks are free ([`small_entries`]), and passes all
//!   other work to a dedicated state thread.
//!
//! [`subscribers`] tracks waiting clients, [`watches`] serves reads and registers watches, and [`fan_out`]
//! fires them. [`large_reads`] shares large results between sessions. [`session_owners`] limits the sessions
//! of each client. `quorate_coordination` builds commands from requests, and `quorate_consensus` replicates
//! them.

mod fan_out;
mod hand_overs;
mod holders;
mod large_reads;
mod revocation;
mod session_owners;
mod small_entries;
mod subscribers;
mod summary;
mod usage;
mod wakes;
mod watches;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use quorate_core::access::Access;
use quorate_core::access::acl::Identity;
use quorate_core::access::tenants::Tenants;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{MemberId, SessionId};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_core::operations::command::{Command, EntryHeader, Operation, Origin};
use quorate_core::operations::reply::ReadReply;
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::{Applied, State};
use quorate_core::watches::{WatcherId, Watches};
use quorate_runtime::opaque::Opaque;
use quorate_runtime::pool::Pool;
use quorate_runtime::threads::Executor;
use quorate_runtime::weak_table::WeakTable;
use rustc_hash::FxHashMap;
use tokio::sync::{Notify, Semaphore, watch};

pub use self::hand_overs::Acquired;
use self::hand_overs::HandOvers;
pub use self::large_reads::{Encoding, SharedRead};
use self::session_owners::SessionOwners;
pub use self::session_owners::{Ending, SessionRecord};
pub use self::subscribers::{AttachParams, CallResult, SLOW_REQUEST};
use self::subscribers::{Attached, PendingCall};
use self::summary::Published;
pub use self::summary::{Progress, Summary};
use self::wakes::{Wake, WakeQueue};
use self::watches::Watcher;
use crate::client_memory::{Backlog, RequestBudget, client_share};
use crate::load::Load;
use crate::ring_memory::RingMemory;
use crate::sessions::outbox::Outbox;

/// The number of znodes that are hashed in one step when the digest (the hash of the whole state) is
/// recomputed. The state lock is released between steps.
const DIGEST_STEP_NODES: u32 = 2048;

/// A hook for the simulator's invariant checks. It is called for every applied command, while the state is
/// locked and before any client is notified. It must not change anything.
pub trait ApplyObserver: Send + Sync + fmt::Debug + 'static {
    /// Called after a command of the entry at `index` has been applied.
    fn command(&self, member: MemberId, index: u64, state: &State, command: &Command, applied: &Applied);
    /// Called after the entry at `index` has been fully applied, or a snapshot at `index` has been installed.
    fn entry(&self, member: MemberId, state: &State, index: u64);
    /// Called with a state whose commands were not observed here: the one at the start, and each installed snapshot.
    fn loaded(&self, _state: &State) {}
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
    /// The executor of the state thread, which applies log entries on behalf of the consensus thread.
    writer: Executor,
    state: Opaque<RwLock<State>>,
    inner: Opaque<Mutex<Inner>>,
    published: Mutex<Published>,
    attached_count: Arc<AtomicUsize>,
    shared_reads: Mutex<large_reads::Cache>,
    /// One of these is held while a shared list is built. There are several, so that other lists rarely wait.
    list_turns: [Mutex<()>; 31],
    own_changes: WeakTable<SessionId, Notify>,
    node_changes: WeakTable<Arc<str>, Notify>,
    progress: watch::Sender<Progress>,
    tenants: watch::Sender<Arc<Tenants>>,
    access: watch::Sender<Arc<Access>>,
    gap: Notify,
    pending_wakes: Notify,
    wake_queue: WakeQueue,
    /// Ensures that only one task at a time recomputes the digest, the hash of the whole state.
    digest_scan: Semaphore,
    request_budget: RequestBudget,
    backlog: Backlog,
    connections: Pool,
    rings: RingMemory,
    load: Arc<Load>,
}

/// The watches and the waiting clients.
#[derive(Debug, Default)]
struct Inner {
    watches: Watches,
    attached: FxHashMap<SessionId, Attached>,
    /// The number of attached sessions, which can be read without taking the lock.
    attached_count: Arc<AtomicUsize>,
    watchers: FxHashMap<WatcherId, Watcher>,
    watcher_last: u64,
    owners: SessionOwners,
    hand_overs: HandOvers,
    /// When this member, as the leader, last rejected a write of each team for its rate.
    throttled: std::collections::BTreeMap<String, tokio::time::Instant>,
    calls: FxHashMap<u64, PendingCall>,
    gap_seen: bool,
    load: Arc<Load>,
    /// A session's write that took long, and its duration, until it is logged.
    slow_write: Option<(Bytes, Duration)>,
    /// The number of applied commands that were submitted at this member.
    completed_writes: u64,
    /// The connection tasks to wake once the current log entry has been fully applied. If the tasks were
    /// woken earlier, they would block on the locks that are held during apply. They would also send their
    /// replies one at a time instead of in a batch.
    wakes: Vec<Wake>,
    /// The outgoing queues of connections that have a new watch event, but whose sending task has not been
    /// woken yet. See [`LocalState::run_event_wakes`].
    pending_wakes: VecDeque<Outbox>,
}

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
    /// The number of messages waiting in the outgoing queues of all connections.
    pub outbox_messages: usize,
}

impl LocalState {
    /// Wraps a state that was loaded from disk at `applied_index`.
    pub fn new(member: MemberId, state: State, applied_index: u64) -> LocalState {
        let progress = Progress { index: applied_index, zxid: state.zxid() };
        let tenants = state.tenants().clone();
        let mut inner = Inner { hand_overs: HandOvers::since(&state), ..Inner::default() };
        inner.watches.limit(&tenants);
        LocalState {
            member,
            observer: None,
            writer: Executor::default(),
            published: Mutex::new(Published::new(&state, applied_index)),
            access: watch::Sender::new(state.access().clone()),
            state: Opaque::new(RwLock::new(state)),
            attached_count: inner.attached_count.clone(),
            load: inner.load.clone(),
            inner: Opaque::new(Mutex::new(inner)),
            shared_reads: Mutex::default(),
            list_turns: Default::default(),
            own_changes: WeakTable::default(),
            node_changes: WeakTable::default(),
            progress: watch::Sender::new(progress),
            tenants: watch::Sender::new(tenants),
            gap: Notify::new(),
            pending_wakes: Notify::new(),
            wake_queue: WakeQueue::default(),
            digest_scan: Semaphore::new(1),
            request_budget: RequestBudget::new(usize::MAX),
            backlog: Backlog::default(),
            connections: Pool::default(),
            rings: RingMemory::default(),
        }
    }

    /// Sets the executor on which [`LocalState::on_state_thread`] runs its work, such as applying log
    /// entries. By default, that work runs on the caller's thread.
    pub fn written_by(mut self, writer: Executor) -> LocalState {
        self.writer = writer;
        self
    }

    /// Limits the [memory of clients](crate::client_memory) to `bytes`. By default, it is unlimited.
    pub fn with_client_memory(mut self, bytes: usize) -> LocalState {
        // Requests, the backlog and watches get equal parts.
        let part = bytes / 3;
        self.request_budget = RequestBudget::new(part);
        self.backlog = Backlog::new(part);
        self.lock().watches.limit_memory(part, client_share(part));
        self.with_state(|state| self.lock().owners.limit(state, bytes));
        self
    }

    /// Returns the memory budget for incoming requests. Frontends reserve bytes from it for each request that
    /// they receive.
    pub fn request_budget(&self) -> &RequestBudget {
        &self.request_budget
    }

    /// Returns the shared counter of the bytes that are queued for all connections.
    pub fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// Returns the pool of the client connections that have sent a request.
    pub fn connections(&self) -> &Pool {
        &self.connections
    }

    /// Returns the hash rings that this member caches for teams.
    pub fn rings(&self) -> &RingMemory {
        &self.rings
    }

    /// Returns the counters of the load by client and path.
    pub fn load(&self) -> &Load {
        &self.load
    }

    /// Runs `work` on the state thread. The consensus thread uses this for everything that locks the state.
    pub async fn on_state_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&LocalState) -> T + Send + 'static,
    ) -> T {
        let local = self.clone();
        self.writer.run(async move { work(&local) }).await
    }

    /// Sets the observer that is called for every apply and read.
    pub fn observed_by(mut self, observer: Option<Arc<dyn ApplyObserver>>) -> LocalState {
        if let Some(observer) = &observer {
            observer.loaded(&self.state.read());
        }
        self.observer = observer;
        self
    }

    /// Subscribes to changes of the applied index and zxid. A permanent task should wait for something rarer: waking
    /// its thread on every member adds about a tenth to the cost of a single write.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Subscribes to changes of the tenants, which are the paths that have quotas.
    pub fn tenants(&self) -> watch::Receiver<Arc<Tenants>> {
        self.tenants.subscribe()
    }

    /// Subscribes to changes of the roles and the access policy.
    pub fn access(&self) -> watch::Receiver<Arc<Access>> {
        self.access.subscribe()
    }

    /// Notifies the subscribers of [`LocalState::access`] and [`LocalState::tenants`] of any change in `state`, and
    /// updates the tenants' watch limits.
    fn publish_rules(&self, state: &State, inner: &mut Inner) {
        if !Arc::ptr_eq(state.access(), &self.access.borrow()) {
            self.access.send_replace(state.access().clone());
        }
        if !Arc::ptr_eq(state.tenants(), &self.tenants.borrow()) {
            let tenants = state.tenants().clone();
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

    /// Runs `inspect` on the state. No entries can be applied meanwhile, so `inspect` must be fast. It must not
    /// lock the state again.
    pub fn with_state<T>(&self, inspect: impl FnOnce(&State) -> T) -> T {
        inspect(&self.state())
    }

    /// Runs `inspect` on the last applied log index and the state at that index.
    pub fn with_applied_state<T>(&self, inspect: impl FnOnce(u64, &State) -> T) -> T {
        let state = self.state();
        inspect(self.progress_now().index, &state)
    }

    /// Runs `change` with mutable access to the state. It must change nothing that is replicated. The
    /// checkpoint writer uses this to freeze and read a view, and expiry to take the nodes that have changed.
    pub fn with_state_mut<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.write();
        let result = change(&mut state);
        self.published.lock().update_unreplicated(&state);
        result
    }

    /// Recomputes the state's digest (a hash of all its records) from scratch, and returns its difference
    /// from the digest that is maintained incrementally. The result is 0 unless the state is corrupt. Entries
    /// are applied and reads are served meanwhile.
    pub async fn digest_drift(self: &Arc<Self>) -> u128 {
        let _turn = self.digest_scan.acquire().await;
        self.on_state_thread(|local| local.state.write().reset_digest_scan()).await;
        loop {
            let step = self.on_state_thread(|local| {
                let mut state = local.state.write();
                state.scan_digest(DIGEST_STEP_NODES).map(|digest| digest.0.wrapping_sub(state.digest().0))
            });
            if let Some(drift) = step.await {
                return drift;
            }
        }
    }

    /// Applies one log entry's commands.
    pub fn apply(&self, index: u64, header: &EntryHeader, commands: &[Command]) {
        self.apply_locked(self.state.write(), self.lock(), index, header, commands);
    }

    fn apply_locked(
        &self,
        mut state: RwLockWriteGuard<'_, State>,
        mut inner: MutexGuard<'_, Inner>,
        index: u64,
        header: &EntryHeader,
        commands: &[Command],
    ) {
        state.prefetch(commands);
        let mut header = *header;
        if is_injected(InjectedBug::TimeByMember) {
            header.time.0 += self.member.0 as i64;
        }
        for command in commands {
            let applied = state.apply(&header, command);
            if let Some(observer) = &self.observer {
                observer.command(self.member, index, &state, command, &applied);
            }
            if let (Operation::DigestMark, Origin::Call { ticket, .. }) =
                (&command.operation, &command.origin)
            {
                self.published.lock().add_mark(*ticket, state.digest().0);
            }
            inner.owners.record(&state, command, &applied);
            inner.hand_overs.record(&state, &applied.changes);
            self.signal_holders(&command.operation, &applied.changes);
            if let Some(session) = inner.publish(&state, self.member, command, applied) {
                self.run_deferred_reads(&state, &mut inner, session);
            }
        }
        self.publish_rules(&state, &mut inner);
        if inner.gap_seen {
            self.gap.notify_one();
        }
        let progress = self.finish_entry(&state, index);
        let wakes = std::mem::take(&mut inner.wakes);
        let has_pending_wakes = !inner.pending_wakes.is_empty();
        drop((inner, state));
        self.wake_all(wakes);
        if has_pending_wakes {
            self.pending_wakes.notify_one();
        }
        self.progress.send_replace(progress);
    }

    /// Advances the applied index past an entry that has no commands.
    pub fn apply_empty_entry(&self, index: u64) {
        let progress = self.finish_entry(&self.state.write(), index);
        self.progress.send_replace(progress);
    }

    /// Replaces the state with that of an installed snapshot. First closes all connections with a retryable
    /// error.
    pub fn install(&self, installed: State, applied_index: u64) {
        let mut state = self.state.write();
        let mut inner = self.lock();
        inner.disconnect_all(&Error::new(
            ErrorKind::Unavailable,
            "this member installed a snapshot and closed its client connections; reconnect and resume",
        ));
        let replaced = std::mem::replace(&mut *state, installed);
        inner.owners.reload(&state);
        inner.hand_overs = HandOvers::since(&state);
        self.publish_rules(&state, &mut inner);
        if let Some(observer) = &self.observer {
            observer.loaded(&state);
        }
        let progress = self.finish_entry(&state, applied_index);
        drop((inner, state));
        self.progress.send_replace(progress);
        // Freeing a large tree takes a while, so do it without the locks.
        drop(replaced);
    }

    /// Closes all connections and fails all pending calls with `reason`. Used at shutdown.
    pub fn disconnect_all(&self, reason: &Error) {
        self.lock().disconnect_all(reason);
    }

    /// Returns the current sizes, for gauges.
    pub fn sizes(&self) -> Sizes {
        let state = self.state().counts();
        let inner = self.lock();
        Sizes {
            state,
            watches: inner.watches.counts(),
            attached: inner.attached.len(),
            in_flight: inner.attached.values().map(|attached| attached.in_flight.len()).sum(),
            calls: inner.calls.len(),
            completed_writes: inner.completed_writes,
            outbox_messages: inner.watchers.values().map(|watcher| watcher.outbox.depth()).sum(),
        }
    }

    /// Publishes the state's metadata after the entry at `index` has been applied, so that the Raft thread
    /// can read the metadata without the state lock. The state is still locked during this call, so clients
    /// never see data that is newer than the published metadata.
    fn finish_entry(&self, state: &State, index: u64) -> Progress {
        if let Some(observer) = &self.observer {
            observer.entry(self.member, state, index);
        }
        self.published.lock().update(state, index)
    }

    /// Locks the state for reading. The lock admits no new readers while a writer waits, so reads cannot
    /// starve apply.
    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    /// Fires the watches for an applied command. Then responds to the command's client, if that client is
    /// connected to this member. If the client has deferred reads that can now run, returns its session id.
    fn publish(
        &mut self,
        state: &State,
        member: MemberId,
        command: &Command,
        mut applied: Applied,
    ) -> Option<SessionId> {
        let changes = std::mem::take(&mut applied.changes);
        if !is_injected(InjectedBug::WatchesAfterReplies) {
            self.fire(state, &changes);
        }
        let reader = self.respond(state, member, command, applied);
        if is_injected(InjectedBug::WatchesAfterReplies) {
            self.fire(state, &changes);
        }
        if let Operation::SetAcl { path, .. } = &command.operation
            && quorate_core::tree::path::validate(path).is_ok()
        {
            self.recheck_watches_on(state, path);
        }
        reader
    }
}
