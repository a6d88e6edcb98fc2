//! A session's contenders in the queues of locks.
//!
//! A *contender* is an ephemeral sequential child of the lock's node. The one with the lowest number holds the lock.
//! Its fencing token is the zxid that created it, so tokens rise even if the lock's node is deleted.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_coordination::connection::Connection;
use quorate_core::access::acl::{AclEntry, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{CONTENDER, Create, Guard, MultiOperation, Operation, queue_number};
use quorate_core::operations::reply::children_or_empty;
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest};
use quorate_core::registry::plan::Plan;
use quorate_core::state::Caller;
use quorate_core::tree::path::{join, last_name, parent};
use quorate_core::tree::znode::CreateMode;

use crate::{CallerSession, Changes, Committer, Written};

/// The expected version that matches every version of a node.
pub const ANY_VERSION: i32 = -1;

/// A session's node in the queue of a lock.
pub(super) struct Contender {
    pub lock: String,
    pub path: String,
    pub number: u32,
    pub token: Zxid,
}

impl Contender {
    /// Returns `None` if the node at `path` is no contender.
    pub fn new(path: String, token: Zxid) -> Option<Contender> {
        Some(Contender { lock: parent(&path).into(), number: queue_number(last_name(&path))?, token, path })
    }
}

impl CallerSession<'_> {
    /// Joins the queue of the lock at `path`, unless the lease is in it. Returns its contender's token.
    pub async fn enqueue(self, path: &str, data: Option<Bytes>) -> Result<Zxid, Error> {
        self.check_lock_path(path)?;
        let (_permit, mut connection) = self.attach().await?;
        Ok(self.join_queue(&mut connection, path, data).await?.token)
    }

    pub(super) async fn join_queue(
        &self,
        connection: &mut Connection,
        path: &str,
        data: Option<Bytes>,
    ) -> Result<Contender, Error> {
        if let Some(contender) = self.contender(path) {
            return Ok(contender);
        }
        self.create_contender(Some(connection), path, data).await?;
        self.contender(path).ok_or_else(lost)
    }

    /// Adds a contender to the lock at `path`, and creates that node and its parents if they are missing.
    pub(super) async fn create_contender(
        &self,
        connection: Option<&mut Connection>,
        path: &str,
        data: Option<Bytes>,
    ) -> Result<Written, Error> {
        let mode = CreateMode::EphemeralSequential;
        let own = Create { path: join(path, CONTENDER), data, acl: AclEntry::open(), mode };
        let missing = || {
            let ancestors =
                path.match_indices('/').skip(1).map(|(end, _)| (&path[..end], CreateMode::Persistent));
            let nodes = ancestors.chain([(path, CreateMode::LOCK)]);
            let missing = nodes.filter(|(node, _)| self.locks.stat(node).is_none());
            Vec::from_iter(missing.map(|(node, mode)| MultiOperation::create(node.into(), None, mode)))
        };
        let plan = |operation| Plan::new(operation, &[ErrorKind::NoNode, ErrorKind::NodeExists]);
        let operation = || match missing() {
            parents if parents.is_empty() => Operation::Create(own.clone()),
            parents => Operation::Multi([parents, vec![MultiOperation::Create(own.clone())]].concat()),
        };
        self.committer()
            .commit_with_result(self.identities, connection, None, || Ok(Some(plan(operation()))))
            .await
    }

    /// Releases the lock at `path`, or leaves its queue, if the lease's contender has `token`. Returns the zxid, or 0
    /// if there is no such contender.
    pub async fn dequeue(self, path: &str, token: Zxid) -> Result<Zxid, Error> {
        self.check_lock_path(path)?;
        if token == Zxid(0) {
            return Err(Error::bad_arguments("token: is missing; pass the one that Enqueue returned"));
        }
        self.coordinator().reads().wait_fresh(Consistency::Linearizable).await?;
        self.authenticate().await?;
        let plan = || {
            let own = self.contender(path).filter(|contender| contender.token == token);
            Ok(own.map(|own| {
                Plan::new(Operation::Multi(deletion(own.path, token).into()), &[ErrorKind::GuardFailed])
            }))
        };
        Committer(self.locks.coordinator()).commit(self.identities, None, plan).await
    }

    /// Returns the tokens of the locks that the lease holds, and watches its predecessors in the other queues.
    pub fn held_locks(&self, changes: &mut Changes) -> Result<BTreeMap<String, Zxid>, Error> {
        let mut held = BTreeMap::new();
        // The higher layer lists its own contenders.
        for contender in
            self.contenders().filter(|contender| !contender.path.starts_with(self.locks.0.reserved))
        {
            if self.is_holder(&contender, changes)? {
                held.insert(contender.lock, contender.token);
            }
        }
        Ok(held)
    }

    /// Returns whether `contender` holds its lock. If it waits, watches its predecessor.
    pub(super) fn is_holder(&self, contender: &Contender, changes: &mut Changes) -> Result<bool, Error> {
        while let Some(path) = self.predecessor(contender)? {
            changes.watch(&path)?;
            // The predecessor may have left just before it was watched.
            if self.locks.stat(&path).is_some() {
                return Ok(false);
            }
        }
        // The queue that was read may have been a new one, after an operator deleted the lock.
        Ok(self.locks.stat(&contender.path).is_some_and(|stat| stat.czxid == contender.token))
    }

    pub(super) fn check_lock_path(&self, path: &str) -> Result<(), Error> {
        self.coordinator().limits().validate_path(path)?;
        let reserved = self.locks.0.reserved;
        if path == "/" || path.starts_with(reserved) {
            return Err(Error::bad_arguments(format!(
                "path: a lock or queue cannot be the root, or lie in {reserved}"
            )));
        }
        Ok(())
    }

    pub(super) fn contender(&self, lock: &str) -> Option<Contender> {
        self.contenders().find(|contender| contender.lock == lock)
    }

    fn contenders(&self) -> impl Iterator<Item = Contender> {
        self.nodes().into_iter().filter_map(|(path, stat)| Contender::new(path, stat.czxid))
    }

    /// Returns a contender shortly before this one, or `None` if this one is first.
    fn predecessor(&self, contender: &Contender) -> Result<Option<String>, Error> {
        self.check_readable(&contender.lock)?;
        let queue = self.locks.0.queues.of(&contender.lock);
        self.coordinator().view().with_state(|state| queue.predecessor(state, contender))
    }

    /// Fails with `NoAuth` unless the caller could still join the queue at `path`. A grant needs that right too.
    pub fn check_may_take(&self, path: &str) -> Result<(), Error> {
        self.check_readable(path)?;
        let new_contender = join(path, CONTENDER);
        let view = self.coordinator().view();
        match view
            .with_state(|state| state.authorize_path(&new_contender, Permissions::CREATE, self.identities))
        {
            Err(error) if error.kind == ErrorKind::NoAuth => Err(Error::new(ErrorKind::NoAuth, path)),
            // If the queue is gone, so is the caller's contender, which the caller notices by itself.
            _ => Ok(()),
        }
    }

    /// Fails with `NoAuth` if the node at `path` exists, and the caller may not read it.
    pub fn check_readable(&self, path: &str) -> Result<(), Error> {
        let caller = Caller { identities: self.identities, session: Some(self.session) };
        let first_child = ReadRequest::list_page(path, ChildFields::NAME, None, 1);
        children_or_empty(self.coordinator().view().with_state(|state| state.read(&first_child, &caller)))
            .map(drop)
    }
}

/// Returns the error for a lease whose contender is gone.
pub fn lost() -> Error {
    Error::new(ErrorKind::SessionExpired, "this caller's node in the lock's queue was deleted")
}

/// Returns the operations that delete a contender, but not a later one with the same name.
pub fn deletion(path: String, token: Zxid) -> [MultiOperation; 2] {
    [exists(path.clone(), token), MultiOperation::Delete { path, version: ANY_VERSION }]
}

/// Returns the guard that the node at `path` is still the one with this `token`.
pub fn exists(path: String, token: Zxid) -> MultiOperation {
    MultiOperation::Guard(Guard::Created { path, zxid: token })
}
