//! Disconnects clients whose credentials are no longer valid, and reports watches that have lost access.
//!
//! ZooKeeper's protocol has no error for a watch, so its watches only get no events. A gRPC watcher is closed
//! instead. A session then resumes and registers its watches again, which fails for those without access. So a
//! client learns of a denial in the same way whether or not it was connected at the time.

use std::sync::Arc;

use quorate_core::access::accounts;
use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId};
use quorate_core::operations::request::{WatchId, WatchKind};
use quorate_core::state::State;
use quorate_core::tree::path::parent;
use quorate_core::watches::WatcherId;
use rustc_hash::FxHashMap;

use super::watches::Watcher;
use super::{Inner, LocalState};

/// How many watches are checked before the state's lock is released for writes.
const RECHECK_BATCH: usize = 256;

/// For each watch from which events were withheld, the path of the first.
pub(super) type Withheld = FxHashMap<(WatcherId, WatchId), Arc<str>>;

impl LocalState {
    /// Makes a watcher without an attached session reject a watch that lacks access, and end with `kind` when a watch
    /// loses it.
    pub fn report_denials(&self, watcher: WatcherId, kind: ErrorKind) {
        self.lock().report_denials_as(watcher, kind);
    }

    /// Makes a session's connection reject a watch that lacks access, and end when a watch loses it.
    pub fn report_session_denials(&self, session: SessionId, epoch: AttachEpoch) {
        let mut inner = self.lock();
        let attached = inner.attached.get(&session).filter(|attached| attached.epoch == epoch);
        if let Some(watcher) = attached.map(|attached| attached.watcher) {
            inner.report_denials_as(watcher, ErrorKind::Unavailable);
        }
    }

    /// Checks all watches after the roles have changed. Each step of the iterator checks one connection.
    pub fn recheck_watches(&self) -> impl Iterator<Item = ()> {
        let reporting = |(id, watcher): (&WatcherId, &Watcher)| watcher.denial.map(|_| *id);
        let ids: Vec<_> = self.lock().watchers.iter().filter_map(reporting).collect();
        ids.into_iter().map(|id| {
            let watches = self.lock().watches.paths_of(id);
            for batch in watches.chunks(RECHECK_BATCH) {
                let state = self.state();
                let inner = self.lock();
                batch.iter().for_each(|(path, kind, _)| inner.recheck(&state, id, path, *kind));
            }
        })
    }

    /// Revalidates every connection that authenticated with a password or token, whether or not it has a
    /// session. Calls `check` with each connection's identities, and closes the connection if that returns an
    /// error.
    pub fn close_watchers(&self, check: impl Fn(&State, &[Identity]) -> Result<(), Error>) {
        let revocable = |watcher: &&Watcher| accounts::are_revocable(&watcher.identities);
        let handles = |watcher: &Watcher| (watcher.identities.clone(), watcher.outbox.clone());
        let watchers: Vec<_> = self.lock().watchers.values().filter(revocable).map(handles).collect();
        // Lock the state for each watcher separately, so that a long sweep does not delay writes.
        for (identities, outbox) in watchers {
            if let Err(error) = self.with_state(|state| check(state, &identities)) {
                outbox.close(error);
            }
        }
    }
}

impl Inner {
    fn report_denials_as(&mut self, watcher: WatcherId, kind: ErrorKind) {
        if let Some(watcher) = self.watchers.get_mut(&watcher) {
            watcher.denial = Some(kind);
        }
    }

    /// Checks the watches on a node whose ACL has changed.
    pub(super) fn recheck_watches_on(&self, state: &State, path: &str) {
        for watcher in self.watches.watchers_of(path) {
            for kind in [WatchKind::Data, WatchKind::Child, WatchKind::Persistent, WatchKind::Recursive] {
                if self.watches.contains(watcher, path, Some(kind)) {
                    self.recheck(state, watcher, path, kind);
                }
            }
        }
    }

    /// Reports the watches that have missed an event. A recursive watch only omits the descendants that its
    /// client may not read, as a listing does.
    pub(super) fn report_withheld(&self, state: &State, withheld: Withheld) {
        for ((watcher, id), path) in withheld {
            let mut roots = std::iter::successors(Some(&*path), |path| (*path != "/").then(|| parent(path)));
            match roots.find(|root| self.watches.is_registered(watcher, id, root, WatchKind::Recursive)) {
                Some(root) if *root == *path => self.recheck(state, watcher, root, WatchKind::Recursive),
                Some(_) => {}
                None => self.deny(watcher, &path),
            }
        }
    }

    fn recheck(&self, state: &State, id: WatcherId, path: &str, kind: WatchKind) {
        if self.watchers.get(&id).is_some_and(|watcher| !watcher.may_watch(state, path, kind)) {
            self.deny(id, path);
        }
    }

    fn deny(&self, watcher: WatcherId, path: &str) {
        if let Some(Watcher { outbox, denial: Some(kind), .. }) = self.watchers.get(&watcher) {
            outbox.close(Error::new(*kind, format!("the watch on {path} has lost its READ permission")));
        }
    }
}

impl Watcher {
    /// Returns false if a watch would get no events, and this connection's protocol can report that.
    pub(super) fn may_watch(&self, state: &State, path: &str, kind: WatchKind) -> bool {
        if self.denial.is_none() {
            return true;
        }
        if state.roles_permit_read(path, &self.identities) {
            return state.permits_path(path, Permissions::READ, &self.identities) != Some(false);
        }
        // A recursive watch still gets events if a rule covers some descendant.
        let reads_below = |(permissions, rule): (Permissions, &str)| {
            permissions.intersects(Permissions::READ) && is_below(rule, path)
        };
        kind == WatchKind::Recursive && state.access().rules_of(&self.identities).into_iter().any(reads_below)
    }
}

/// Returns whether the path pattern of a rule can match a descendant of `path`.
fn is_below(rule: &str, path: &str) -> bool {
    let mut patterns = rule.split('/').filter(|pattern| !pattern.is_empty());
    let matches = |pattern: &str, name: &str| {
        pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
    };
    path.split('/')
        .filter(|name| !name.is_empty())
        .all(|name| patterns.next().is_some_and(|pattern| matches(pattern, name)))
        && patterns.next().is_some()
}
