//! The client: a cheap handle to a session, with a method for each operation.
//!
//! Each method returns a call builder. Set its options, then `.await` it, or `.send()` it now and await the
//! result later. The builders are in calls.rs; session/ keeps the session alive.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::error::ErrorKind;
use quorate_core::id::{MemberId, SessionId, Zxid};
use quorate_core::operations::command::{Create, Operation};
use quorate_core::operations::reply::{ReadResult, SessionInfo};
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest, WatchKind};
use quorate_core::tree::znode::CreateMode;
use tokio::sync::{oneshot, watch};

use crate::calls::{
    AclCall, CountCall, CreateCall, DeleteCall, DeleteRecursiveCall, EphemeralsCall, ExistsCall, GetCall,
    ListCall, ResponseResult, SetAclCall, SetCall, read_result, unexpected,
};
use crate::chroot::Chroot;
use crate::credential::Credential;
use crate::error::{Error, Result};
use crate::options::ClientBuilder;
use crate::pending::Pending;
use crate::session::{
    Access, Control, Handle, JobKind, OnDenial, ReadOrder, Response, Scope, Session, SessionEvent,
    SessionState,
};
use crate::transaction::Transaction;
use crate::watch::WatchCall;

/// A handle to a session. Cheap to clone; the session is closed when the last clone is dropped.
///
/// Requests take effect in the order in which they were queued. Each write is applied exactly once, even
/// across lost connections and leader changes. All methods may be called from any task.
///
/// When a session expires, the client opens the next one, in which its reads, watches, caches and followers continue.
/// Calls fail with [`Error::SessionExpired`] only if no session opens within the connect timeout, or if the program may
/// not know what it has lost:
/// - writes fail while the program holds the guard of a lost lock, leadership or membership, or a lost shard's lease
///   whose event it has not read;
/// - everything fails if the session had an ephemeral node from [`Client::create`], until [`Client::ensure_session`], or
///   while the program holds a lost [`Registration`](crate::registry::Registration).
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// client.ensure_path("/app/settings").await?;
/// assert_eq!(client.set("/app/settings", "blue").await?.version, 1);
/// assert!(client.list("/app").await?.names().eq(["settings"]));
///
/// client.delete_recursive("/app").await?;
/// assert!(client.exists("/app").await?.is_none());
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) handle: Arc<Handle>,
    /// The session with which this value has started. Calls use a later one unless it is pinned.
    pub(crate) session: Arc<Session>,
    pub(crate) is_pinned: bool,
    pub(crate) chroot: Chroot,
    pub(crate) consistency: Consistency,
}

impl Client {
    /// Returns a builder with the default options.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Returns a client that shares this session and resolves all paths relative to `path`. Does not create
    /// the node at `path`.
    ///
    /// # Errors
    /// [`Error::BadArguments`] if `path` does not start with "/".
    pub fn chroot(&self, path: &str) -> Result<Client> {
        Chroot::new(path)?;
        let chroot = Chroot::new(&self.chroot.to_server_path(path))?;
        Ok(Client { chroot, ..self.clone() })
    }

    /// Creates a node. By default the node is persistent and has an open ACL.
    ///
    /// # Errors
    /// `NodeExists`, `NoNode` (the parent is missing), `NoChildrenForEphemerals`, `NoAuth`,
    /// `InvalidAcl`, `BadArguments`, `TooLarge`, `QuotaExceeded`.
    pub fn create(&self, path: &str, data: impl Into<Bytes>) -> CreateCall<'_> {
        let path = self.chroot.to_server_path(path);
        let data = Some(data.into());
        let create = Create { path, data, acl: AclEntry::open(), mode: CreateMode::Persistent };
        CreateCall { client: self, create }
    }

    /// Reads a node's data and Stat.
    ///
    /// # Errors
    /// `NoNode`, `NoAuth`.
    pub fn get(&self, path: &str) -> GetCall<'_> {
        GetCall { client: self, path: self.chroot.to_server_path(path), consistency: self.consistency }
    }

    /// Reads a node's Stat. Returns `None` if the node does not exist.
    ///
    /// # Errors
    /// `NoAuth`.
    pub fn exists(&self, path: &str) -> ExistsCall<'_> {
        ExistsCall { client: self, path: self.chroot.to_server_path(path), consistency: self.consistency }
    }

    /// Lists a node's children in name order.
    ///
    /// # Errors
    /// `NoNode`, `NoAuth`.
    pub fn list(&self, path: &str) -> ListCall<'_> {
        ListCall {
            client: self,
            path: self.chroot.to_server_path(path),
            after: None,
            limit: 0,
            fields: ChildFields::NAME,
            consistency: self.consistency,
        }
    }

    /// Sets a node's data.
    ///
    /// # Errors
    /// `NoNode`, `BadVersion`, `NoAuth`, `TooLarge`, `QuotaExceeded`.
    pub fn set(&self, path: &str, data: impl Into<Bytes>) -> SetCall<'_> {
        SetCall { client: self, path: self.chroot.to_server_path(path), data: Some(data.into()), version: -1 }
    }

    /// Deletes a childless node.
    ///
    /// # Errors
    /// `NoNode`, `BadVersion`, `NotEmpty`, `NoAuth`.
    pub fn delete(&self, path: &str) -> DeleteCall<'_> {
        DeleteCall { client: self, path: self.chroot.to_server_path(path), version: -1 }
    }

    /// Deletes a node and all its descendants in one transaction.
    ///
    /// # Errors
    /// `NoNode`, `BadVersion`, `NoAuth`, `TooLarge` (more nodes than the limit).
    pub fn delete_recursive(&self, path: &str) -> DeleteRecursiveCall<'_> {
        let limit = quorate_proto::convert::writes::DELETE_LIMIT_DEFAULT;
        DeleteRecursiveCall { client: self, path: self.chroot.to_server_path(path), version: -1, limit }
    }

    /// Starts a transaction: several operations that are applied atomically.
    pub fn transaction(&self) -> Transaction<'_> {
        Transaction { client: self, operations: Vec::new() }
    }

    /// Reads a node's ACL.
    ///
    /// # Errors
    /// `NoNode`, `NoAuth` (neither READ nor ADMIN).
    pub fn acl(&self, path: &str) -> AclCall<'_> {
        AclCall { client: self, path: self.chroot.to_server_path(path), consistency: self.consistency }
    }

    /// Sets a node's ACL.
    ///
    /// # Errors
    /// `NoNode`, `BadVersion` (of the ACL), `NoAuth`, `InvalidAcl`.
    pub fn set_acl(&self, path: &str, acl: Vec<AclEntry>) -> SetAclCall<'_> {
        SetAclCall { client: self, path: self.chroot.to_server_path(path), acl, version: -1 }
    }

    /// Watches a node until the returned stream is dropped. The watch survives reconnects.
    ///
    /// # Errors
    /// `BadArguments`; `NoAuth` if the client may not read the node; `WatchGap` if the watch is set to start
    /// in the past (`WatchCall::since`) and the member no longer has all events since then.
    pub fn watch(&self, path: &str) -> WatchCall<'_> {
        WatchCall::new(self, path, WatchKind::Persistent)
    }

    /// Lists the paths of this session's ephemeral nodes.
    pub fn ephemerals(&self) -> EphemeralsCall<'_> {
        let prefix = self.chroot.to_server_path("/");
        EphemeralsCall { client: self, prefix, consistency: self.consistency }
    }

    /// Counts the descendants of the node at `path`.
    ///
    /// # Errors
    /// `NoNode`.
    pub fn count_descendants(&self, path: &str) -> CountCall<'_> {
        CountCall { client: self, path: self.chroot.to_server_path(path), consistency: self.consistency }
    }

    /// Waits until the member has caught up with the leader. Later reads of this client, including
    /// session-consistent ones, see every write that was committed before this call.
    ///
    /// # Errors
    /// Fails if the session has ended.
    pub fn sync(&self, path: &str) -> Pending<Zxid> {
        let request = ReadRequest::Sync { path: self.chroot.to_server_path(path) };
        self.read(request, Consistency::Linearizable, ReadOrder::Relaxed, |response, _| Ok(response?.zxid))
    }

    /// Authenticates an additional identity for all later requests, including those after a reconnect.
    ///
    /// # Errors
    /// Fails with `AuthFailed` if the member rejects the credential. The member then closes the connection,
    /// and the client resumes the session without this credential.
    pub fn auth(&self, scheme: &str, credential: impl Into<Bytes>) -> Pending<()> {
        let receiver = self.submit(JobKind::Auth(Credential::new(scheme, credential)));
        Pending::new(receiver, |response| response.map(drop))
    }

    /// Returns the identities that this session has authenticated as.
    pub fn identities(&self) -> Pending<Vec<Identity>> {
        self.session_read(ReadRequest::WhoAmI, |response| match read_result(response)? {
            ReadResult::Identities(identities) => Ok(identities),
            other => Err(unexpected(&other)),
        })
    }

    /// Lists all sessions of the cluster, without their passwords. Intended for operators.
    ///
    /// # Errors
    /// `NoAuth`.
    pub fn sessions(&self) -> Pending<Vec<SessionInfo>> {
        self.read(ReadRequest::Sessions, self.consistency, ReadOrder::Relaxed, |response, _| {
            match read_result(response)? {
                ReadResult::Sessions(sessions) => Ok(sessions),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Creates `path` and its missing ancestors as empty persistent nodes with an open ACL.
    ///
    /// # Errors
    /// Same as [`Client::create`], except `NodeExists`.
    ///
    /// # Cancel safety
    /// All creates are queued together, and are applied even if the future is dropped after that.
    pub async fn ensure_path(&self, path: &str) -> Result<()> {
        self.ensure_node(path, CreateMode::Persistent).await
    }

    /// Like [`Client::ensure_path`], but creates the last node with `mode`.
    pub(crate) async fn ensure_node(&self, path: &str, mode: CreateMode) -> Result<()> {
        if self.exists(path).consistency(Consistency::Session).await?.is_some() {
            return Ok(());
        }
        let ends = path.match_indices('/').map(|(end, _)| end).skip(1);
        let ancestors = ends.map(|end| (&path[..end], CreateMode::Persistent));
        self.ensure_nodes(path, ancestors.chain([(path, mode)])).await
    }

    /// Ensures that the node at `path` exists, creating it and its ancestors where necessary. `nodes` lists
    /// the path and create mode of each node, from the topmost ancestor down to `path`.
    pub(crate) async fn ensure_nodes<'a>(
        &self,
        path: &str,
        nodes: impl Iterator<Item = (&'a str, CreateMode)>,
    ) -> Result<()> {
        // A create that fails still counts against a limit on writes. Retries that repeated the creates of existing
        // nodes could use that limit up for good.
        let checks: Vec<_> = nodes.map(|(node, mode)| (node, mode, self.exists(node).send())).collect();
        let mut missing = Vec::new();
        for (node, mode, check) in checks {
            match check.await {
                Ok(Some(_)) => missing.clear(),
                // The create reports any error that matters.
                Ok(None) | Err(_) => missing.push((node, mode)),
            }
        }
        let creations: Vec<_> = missing
            .into_iter()
            .map(|(node, mode)| self.create(node, Bytes::new()).mode(mode).send())
            .collect();
        let mut forbidden = None;
        for creation in creations {
            match creation.await {
                Ok(_) => forbidden = None,
                Err(error) if error.kind() == ErrorKind::NodeExists => forbidden = None,
                // A create also fails with `NoAuth` if the node exists but its parent is not writable.
                Err(error) if error.kind() == ErrorKind::NoAuth => forbidden = Some(error),
                Err(error) if error.kind() == ErrorKind::NoNode => return Err(forbidden.unwrap_or(error)),
                Err(error) => return Err(error),
            }
        }
        match forbidden {
            Some(error) if self.exists(path).consistency(Consistency::Session).await?.is_none() => Err(error),
            _ => Ok(()),
        }
    }

    /// Closes the latest session of this client and its clones, which deletes its ephemeral nodes. Requests that
    /// were queued before still take effect. No clone opens another session.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] if the session had already expired; [`Error::OutcomeUnknown`] if no member
    /// responded before the session's deadline. In that case the cluster expires the session after its
    /// timeout.
    ///
    /// # Cancel safety
    /// The session ends even if the future is dropped.
    pub fn close(self) -> Pending<()> {
        let sessions = &self.handle.shared.sessions;
        sessions.close();
        let receiver = self.handle.submit(JobKind::Close, &sessions.latest(), Scope::Session);
        Pending::new(receiver, |response| match response {
            Ok(_) | Err(Error::Closed) => Ok(()),
            Err(error) => Err(error),
        })
    }

    /// Returns a receiver that tracks the state of the current session, and not of later ones.
    pub fn state(&self) -> watch::Receiver<SessionState> {
        let mut state = self.observed().state.clone();
        state.mark_unchanged();
        state
    }

    /// Returns a stream of the session's current state and its changes, which ends after `Expired` or `Closed`.
    /// Unlike [`Client::state`], it also reports a suspension that is over by the time that it is polled. It
    /// buffers the last 64 changes.
    pub fn session_events(&self) -> impl Stream<Item = SessionEvent> + Unpin + use<> {
        self.observed().into_owned().events()
    }

    /// Returns a receiver that tracks the earliest time at which the cluster can expire the session. Each
    /// acknowledged heartbeat extends this deadline. Work that relies on a lock must finish before it.
    pub fn deadline(&self) -> watch::Receiver<std::time::Instant> {
        self.observed().deadline.clone()
    }

    /// Waits until the session with which this client has started has expired or was closed, and returns the reason.
    /// A client from [`Client::pinned`] or [`Client::ensure_session`] starts with the session that is current then.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub fn ended(&self) -> impl Future<Output = Error> + use<> {
        let session = self.session.clone();
        async move {
            // An error means that the task's runtime has shut down.
            let _ = session.state.clone().wait_for(|state| state.is_over()).await;
            session.ended.get().cloned().unwrap_or(Error::Closed)
        }
    }

    /// Returns a client that stays with the current session: once that has ended, its calls and watches fail.
    pub fn pinned(&self) -> Client {
        Client { session: self.observed().into_owned(), is_pinned: true, ..self.clone() }
    }

    /// Waits until the client has a live session, and returns a client whose calls use it, whatever was lost with
    /// earlier sessions. Call this before you create lost ephemeral nodes again.
    ///
    /// # Errors
    /// [`Error::Closed`] if this client was closed; otherwise same as
    /// [`ClientBuilder::connect`](crate::ClientBuilder::connect).
    ///
    /// # Cancel safety
    /// This method is cancel safe: the attempt goes on in the background.
    pub async fn ensure_session(&self) -> Result<Client> {
        let session = self.handle.shared.sessions.latest();
        if session.closing.get().is_some() {
            return Err(Error::Closed);
        }
        self.handle.ensure_open(&session).await?;
        Ok(Client { session, ..self.clone() })
    }

    /// Returns the error with which members have rejected the session's credential since it lost its connection.
    pub fn rejection(&self) -> Option<Error> {
        self.handle.shared.rejection.load().as_deref().cloned()
    }

    /// Like [`Client::ensure_session`], but keeps trying after every error that is not [final](Error::is_final).
    ///
    /// # Errors
    /// Fails if the client was closed.
    ///
    /// # Cancel safety
    /// Same as [`Client::ensure_session`].
    pub async fn wait_for_session(&self) -> Result<Client> {
        let mut backoff = crate::failover::Backoff::default();
        loop {
            match self.ensure_session().await {
                Err(error) if !error.is_final() => backoff.wait().await,
                outcome => return outcome,
            }
        }
    }

    /// Returns the session's id.
    pub fn session_id(&self) -> SessionId {
        self.observed().id()
    }

    /// Returns the session timeout that the cluster granted.
    pub fn session_timeout(&self) -> Duration {
        self.chosen(Access::Read).timeout()
    }

    /// Returns the member that the session is, or was last, attached to.
    pub fn member_id(&self) -> MemberId {
        MemberId(self.chosen(Access::Read).member.load(Ordering::Relaxed))
    }

    /// Returns the highest zxid that this client has seen. Another client can pass this zxid to
    /// [`Consistency::AtLeast`] to see everything that this client has seen.
    pub fn last_zxid(&self) -> Zxid {
        Zxid(self.chosen(Access::Read).last_zxid.load(Ordering::Relaxed))
    }

    /// Returns the session for a call.
    pub(crate) fn chosen(&self, access: Access) -> Cow<'_, Arc<Session>> {
        if self.is_pinned || self.session.ended.get().is_none() {
            return Cow::Borrowed(&self.session);
        }
        Cow::Owned(self.handle.shared.sessions.choose(self.session.number, access))
    }

    /// Returns the session whose state the application sees. While it holds a lost guard, that is the guard's.
    fn observed(&self) -> Cow<'_, Arc<Session>> {
        let session = self.chosen(Access::Write);
        if !session.is_open() {
            self.handle.send_control(Control::Open);
        }
        session
    }

    /// Returns a client that is pinned to the session in which reads continue.
    pub(crate) fn pinned_to_latest(&self) -> Client {
        Client { session: self.chosen(Access::Read).into_owned(), is_pinned: true, ..self.clone() }
    }

    /// Like [`Client::pinned_to_latest`], but waits until that session is open, and so has its id.
    pub(crate) async fn attached(&self) -> Result<Client> {
        let client = self.pinned_to_latest();
        match self.handle.ensure_open(&client.session).await {
            Err(Error::Connect(_)) => Err(Error::SessionExpired),
            opened => opened.and_then(|()| client.session.ended.get().cloned().map_or(Ok(client), Err)),
        }
    }

    /// Waits until writes go to a session that has not ended. Holders of lost guards get a session timeout to drop them.
    pub(crate) async fn writable(&self) -> Result<()> {
        let give_up = tokio::time::Instant::now() + self.session_timeout();
        loop {
            let session = self.chosen(Access::Write).into_owned();
            let released = session.released.notified();
            let Some(error) = session.ended.get() else { return Ok(()) };
            if self.is_pinned || Arc::ptr_eq(&session, &self.handle.shared.sessions.latest()) {
                return Err(error.clone());
            }
            if session.retains(Access::Write) {
                tokio::time::timeout_at(give_up, released).await.map_err(|_| error.clone())?;
            }
        }
    }

    /// Returns whether reads have a session, or get the next one.
    pub(crate) fn has_session(&self) -> bool {
        self.chosen(Access::Read).ended.get().is_none()
    }

    /// Waits for the session in which work continues after `error`, however long that takes. Returns an error if the
    /// work must end instead.
    pub(crate) async fn continued_after(&self, mut error: Error) -> Result<Client> {
        while error == Error::SessionExpired && self.has_session() {
            match self.attached().await {
                Ok(client) => return Ok(client),
                Err(next) => error = next,
            }
        }
        Err(error)
    }

    pub(crate) fn submit(&self, kind: JobKind) -> oneshot::Receiver<Result<Response>> {
        let access = if matches!(kind, JobKind::Write(_)) { Access::Write } else { Access::Read };
        let session = self.chosen(access);
        let scope = match self.is_pinned {
            true => Scope::Session,
            // Reads of a live session are left to the task, which knows what the session had at its end.
            false if access == Access::Write && session.retains(access) => Scope::Holdings,
            false => Scope::Client,
        };
        self.handle.submit(kind, &session, scope)
    }

    pub(crate) fn read<T: 'static>(
        &self,
        request: ReadRequest,
        consistency: Consistency,
        order: ReadOrder,
        finish: impl FnOnce(ResponseResult, &Chroot) -> Result<T> + Send + 'static,
    ) -> Pending<T> {
        let receiver = self.submit(JobKind::Read(request, consistency, order, None));
        let chroot = self.chroot.clone();
        Pending::new(receiver, move |response| finish(response, &chroot))
    }

    /// Queues a read that sees this session's earlier writes, and is always retried after a reconnect.
    pub(crate) fn session_read<T: 'static>(
        &self,
        request: ReadRequest,
        finish: impl FnOnce(ResponseResult) -> Result<T> + Send + 'static,
    ) -> Pending<T> {
        self.read(request, Consistency::Session, ReadOrder::Relaxed, move |response, _| finish(response))
    }

    /// Deletes the node at `path`, but only if it was created at the zxid `created`. Succeeds without effect
    /// if that node no longer exists, even if a new node has the same path. Retries until the session ends.
    pub(crate) async fn delete_own(&self, path: &str, created: Zxid) -> Result<()> {
        match self.clean_up(path, created, OnDenial::Report).await {
            Ok(()) => Ok(()),
            Err(error) if matches!(error.kind(), ErrorKind::GuardFailed | ErrorKind::NoNode) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Queues the same deletion as [`Client::delete_own`] after all earlier requests, without waiting for the
    /// response.
    pub(crate) fn queue_delete_own(&self, path: &str, created: Zxid) {
        drop(self.clean_up(path, created, OnDenial::CloseSession));
    }

    pub(crate) fn clean_up(&self, path: &str, created: Zxid, on_denial: OnDenial) -> Pending<()> {
        let deletion = self.transaction().guard_created(path, created).delete(path).into_operation();
        Pending::new(self.submit(JobKind::Cleanup(deletion, on_denial)), |response| response.map(drop))
    }

    pub(crate) fn write<T: 'static>(
        &self,
        operation: Operation,
        finish: impl FnOnce(ResponseResult, &Chroot) -> Result<T> + Send + 'static,
    ) -> Pending<T> {
        let receiver = self.submit(JobKind::Write(operation));
        let chroot = self.chroot.clone();
        Pending::new(receiver, move |response| finish(response, &chroot))
    }
}
