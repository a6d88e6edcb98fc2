//! Serves reads and manages watches. A read and the registration of its watch are atomic.
//!
//! A watch belongs to a connection, with or without a session. The connection receives events only for nodes
//! that its authenticated identities may read.

use std::sync::Arc;

use quorate_core::access::acl::{self, Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, Position, SessionId, Zxid};
use quorate_core::operations::reply::{ReadReply, ReadResult};
use quorate_core::operations::request::{ReadRequest, WatchId, WatchKind};
use quorate_core::state::{Caller, State};
use quorate_core::watches::change::{EventBody, Value, WatchEvent};
use quorate_core::watches::{WatcherId, Watches};

use super::fan_out::filter_by_roles;
use super::large_reads::Found;
use super::subscribers::{Deferred, Unlogged, rejection};
use super::{Inner, LocalState};
use crate::load::{self, Usage};
use crate::sessions::outbox::{Outbox, Outgoing, weight_of_read};

/// The placeholder id of all watches that [`LocalState::rearm_for_session`] restores. ZooKeeper's protocol
/// has no watch ids.
const REARMED: WatchId = WatchId(0);
/// The zxid −1, which ZooKeeper uses for events that belong to no transaction.
const NO_TRANSACTION: Zxid = Zxid(u64::MAX);

/// A connection that can have watches: either a session's connection or a watch request without a session.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) outbox: Outbox,
    pub(super) identities: Arc<[Identity]>,
    pub(super) session: Option<SessionId>,
    /// The error that ends the connection when one of its watches loses access. With `None`, the watch stays.
    pub(super) denial: Option<ErrorKind>,
}

/// The connection for which a read is served.
struct Reader {
    watcher: WatcherId,
    session: Option<SessionId>,
    outbox: Outbox,
    identities: Arc<[Identity]>,
    reports_denials: bool,
}

impl Reader {
    fn caller(&self) -> Caller<'_> {
        Caller { identities: &self.identities, session: self.session }
    }
}

impl LocalState {
    /// Serves a read that has no session and registers no watch.
    pub fn read(&self, identities: &[Identity], request: &ReadRequest) -> ReadReply {
        let caller = Caller { identities, session: None };
        let reply =
            self.with_state(|state| ReadReply { zxid: state.zxid(), result: state.read(request, &caller) });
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
        if self.load.is_counting() {
            let bytes = reply.result.as_ref().map_or(0, weight_of_read);
            self.load.count(Caller { identities, session }, load::path_of(request), Usage::read(bytes));
        }
        if let Some(observer) = &self.observer {
            observer.read(session, identities, request, reply);
        }
    }

    /// Serves a session's read, atomically registers any requested watch, and queues the reply. If the
    /// session has writes in flight, the read is deferred until immediately after the last of them is
    /// applied.
    ///
    /// Returns false if the caller must try again, because `waiting_max` reads are already deferred.
    pub fn read_for_session(
        &self,
        (session, epoch): (SessionId, AttachEpoch),
        xid: u64,
        request: &ReadRequest,
        waiting_max: usize,
    ) -> bool {
        let state = self.state();
        let mut inner = self.lock();
        let attached = inner.attached.get_mut(&session).filter(|attached| attached.epoch == epoch);
        let Some(attached) = attached else { return true };
        match attached.in_flight.newest() {
            Some(_) if attached.deferred.len() >= waiting_max => return false,
            Some(after_write) => {
                let request = Unlogged::Read { xid, request: request.clone() };
                attached.deferred.push_back(Deferred { after_write, request });
            }
            None => {
                let watcher = attached.watcher;
                let Some(reader) = inner.reader(watcher, Some(session)) else { return true };
                // Let other reads run. The read lock on the state still excludes apply.
                drop(inner);
                self.serve(&state, &reader, xid, request, |result| {
                    self.lock().update_watches(&state, &reader, request, result)
                });
            }
        }
        true
    }

    /// Runs the reads deferred by [`LocalState::read_for_session`] whose preceding writes have been applied.
    pub(super) fn run_deferred_reads(&self, state: &State, inner: &mut Inner, session: SessionId) {
        let Some(attached) = inner.attached.get_mut(&session) else { return };
        let due = match attached.in_flight.oldest() {
            Some(oldest) => attached.deferred.partition_point(|read| read.after_write < oldest),
            None => attached.deferred.len(),
        };
        let due: Vec<Deferred> = attached.deferred.drain(..due).collect();
        let watcher = attached.watcher;
        let Some(reader) = inner.reader(watcher, Some(session)) else { return };
        for deferred in due {
            match deferred.request {
                Unlogged::Read { xid, request } => self.serve(state, &reader, xid, &request, |result| {
                    inner.update_watches(state, &reader, &request, result)
                }),
                Unlogged::RejectedWrite { number, error } => {
                    _ = reader.outbox.push(rejection(state, number, error))
                }
            }
        }
    }

    /// Like [`LocalState::read_for_session`], for a connection that has no session.
    pub fn read_for_watcher(&self, watcher: WatcherId, xid: u64, request: &ReadRequest) {
        let state = self.state();
        let Some(reader) = self.lock().reader(watcher, None) else { return };
        self.serve(&state, &reader, xid, request, |result| {
            self.lock().update_watches(&state, &reader, request, result)
        });
    }

    /// Serves a session's read and queues the reply. Calls `update_watches` if the request involves a watch.
    fn serve(
        &self,
        state: &State,
        reader: &Reader,
        xid: u64,
        request: &ReadRequest,
        update_watches: impl FnOnce(&Result<ReadResult, Error>) -> Result<(), Error>,
    ) {
        let zxid = state.zxid();
        let mut found = if is_watch_request(request) {
            Found::Own(ReadReply { zxid, result: Ok(ReadResult::Watch) })
        } else if reader.outbox.accepts_shared_reads() {
            self.read_shared(state, request, &reader.caller(), reader.outbox.backlog())
        } else {
            Found::Own(ReadReply { zxid, result: state.read(request, &reader.caller()) })
        };
        if let Found::Own(ReadReply { result: Ok(result), .. }) = &found
            && let Err(error) = self.admit_response(reader.outbox.backlog(), weight_of_read(result))
        {
            found = Found::Own(ReadReply { zxid, result: Err(error) });
        }
        let result = &found.reply().result;
        if (is_watch_request(request) || watch_to_register(request, result).is_some())
            && let Err(error) = update_watches(result)
        {
            found = Found::Own(ReadReply { zxid, result: Err(error) });
        }
        self.note_read(reader.session, &reader.identities, request, found.reply());
        reader.outbox.push(match found {
            Found::Shared(shared) => Outgoing::SharedRead { xid, zxid, shared },
            Found::Own(reply) => Outgoing::Read { xid, reply },
        });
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
        let state = self.state();
        let mut inner = self.lock();
        let Some(attached) = inner.attached.get(&session).filter(|attached| attached.epoch == epoch) else {
            return;
        };
        let watcher = attached.watcher;
        let outbox = attached.outbox.clone();
        let memory = inner.watches.check_memory(watcher, watches.iter().map(|(_, path)| path.as_str()));
        // The budget is not checked: a client that has moved here must keep the watches that it was granted.
        if let Err(error) = inner.watches.check_watch_limit(watcher, watches.len()).and(memory) {
            return outbox.close(error);
        }
        let caller = Caller { identities, session: Some(session) };
        for (kind, path) in watches {
            if state.authorize_watch(path, identities).is_err() {
                continue;
            }
            match state.missed_event(*kind, path, since, &caller) {
                None => {
                    inner.watches.add(watcher, REARMED, path, *kind, false);
                }
                Some((event, stat)) => {
                    let position = Position { zxid: NO_TRANSACTION, ordinal: 0 };
                    let path = path.as_str().into();
                    let value = Value::NotKept;
                    let body = Arc::new(EventBody { position, kind: event, path, stat, value });
                    outbox.push(Outgoing::Event(WatchEvent {
                        body,
                        with_value: false,
                        watches: vec![REARMED],
                        is_last_change: false,
                    }));
                }
            }
        }
    }

    /// Sets the identities of a session's connection, which determine the events that its watches may
    /// receive.
    pub fn identify(&self, session: SessionId, epoch: AttachEpoch, identities: &[Identity]) {
        let payer = self.state().access().payer_of(identities);
        let inner = &mut *self.lock();
        let attached = inner.attached.get(&session).filter(|attached| attached.epoch == epoch);
        let Some(id) = attached.map(|attached| attached.watcher) else { return };
        let Some(watcher) = inner.watchers.get_mut(&id) else { return };
        watcher.identities = identities.into();
        if let Some(payer) = payer {
            watcher.outbox.backlog().transfer(payer.clone());
            inner.watches.set_payer(id, payer);
        }
    }

    /// Returns the number of a session's watches, or `None` if it is not attached to this member.
    pub fn watch_count_of(&self, session: SessionId) -> Option<usize> {
        let inner = self.lock();
        Some(inner.watches.count_of(inner.attached.get(&session)?.watcher))
    }

    /// Returns the authenticated identities of each session, in the order of `sessions`. The list is empty
    /// for a session that is not attached to this member.
    pub fn identities_of(&self, sessions: &[SessionId]) -> Vec<Vec<Identity>> {
        let inner = self.lock();
        let watcher = |session| inner.watchers.get(&inner.attached.get(session)?.watcher);
        let identities = |session| watcher(session).map(|watcher| watcher.identities.to_vec());
        sessions.iter().map(|session| identities(session).unwrap_or_default()).collect()
    }

    /// Registers a watcher, which is a receiver of watch events, that belongs to no session. Its events are
    /// queued in `outbox`. Remove it with [`LocalState::remove_watcher`].
    pub fn add_watcher(&self, outbox: Outbox, identities: Vec<Identity>) -> WatcherId {
        self.with_state(|state| self.lock().add_watcher(state, outbox, identities, None))
    }

    /// Registers a watch for a watcher that has no session, and returns the current zxid. If the request sets
    /// `since`, the past events after that point are replayed first.
    pub fn watch(&self, watcher: WatcherId, request: &ReadRequest) -> Result<Zxid, Error> {
        let state = self.state();
        let mut inner = self.lock();
        let Some(reader) = inner.reader(watcher, None) else {
            return Err(connection_ended());
        };
        let result = if is_watch_request(request) {
            Ok(ReadResult::Watch)
        } else {
            state.read(request, &reader.caller())
        };
        let result = inner.update_watches(&state, &reader, request, &result).and(result);
        let reply = ReadReply { zxid: state.zxid(), result };
        drop((inner, state));
        self.note_read(None, &reader.identities, request, &reply);
        reply.result.map(|_| reply.zxid)
    }

    /// Returns the current position in the event stream, provided that `watcher` has received all its events
    /// so far. Returns `None` if events are still queued for the watcher, or if it has been removed. Used for
    /// watchers that have no session.
    pub fn delivered_through(&self, watcher: WatcherId) -> Option<Position> {
        let state = self.state();
        let inner = self.lock();
        let known = inner.watchers.get(&watcher)?;
        (known.outbox.depth() == 0).then(|| Position::after(state.zxid()))
    }

    /// Removes a watcher and its watches.
    pub fn remove_watcher(&self, watcher: WatcherId) {
        let mut inner = self.lock();
        inner.watches.remove_watcher(watcher);
        inner.watchers.remove(&watcher);
    }

    /// Returns the total number of watches of the sessions attached to this member. Watches without a
    /// session, such as the member's internal ones, are not counted.
    pub fn session_watch_count(&self) -> usize {
        let inner = self.lock();
        inner.attached.values().map(|attached| inner.watches.count_of(attached.watcher)).sum()
    }

    /// Returns the watched paths of each session attached to this member.
    pub fn watches_by_session(&self) -> Vec<(SessionId, Vec<Arc<str>>)> {
        let inner = self.lock();
        let by_watcher = inner.watches.by_watcher().into_iter();
        let mut found: Vec<_> = by_watcher
            .filter_map(|(watcher, paths)| Some((inner.watchers.get(&watcher)?.session?, paths)))
            .collect();
        found.sort_unstable_by_key(|(session, _)| *session);
        found
    }

    /// Returns the sessions on this member that watch `path`, with `None` for each watcher that has no
    /// session.
    pub fn watchers_of(&self, path: &str) -> Vec<Option<SessionId>> {
        let inner = self.lock();
        let watchers = inner.watches.watchers_of(path);
        watchers.into_iter().map(|watcher| inner.watchers.get(&watcher)?.session).collect()
    }
}

impl Inner {
    pub(super) fn add_watcher(
        &mut self,
        state: &State,
        outbox: Outbox,
        identities: Vec<Identity>,
        session: Option<SessionId>,
    ) -> WatcherId {
        self.watcher_last += 1;
        let watcher = WatcherId(self.watcher_last);
        if let Some(payer) = state.access().payer_of(&identities) {
            self.watches.set_payer(watcher, payer);
        }
        self.watchers
            .insert(watcher, Watcher { outbox, identities: identities.into(), session, denial: None });
        watcher
    }

    fn reader(&self, watcher: WatcherId, session: Option<SessionId>) -> Option<Reader> {
        let Watcher { outbox, identities, denial, .. } = self.watchers.get(&watcher)?;
        Some(Reader {
            watcher,
            session,
            outbox: outbox.clone(),
            identities: identities.clone(),
            reports_denials: denial.is_some(),
        })
    }

    /// Performs the part of `request` that concerns watches: adds or removes a watch of the connection, or
    /// checks that one exists. For a read that asks for a watch, the read's `result` determines whether the
    /// watch is added.
    fn update_watches(
        &mut self,
        state: &State,
        reader: &Reader,
        request: &ReadRequest,
        result: &Result<ReadResult, Error>,
    ) -> Result<(), Error> {
        let watcher = reader.watcher;
        // The connection may have ended during the read. Nothing would remove a watch that is added now.
        if !self.watchers.contains_key(&watcher) {
            return Err(connection_ended());
        }
        match request {
            ReadRequest::AddWatch { id, path, kind, since, with_value } => {
                quorate_core::tree::path::validate(path)?;
                state.authorize_watch(path, &reader.identities)?;
                self.check_new_watch(state, watcher, *id, path, *kind)?;
                if let Some(since) = since
                    && Inner::replay(state, reader, *id, path, *kind, *since, *with_value)?
                {
                    return Ok(());
                }
                self.watches.add(watcher, *id, path, *kind, *with_value);
            }
            ReadRequest::RemoveWatch { id, path, kind } => self.watches.remove(watcher, *id, path, *kind)?,
            ReadRequest::CheckWatch { path, kind } => {
                if !self.watches.contains(watcher, path, *kind) {
                    return Err(Error::new(ErrorKind::NoWatcher, path.clone()));
                }
            }
            _ => {
                if let Some((id, path, kind)) = watch_to_register(request, result) {
                    state.authorize_watch(path, &reader.identities)?;
                    self.check_new_watch(state, watcher, id, path, kind)?;
                    self.watches.add(watcher, id, path, kind, false);
                }
            }
        }
        Ok(())
    }

    /// Rejects a watch that lacks access, or would exceed a limit or quota. A watch that is already registered
    /// is not counted again.
    fn check_new_watch(
        &self,
        state: &State,
        watcher: WatcherId,
        id: WatchId,
        path: &str,
        kind: WatchKind,
    ) -> Result<(), Error> {
        if self.watchers.get(&watcher).is_some_and(|watcher| !watcher.may_watch(state, path, kind)) {
            return Err(Error::new(ErrorKind::NoAuth, path));
        }
        if self.watches.is_registered(watcher, id, path, kind) {
            return Ok(());
        }
        self.watches.check_watch_limit(watcher, 1)?;
        self.watches.check_budget(watcher, 1, state.access().teams())?;
        self.watches.check_memory(watcher, [path])?;
        self.watches.check_quota(path)
    }

    /// Queues the events that a resumed watch has missed. Returns true if the watch is one-shot and has now
    /// fired. Fails with `WatchGap` if the events would fill half of the outbox. The client must then read
    /// the current state again.
    fn replay(
        state: &State,
        reader: &Reader,
        id: WatchId,
        path: &str,
        kind: WatchKind,
        since: Position,
        with_value: bool,
    ) -> Result<bool, Error> {
        let is_one_shot = !matches!(kind, WatchKind::Persistent | WatchKind::Recursive);
        let outbox = &reader.outbox;
        let caller = reader.caller();
        for change in state.changes_within(path, since)? {
            for (event, list) in Watches::replay(id, path, kind, with_value, &change) {
                let event = filter_by_roles(state, &change, event, caller.identities);
                if let Some(event) = event
                    && acl::permits(&list, Permissions::READ, caller.identities)
                    // The event about a parent's children has no value.
                    && !(event.body.path == change.path && state.acl_hides_change(&change, caller.identities))
                {
                    if outbox.is_half_full() {
                        return Err(Error::new(
                            ErrorKind::WatchGap,
                            "cannot resume the watch: it missed more changes than can be replayed; read the current state and watch again",
                        ));
                    }
                    outbox.push(Outgoing::Event(event));
                } else if is_one_shot && reader.reports_denials {
                    // The watch's only event is withheld, so its client would wait forever.
                    return Err(Error::new(ErrorKind::NoAuth, path));
                }
                if is_one_shot {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

fn connection_ended() -> Error {
    Error::new(ErrorKind::Unavailable, "cannot add the watch: the client's connection has ended")
}

/// Returns whether a request only concerns the connection's watches, and reads nothing.
fn is_watch_request(request: &ReadRequest) -> bool {
    matches!(
        request,
        ReadRequest::AddWatch { .. } | ReadRequest::RemoveWatch { .. } | ReadRequest::CheckWatch { .. }
    )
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
