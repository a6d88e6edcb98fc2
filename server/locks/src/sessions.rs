//! Opens, attaches and renews the sessions behind leases. Every call that could renew a lease passes through here, so
//! one rule applies to all: a lease is not renewed against a [`Veto`].

use std::time::Duration;

use quorate_coordination::connection::{Connect, Connection, Opened, SessionKind};
use quorate_coordination::{Coordinator, View};
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::RequestId;
use quorate_core::operations::request::Consistency;
use quorate_runtime::weak_table::WeakTable;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The id and the password of a lease's session.
pub type LeaseKey = (SessionId, [u8; 16]);

/// Returns why a session must not be renewed, so that it expires. Deleting its node instead could end a grant within the
/// validity that an earlier response has promised.
pub type Veto<'a> = dyn Fn(&View, SessionId) -> Option<Error> + Sync + 'a;

/// The sessions behind a member's leases.
pub struct LeaseSessions {
    veto: &'static Veto<'static>,
    coordinator: Coordinator,
    /// Serializes the calls that write in one lease, because each takes the session over from the previous one.
    writers: WeakTable<LeaseKey, Semaphore>,
}

impl std::fmt::Debug for LeaseSessions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LeaseSessions").finish_non_exhaustive()
    }
}

impl LeaseSessions {
    pub(crate) fn new(coordinator: Coordinator, veto: &'static Veto<'static>) -> LeaseSessions {
        LeaseSessions { coordinator, veto, writers: WeakTable::default() }
    }

    /// Opens the session of a new lease, and returns a guard that closes it. With a `request` id, all attempts of the
    /// call share one session. A retry may still need that session, so the guard leaves it to expire.
    pub async fn open(
        &self,
        ttl_ms: u32,
        request: Option<&RequestId>,
        identities: &[Identity],
    ) -> Result<(Opened, SessionGuard), Error> {
        let sessions = self.coordinator.sessions();
        let connect = connect_request(None, ttl_ms, identities);
        let guard = |key| SessionGuard { coordinator: self.coordinator.clone(), key };
        if let Some(request) = request {
            return Ok((sessions.open_session_once(connect, request.clone()).await?, guard(None)));
        }
        let connection = sessions.connect(connect, SessionKind::Lease).await?;
        let key = (connection.attachment.session, connection.attachment.password);
        Ok((Opened::Now(Box::new(connection)), guard(Some(key))))
    }

    /// Returns the zxid of the write that an earlier attempt has made in `session`.
    pub fn earlier_write(&self, session: SessionId) -> Option<Zxid> {
        let replies =
            self.coordinator.view().with_state(|state| state.replies_after(session, WriteNumber(0)));
        replies.iter().rfind(|(_, reply)| reply.result.is_ok()).map(|(_, reply)| reply.zxid)
    }

    /// Returns a connection to the session, and takes it over from an earlier call if necessary.
    pub async fn connect(
        &self,
        opened: Opened,
        ttl_ms: u32,
        identities: &[Identity],
    ) -> Result<Connection, Error> {
        match opened {
            Opened::Now(connection) => Ok(*connection),
            Opened::Earlier(key) => {
                let connect = connect_request(Some(key), ttl_ms, identities);
                self.coordinator.sessions().connect(connect, SessionKind::Lease).await
            }
        }
    }

    /// Takes over a lease's session in order to write in it, which also renews it. Other calls on this member wait for
    /// the permit.
    pub async fn attach(
        &self,
        key: LeaseKey,
        identities: &[Identity],
    ) -> Result<(OwnedSemaphorePermit, Connection), Error> {
        let ttl = self.authenticate(key).await?;
        let writers = self.writers.get_or_create(key, || Semaphore::new(1));
        let permit = writers.acquire_owned().await.expect("the semaphore is never closed");
        self.check_renewable(key.0, self.veto).await?;
        Ok((permit, self.connect(Opened::Earlier(key), ttl.as_millis() as u32, identities).await?))
    }

    /// Renews a lease, and returns its TTL in milliseconds.
    pub async fn renew(&self, key: LeaseKey) -> Result<u32, Error> {
        self.renew_unless(key, self.veto).await
    }

    /// Like [`LeaseSessions::renew`], for a call that knows more than the usual veto.
    pub async fn renew_unless(&self, key: LeaseKey, veto: &Veto<'_>) -> Result<u32, Error> {
        self.authenticate(key).await?;
        self.check_renewable(key.0, veto).await?;
        self.coordinator.sessions().renew(key.0).await
    }

    /// Checks the password without renewing the lease, and returns the TTL.
    pub async fn authenticate(&self, (session, password): LeaseKey) -> Result<Duration, Error> {
        let ttl = || {
            self.coordinator.view().with_state(|state| {
                let known = state.session(session).filter(|_| state.check_password(session, &password))?;
                Some(Duration::from_millis(known.timeout_ms.into()))
            })
        };
        // This member may not have applied the session's opening yet.
        if ttl().is_none() {
            self.coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        }
        ttl().ok_or_else(|| Error::new(ErrorKind::SessionExpired, "unknown session or wrong password"))
    }

    async fn check_renewable(&self, session: SessionId, veto: &Veto<'_>) -> Result<(), Error> {
        if veto(self.coordinator.view(), session).is_none() {
            return Ok(());
        }
        // This member may not have applied the remedy yet.
        self.coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        veto(self.coordinator.view(), session).map_or(Ok(()), Err)
    }
}

fn connect_request(resume: Option<LeaseKey>, timeout_ms: u32, identities: &[Identity]) -> Connect {
    Connect {
        resume,
        timeout_ms,
        last_zxid_seen: Zxid(0),
        // Acknowledge all earlier replies: their callers have received them or given up.
        acknowledged: WriteNumber(u64::MAX),
        identities: identities.to_vec(),
    }
}

/// Closes the session that was opened for a call, if the call fails or is cancelled.
pub struct SessionGuard {
    coordinator: Coordinator,
    key: Option<LeaseKey>,
}

impl SessionGuard {
    /// Leaves the session alone, because it now belongs to the caller or has ended.
    pub fn disarm(mut self) {
        self.key = None;
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        if let Some((session, password)) = self.key {
            self.coordinator.sessions().abandon_session(session, password);
        }
    }
}
