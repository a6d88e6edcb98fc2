//! A session together with the identities of the caller that acts in it.

use std::time::Duration;

use quorate_coordination::Coordinator;
use quorate_coordination::connection::Connection;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::tree::znode::Stat;
use tokio::sync::OwnedSemaphorePermit;

use crate::{Committer, LeaseKey, Locks};

/// A lease during one call, or a stream's session during a keeper's step.
#[derive(Clone, Copy)]
pub struct CallerSession<'a> {
    /// The session's id.
    pub session: SessionId,
    /// The caller's identities.
    pub identities: &'a [Identity],
    /// Writes in the session, if that has a stream. A unary call must attach to the session instead.
    pub stream: Option<Committer<'a>>,
    pub(crate) locks: &'a Locks,
    pub(crate) password: [u8; 16],
}

impl<'a> CallerSession<'a> {
    /// Returns the lease that a unary call with these `identities` names.
    pub fn new(
        locks: &'a Locks,
        (session, password): LeaseKey,
        identities: &'a [Identity],
    ) -> CallerSession<'a> {
        CallerSession { locks, session, password, identities, stream: None }
    }

    /// Renews the lease whatever it holds, and returns the TTL in milliseconds.
    pub async fn keep_alive(self) -> Result<u32, Error> {
        self.locks.sessions().renew(self.key()).await
    }

    /// Ends the lease with all that it holds. Returns the zxid, or 0 if it had already ended.
    pub async fn release(self) -> Result<Zxid, Error> {
        match self.coordinator().sessions().close_session(self.session, self.password).await {
            Err(error) if error.kind == ErrorKind::SessionExpired => Ok(Zxid(0)),
            outcome => outcome,
        }
    }

    /// Returns for how long no session gets a lock or a shard. That follows a restore.
    pub fn restore_delay(&self) -> Option<Duration> {
        self.coordinator().sessions().restore_delay()
    }

    /// Returns whether the session owns the node at `path`.
    pub fn owns(&self, path: &str) -> bool {
        self.locks.stat(path).is_some_and(|stat| stat.ephemeral_owner == self.session)
    }

    /// Returns the session's nodes.
    pub fn nodes(&self) -> Vec<(String, Stat)> {
        self.coordinator().view().with_state(|state| state.ephemeral_nodes(self.session, |_| true))
    }

    /// Checks the password without renewing the lease, and returns the TTL.
    pub async fn authenticate(&self) -> Result<Duration, Error> {
        self.locks.sessions().authenticate(self.key()).await
    }

    /// See [`LeaseSessions::attach`](crate::LeaseSessions::attach).
    pub async fn attach(&self) -> Result<(OwnedSemaphorePermit, Connection), Error> {
        self.locks.sessions().attach(self.key(), self.identities).await
    }

    /// Returns the committer of the caller's writes.
    pub fn committer(&self) -> Committer<'a> {
        self.stream.unwrap_or(Committer(self.locks.coordinator()))
    }

    /// Returns the session's id and password.
    pub fn key(&self) -> LeaseKey {
        (self.session, self.password)
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        self.locks.coordinator()
    }
}
