//! Serves reads and delivers watch events. A read and the registration of its watch are atomic.
//!
//! A watch belongs to a connection, with or without a session. The connection receives events only for nodes
//! that its authenticated identities may read.

use std::collections::HashMap;
use std::sync::Arc;

use quorate_core::acl::{self, Identity, Permissions};
use quorate_core::change::{Change, EventBody, Value, WatchEvent};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, Position, SessionId, Zxid};
use quorate_core::reply::{ReadReply, ReadResult};
use quorate_core::request::{ReadRequest, WatchId, WatchKind};
use quorate_core::state::{Caller, State};
use quorate_core::watches::{WatcherId, Watches, rearm};
use quorate_core::znode::Stat;

use super::subscribers::{Attached, DeferredRead};
use super::{Inner, LocalState};
use crate::sessions::outbox::{Outbox, Outgoing, Pushed};

/// The placeholder id of all watches that [`LocalState::rearm_for_session`] restores. ZooKeeper's protocol
/// has no watch ids.
const REARMED: WatchId = WatchId(0);
/// The zxid −1, which ZooKeeper uses for events that belong to no transaction.
const NO_TRANSACTION: Zxid = Zxid(u64::MAX);

/// When an event goes to many connections, they are woken in batches of this size. Small batches keep each
/// connection's memory in the CPU cache, and let the first frames be sent while later ones are still being
/// encoded.
const WAKE_BATCH: usize = 16;

/// A connection that can have watches: either a session's connection or a watch request without a session.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) outbox: Outbox,
    pub(super) identities: Arc<[Identity]>,
}

impl LocalState {
    /// Serves a read that has no session and registers no watch.
    pub fn read(&self, identities: &[Identity], request: &ReadRequest) -> ReadReply {
        let inner = self.lock();
        let caller = Caller { identities, session: None };
        let result = inner.state.read(request, &caller);
        let reply = ReadReply { zxid: inner.state.zxid(), result };
        drop(inner);
        self.note_read(None, identities, request, &reply);
        reply
    }

    fn note_read(
        &self,
        session: Option<SessionId>,
        identities: &[Identity],
        request: &ReadRequest,
        reply: &ReadReply,
    ) {
        if let Some(observer) = &self.observer {
            observer.read(session, identities, request, reply);
        }
    }

    /// Serves a session's read, atomically registers any requested watch, and queues the reply. If the
    /// session has writes in flight, the read is deferred until immediately after the last of them is
    /// applied.
    ///
    /// Returns false, without accepting the read, if `waiting_max` reads are already deferred.
    pub fn read_for_session(
        &self,
        (session, epoch): (SessionId, AttachEpoch),
        xid: u64,
        request: &ReadRequest,
        waiting_max: usize,
    ) -> bool {
        let mut inner = self.lock();
        let attached = inner.attached.get_mut(&session).filter(|attached| attached.epoch == epoch);
        let Some(attached) = attached else { return true };
        match attached.in_flight.ends() {
            Some(_) if attached.reads.len() >= waiting_max => return false,
            Some((_, after_write)) => {
                attached.reads.push_back(DeferredRead { after_write, xid, request: request.clone() });
            }
            None => self.read_all(&mut inner, session, [(xid, request)]),
        }
        true
    }

    /// Runs the reads deferred by [`LocalState::read_for_session`] whose preceding writes have been applied.
    pub(super) fn run_deferred_reads(&self, inner: &mut Inner, session: SessionId) {
        let Some(attached) = inner.attached.get_mut(&session) else { return };
        let due = match attached.in_flight.ends() {
            Some((first, _)) => attached.reads.partition_point(|read| read.after_write < first),
            None => attached.reads.len(),
        };
        let due: Vec<DeferredRead> = attached.reads.drain(..due).collect();
        self.read_all(inner, session, due.iter().map(|read| (read.xid, &read.request)));
    }

    fn read_all<'a>(
        &self,
        inner: &mut Inner,
        session: SessionId,
        requests: impl IntoIterator<Item = (u64, &'a ReadRequest)>,
    ) {
        let Some(Attached { watcher, outbox, .. }) = inner.attached.get(&session) else { return };
        let (watcher, outbox) = (*watcher, outbox.clone());
        let Some(identities) = inner.watchers.get(&watcher).map(|known| known.identities.clone()) else {
            return;
        };
        let caller = Caller { identities: &identities, session: Some(session) };
        for (xid, request) in requests {
            let result = inner.read(watcher, &outbox, &caller, request);
            let reply = ReadReply { zxid: inner.state.zxid(), result };
            self.note_read(Some(session), &identities, request, &reply);
            outbox.push(Outgoing::Read { xid, reply });
        }
    }

    /// Restores the watches that a session had on its previous connection. A watch that missed a change after
    /// `since` fires immediately, with the zxid [`NO_TRANSACTION`].
    pub fn rearm_for_session(
        &self,
        session: SessionId,
        epoch: AttachEpoch,
        identities: &[Identity],
        since: Zxid,
        watches: &[(WatchKind, String)],
    ) {
        let mut inner = self.lock();
        let Some(attached) = inner.attached.get(&session).filter(|attached| attached.epoch == epoch) else {
            return;
        };
        let (watcher, outbox) = (attached.watcher, attached.outbox.clone());
        if let Err(error) = inner.watches.check_watch_limit(watcher, watches.len()) {
            return outbox.close(error);
        }
        let caller = Caller { identities, session: Some(session) };
        for (kind, path) in watches {
            if inner.state.authorize_watch(path, identities).is_err() {
                continue;
            }
            let exists = ReadRequest::Exists { path: path.clone(), watch: None };
            let stat = match inner.state.read(&exists, &caller) {
                Ok(ReadResult::Exists(stat)) => Ok(Some(stat)),
                // If the caller may not read the node, report no missed event. The watch is still registered.
                Err(error) if matches!(error.kind, ErrorKind::NoAuth | ErrorKind::Unavailable) => Err(()),
                // Treat an invalid path as a missing node.
                Ok(_) | Err(_) => Ok(None),
            };
            let missed =
                stat.ok().and_then(|stat| rearm(*kind, stat.as_ref(), since).map(|kind| (kind, stat)));
            match missed {
                None => {
                    inner.watches.add(watcher, REARMED, path, *kind, false);
                }
                Some((event, stat)) => {
                    let position = Position { zxid: NO_TRANSACTION, ordinal: 0 };
                    let stat = stat.unwrap_or_default();
                    let (path, value) = (path.as_str().into(), Value::NotKept);
                    let body = Arc::new(EventBody { position, kind: event, path, stat, value });
                    outbox.push(Outgoing::Event(WatchEvent {
                        body,
                        with_value: false,
                        watches: vec![REARMED],
                    }));
                }
            }
        }
    }

    /// Sets the identities of a session's connection, which determine the events that its watches may
    /// receive.
    pub fn identify(&self, session: SessionId, epoch: AttachEpoch, identities: &[Identity]) {
        let mut inner = self.lock();
        let attached = inner.attached.get(&session).filter(|attached| attached.epoch == epoch);
        if let Some(watcher) = attached.map(|attached| attached.watcher)
            && let Some(watcher) = inner.watchers.get_mut(&watcher)
        {
            watcher.identities = identities.into();
        }
    }

    /// Returns the authenticated identities of each session, in the order of `sessions`. The list is empty
    /// for a session that is not attached to this member.
    pub fn identities_of(&self, sessions: &[SessionId]) -> Vec<Vec<Identity>> {
        let inner = self.lock();
        let watcher = |session| inner.watchers.get(&inner.attached.get(session)?.watcher);
        let identities = |session| watcher(session).map(|watcher| watcher.identities.to_vec());
        sessions.iter().map(|session| identities(session).unwrap_or_default()).collect()
    }

    /// Adds a watcher without a session, for a unary watch. Remove it with [`LocalState::remove_watcher`].
    pub fn add_watcher(&self, outbox: Outbox, identities: Vec<Identity>) -> WatcherId {
        self.lock().add_watcher(outbox, identities)
    }

    /// Registers a watch for a watcher without a session. If the request has a `since` position, the events
    /// after that position are replayed first.
    pub fn watch(&self, watcher: WatcherId, request: &ReadRequest) -> Result<Zxid, Error> {
        let mut inner = self.lock();
        let Some(known) = inner.watchers.get(&watcher) else {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "cannot add the watch: the watch's connection has ended",
            ));
        };
        let (outbox, identities) = (known.outbox.clone(), known.identities.clone());
        let result =
            inner.read(watcher, &outbox, &Caller { identities: &identities, session: None }, request);
        let reply = ReadReply { zxid: inner.state.zxid(), result };
        drop(inner);
        self.note_read(None, &identities, request, &reply);
        reply.result.map(|_| reply.zxid)
    }

    /// Returns the position up to which a watcher without a session has received all events. Returns `None`
    /// if events are still queued for it.
    pub fn delivered_through(&self, watcher: WatcherId) -> Option<Position> {
        let inner = self.lock();
        let known = inner.watchers.get(&watcher)?;
        (known.outbox.depth() == 0).then(|| Position::after(inner.state.zxid()))
    }

    /// Removes a watcher and its watches.
    pub fn remove_watcher(&self, watcher: WatcherId) {
        let mut inner = self.lock();
        inner.watches.remove_watcher(watcher);
        inner.watchers.remove(&watcher);
    }

    /// Returns the watched paths of each session attached to this member.
    pub fn watches_by_session(&self) -> Vec<(SessionId, Vec<Arc<str>>)> {
        let inner = self.lock();
        let sessions: HashMap<WatcherId, SessionId> =
            inner.attached.iter().map(|(session, attached)| (attached.watcher, *session)).collect();
        let by_watcher = inner.watches.by_watcher().into_iter();
        let mut found: Vec<_> =
            by_watcher.filter_map(|(watcher, paths)| Some((*sessions.get(&watcher)?, paths))).collect();
        found.sort_unstable_by_key(|(session, _)| *session);
        found
    }

    /// Returns the sessions on this member that watch `path`, with `None` for each watcher that has no
    /// session.
    pub fn watchers_of(&self, path: &str) -> Vec<Option<SessionId>> {
        let inner = self.lock();
        let watchers = inner.watches.watchers_of(path);
        let sessions: HashMap<WatcherId, SessionId> = match watchers.is_empty() {
            true => HashMap::new(),
            false => inner.attached.iter().map(|(session, attached)| (attached.watcher, *session)).collect(),
        };
        watchers.into_iter().map(|watcher| sessions.get(&watcher).copied()).collect()
    }

    /// Wakes connections that have queued events, a few at a time. Runs until the member stops.
    pub async fn run_wakes(self: Arc<Self>) {
        loop {
            let woken: Vec<Outbox> = {
                let pending_wakes = &mut self.lock().pending_wakes;
                let count = pending_wakes.len().min(WAKE_BATCH);
                pending_wakes.drain(..count).collect()
            };
            if woken.is_empty() {
                self.pending_wakes.notified().await;
                continue;
            }
            woken.iter().for_each(Outbox::wake);
            // Let the woken tasks run before waking more.
            tokio::task::yield_now().await;
        }
    }
}

impl Inner {
    pub(super) fn fire(&mut self, changes: &[Change]) {
        let Inner { state, watches, watchers, pending_wakes, .. } = self;
        let mut notified_count = 0;
        for change in changes {
            watches.trigger(change, &mut |watcher, event, list| {
                let Some(Watcher { outbox, identities }) = watchers.get(&watcher) else { return };
                let Some(event) = filter_by_roles(state, change, event, identities) else { return };
                if !acl::permits(list, Permissions::READ, identities) {
                    return;
                }
                notified_count += 1;
                if notified_count <= WAKE_BATCH {
                    outbox.push(Outgoing::Event(event));
                } else if outbox.push_quietly(Outgoing::Event(event)) == Pushed::First {
                    pending_wakes.push_back(outbox.clone());
                }
            });
        }
    }

    pub(super) fn add_watcher(&mut self, outbox: Outbox, identities: Vec<Identity>) -> WatcherId {
        self.watcher_last += 1;
        let watcher = WatcherId(self.watcher_last);
        self.watchers.insert(watcher, Watcher { outbox, identities: identities.into() });
        watcher
    }

    /// Serves a read, and adds or removes the connection's watches as requested.
    fn read(
        &mut self,
        watcher: WatcherId,
        outbox: &Outbox,
        caller: &Caller<'_>,
        request: &ReadRequest,
    ) -> Result<ReadResult, Error> {
        match request {
            ReadRequest::AddWatch { id, path, kind, since, with_value } => {
                quorate_core::path::validate(path)?;
                self.state.authorize_watch(path, caller.identities)?;
                self.check_new_watch(watcher, path, *kind)?;
                if let Some(since) = since
                    && self.replay(outbox, caller, *id, path, *kind, *since, *with_value)?
                {
                    return Ok(ReadResult::Watch);
                }
                self.watches.add(watcher, *id, path, *kind, *with_value);
                Ok(ReadResult::Watch)
            }
            ReadRequest::RemoveWatch { id, path, kind } => {
                self.watches.remove(watcher, *id, path, *kind)?;
                Ok(ReadResult::Watch)
            }
            ReadRequest::CheckWatch { path, kind } => {
                if self.watches.contains(watcher, path, *kind) {
                    Ok(ReadResult::Watch)
                } else {
                    Err(Error::new(ErrorKind::NoWatcher, path.clone()))
                }
            }
            _ => {
                let result = self.state.read(request, caller);
                if let Some((id, path, kind)) = watch_to_register(request, &result) {
                    self.state.authorize_watch(path, caller.identities)?;
                    self.check_new_watch(watcher, path, kind)?;
                    self.watches.add(watcher, id, path, kind, false);
                }
                result
            }
        }
    }

    /// Rejects a watch that would exceed a limit or quota. A watch that is already registered is not counted
    /// again.
    fn check_new_watch(&self, watcher: WatcherId, path: &str, kind: WatchKind) -> Result<(), Error> {
        match self.watches.contains(watcher, path, Some(kind)) {
            true => Ok(()),
            false => self.watches.check_watch_limit(watcher, 1).and_then(|()| self.watches.check_quota(path)),
        }
    }

    /// Queues the events that a resumed watch has missed. Returns true if the watch is one-shot and has now
    /// fired. Fails with `WatchGap` if the events would fill half of the outbox. The client must then read
    /// the current state again.
    #[allow(clippy::too_many_arguments)] // the destructured fields of an AddWatch request
    fn replay(
        &self,
        outbox: &Outbox,
        caller: &Caller<'_>,
        id: WatchId,
        path: &str,
        kind: WatchKind,
        since: Position,
        with_value: bool,
    ) -> Result<bool, Error> {
        let once = !matches!(kind, WatchKind::Persistent | WatchKind::Recursive);
        for change in self.state.changes_since(since)? {
            for (event, list) in Watches::replay(id, path, kind, with_value, &change) {
                let event = filter_by_roles(&self.state, &change, event, caller.identities);
                if let Some(event) = event
                    && acl::permits(&list, Permissions::READ, caller.identities)
                {
                    if outbox.is_half_full() {
                        return Err(Error::new(
                            ErrorKind::WatchGap,
                            "cannot resume the watch: it missed more changes than can be replayed; read the current state and watch again",
                        ));
                    }
                    outbox.push(Outgoing::Event(event));
                }
                if once {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// Filters an event by the caller's roles. Returns `None` if the roles do not permit reading the event's
/// path. If the change is to a child that the caller may not read, returns the event without the child's stat
/// and value.
fn filter_by_roles(
    state: &State,
    change: &Change,
    event: WatchEvent,
    identities: &[Identity],
) -> Option<WatchEvent> {
    let may_read = |path: &str| state.roles_permit_read(path, identities);
    if !may_read(&event.body.path) {
        return None;
    }
    if may_read(&change.path) {
        return Some(event);
    }
    let body = EventBody { stat: Stat::default(), value: Value::NotKept, ..(*event.body).clone() };
    Some(WatchEvent { body: Arc::new(body), ..event })
}

/// Returns the watch that a read registers. Data and child watches are registered only if the read succeeds.
/// An `Exists` read also registers a watch if the node is missing.
fn watch_to_register<'a>(
    request: &'a ReadRequest,
    result: &Result<ReadResult, Error>,
) -> Option<(WatchId, &'a str, WatchKind)> {
    match (request, result) {
        (ReadRequest::Get { path, watch: Some(id) }, Ok(_)) => Some((*id, path, WatchKind::Data)),
        (ReadRequest::List { path, watch: Some(id), .. }, Ok(_)) => Some((*id, path, WatchKind::Child)),
        (ReadRequest::Exists { path, watch: Some(id) }, Ok(_)) => Some((*id, path, WatchKind::Data)),
        (ReadRequest::Exists { path, watch: Some(id) }, Err(error)) if error.kind == ErrorKind::NoNode => {
            Some((*id, path, WatchKind::Exists))
        }
        _ => None,
    }
}
