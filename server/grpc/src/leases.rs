//! Leases: locks and election leadership for callers that have no session stream.
//!
//! Each caller gets a dedicated session, which creates one ephemeral sequential node under the lock's node.
//! This node is called a contender. The contender with the lowest sequence number holds the lock, and
//! children that are not contenders are ignored. Extending a lease sends a heartbeat for its session, and
//! releasing the lease closes the session.
//!
//! The fencing token is the zxid that created the contender. Tokens therefore increase with every new holder,
//! even if the lock's node was deleted in between.
//!
//! If a call has a request id, its retries use the same session, on any member. An interrupted call therefore
//! leaves the session open, so that a retry can resume where the call stopped. If no retry arrives, the
//! session times out, which releases the lease or the position in the queue.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::{CONTENDER, CloseReason, Create, Operation, RequestId, queue_number};
use quorate_core::operations::reply::{ReadReply, ReadResult, WriteResult};
use quorate_core::operations::request::{Consistency, ReadRequest, WatchId};
use quorate_core::tree::znode::CreateMode;
use quorate_proto::convert::bytes16;
use quorate_proto::v1;
use tokio::time::{Instant, timeout, timeout_at};

use quorate_coordination::Coordinator;
use quorate_coordination::connection::{Connect, Connection};
use quorate_coordination::inbox::Incoming;
use quorate_coordination::outbox::Outgoing;
use quorate_discovery::registrar::SessionGuard;

/// Timeout for closing the session of a contender that has given up waiting for the lock. If closing takes
/// longer, the session is left to expire.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a waiting caller does when the node of its whole queue is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfDeleted {
    /// The call fails.
    Fail,
    /// The caller creates the node, and joins the new queue.
    Rejoin,
}

/// The parameters of a request to acquire a lock.
#[derive(Debug)]
pub struct AcquireParams {
    /// The path of the lock's node.
    pub path: String,
    /// How long the lease lives without being extended.
    pub ttl_ms: u32,
    /// How long to wait for the lock. `None` waits until the call is cancelled.
    pub wait: Option<Duration>,
    /// The data to store in the znode that represents the caller in the lock's queue.
    pub data: Option<Bytes>,
    /// Makes the call idempotent, so that it can be retried safely.
    pub request: Option<RequestId>,
    /// The caller's identities.
    pub identities: Vec<Identity>,
    /// What to do when the lock's node is deleted during the wait.
    pub if_deleted: IfDeleted,
}

/// Joins the queue for a lock, and waits until the caller holds the lock.
///
/// # Cancel safety
/// If the future is dropped, the caller leaves the queue immediately. If the call has a request id, the
/// caller instead keeps its position until the lease's TTL expires, so that a retry can continue waiting.
pub async fn acquire(coordinator: &Coordinator, params: AcquireParams) -> Result<v1::Lease, Error> {
    let deadline = params.wait.map(|wait| Instant::now() + wait);
    create_parents(coordinator, &params.path, &params.identities).await?;
    let connect = Connect {
        resume: match params.request.clone() {
            Some(request) => Some(
                coordinator
                    .sessions()
                    .open_session_once(params.ttl_ms, params.identities.clone(), request)
                    .await?,
            ),
            None => None,
        },
        timeout_ms: params.ttl_ms,
        last_zxid_seen: Zxid(0),
        acknowledged: WriteNumber(0),
        identities: params.identities.clone(),
    };
    let connection = coordinator.sessions().connect(connect).await?;
    coordinator.authorizer().report_denied_watches(&connection.attachment);
    let mut abandon = SessionGuard::new(coordinator, &connection, params.request.as_ref());
    let mut queue = Contender::new(coordinator, connection, &params.identities);
    let granted = queue.enqueue_and_wait(&params, deadline).await;
    if !matches!(granted, Ok(None)) {
        abandon.disarm_on_success(&granted);
    } else if queue.leave().await {
        abandon.disarm();
    }
    let Some((contender, token)) = granted? else {
        return Err(Error::new(
            ErrorKind::NodeExists,
            format!("another client holds {}; timed out waiting for it to be released", params.path),
        ));
    };
    let attachment = queue.connection.attachment;
    Ok(v1::Lease {
        session_id: attachment.session.0,
        password: Bytes::copy_from_slice(&attachment.password),
        path: contender,
        token: token.0,
        ttl_ms: attachment.timeout_ms,
    })
}

/// Releases a lease. Returns the zxid of the release, or 0 if the lease had already ended.
pub async fn release(coordinator: &Coordinator, lease: Option<v1::Lease>) -> Result<Zxid, Error> {
    let (session, password) = key(lease.as_ref())?;
    match coordinator.sessions().close_session(session, password).await {
        Ok(zxid) => Ok(zxid),
        Err(error) if error.kind == ErrorKind::SessionExpired => Ok(Zxid(0)),
        Err(error) => Err(error),
    }
}

/// Extracts the session id and password from a lease.
pub fn key(lease: Option<&v1::Lease>) -> Result<(SessionId, [u8; 16]), Error> {
    let Some(lease) = lease else {
        return Err(Error::bad_arguments("the request's lease field is missing"));
    };
    Ok((SessionId(lease.session_id), bytes16(&lease.password, "lease.password")?))
}

/// Returns the current holder of a lock, if any, and the zxid of the read.
pub async fn holder(
    coordinator: &Coordinator,
    path: &str,
    identities: &[Identity],
) -> Result<(Option<v1::Holder>, Zxid), Error> {
    loop {
        let reply =
            coordinator.reads().read(identities, &list_children(path), Consistency::Linearizable).await?;
        let children = match reply.result {
            Ok(ReadResult::Children { children, .. }) => children,
            Err(error) if error.kind == ErrorKind::NoNode => Vec::new(),
            Err(error) => return Err(error),
            Ok(other) => {
                return Err(Error::new(
                    ErrorKind::Internal,
                    format!("listing the lock's queue returned an unexpected result: {other:?}"),
                ));
            }
        };
        let queued = || children.iter().filter_map(|child| Some((queue_number(&child.name)?, &child.name)));
        let Some((_, first)) = queued().min() else { return Ok((None, reply.zxid)) };
        let path = format!("{}/{first}", path.trim_end_matches('/'));
        let get = ReadRequest::Get { path: path.clone(), watch: None };
        let node = coordinator.reads().read(identities, &get, Consistency::Session).await?;
        let (token, data) = match node.result {
            Ok(ReadResult::Data { data, stat, .. }) => (stat.czxid.0, data),
            // A caller that may not read the node still learns that the lock is held.
            Err(error) if error.kind == ErrorKind::NoAuth => (0, None),
            // The holder released the lock between the two reads. Retry to find the next holder.
            Err(error) if error.kind == ErrorKind::NoNode => continue,
            Err(error) => return Err(error),
            Ok(other) => {
                return Err(Error::new(
                    ErrorKind::Internal,
                    format!("reading the lock holder's node returned an unexpected result: {other:?}"),
                ));
            }
        };
        let waiting = u32::try_from(queued().count() - 1).unwrap_or(u32::MAX);
        return Ok((Some(v1::Holder { path, token, data, waiting }), reply.zxid));
    }
}

/// Builds a request that lists all children of a lock's node, including any that are not part of the lock's
/// queue.
fn list_children(path: &str) -> ReadRequest {
    ReadRequest::List {
        path: path.into(),
        after: None,
        limit: 0,
        with_stat: false,
        with_data: false,
        watch: None,
    }
}

/// Creates a lock's node and its missing ancestors.
async fn create_parents(coordinator: &Coordinator, path: &str, identities: &[Identity]) -> Result<(), Error> {
    quorate_core::tree::path::validate(path)?;
    let exists = ReadRequest::Exists { path: path.into(), watch: None };
    if coordinator.reads().read(identities, &exists, Consistency::Linearizable).await?.result.is_ok() {
        return Ok(());
    }
    let ends = path.char_indices().skip(1).filter(|(_, letter)| *letter == '/').map(|(index, _)| index);
    let nodes = ends.map(|end| (path[..end].to_string(), CreateMode::Persistent));
    let nodes = nodes.chain([(path.to_string(), CreateMode::LOCK)]);
    coordinator.writes().create_missing_nodes(nodes, identities).await
}

/// A contender in a lock's queue, with its own session connection.
struct Contender<'a> {
    coordinator: &'a Coordinator,
    connection: Connection,
    identities: &'a [Identity],
    /// The sequence number of the last write that was sent in the contender's session, or 0 if there was
    /// none.
    written: WriteNumber,
    xid: u64,
}

impl<'a> Contender<'a> {
    fn new(
        coordinator: &'a Coordinator,
        connection: Connection,
        identities: &'a [Identity],
    ) -> Contender<'a> {
        Contender { coordinator, written: connection.attachment.last_applied, connection, identities, xid: 0 }
    }

    /// Joins the queue and waits until the contender is first. Returns its path and fencing token, or `None`
    /// if the deadline passes.
    async fn enqueue_and_wait(
        &mut self,
        params: &AcquireParams,
        deadline: Option<Instant>,
    ) -> Result<Option<(String, Zxid)>, Error> {
        let (path, mut earlier) = (&params.path, self.written);
        loop {
            let (contender, token) = self.enqueue(path, params.data.clone(), earlier).await?;
            match self.wait_first(path, &contender, token, deadline).await {
                Err(error) if params.if_deleted == IfDeleted::Rejoin => {
                    let is_lost = matches!(error.kind, ErrorKind::NoNode | ErrorKind::SessionExpired);
                    if !is_lost || self.created(path).await?.is_some_and(|created| created < token) {
                        return Err(error);
                    }
                    earlier = WriteNumber(0);
                }
                Err(error) => return Err(error),
                Ok(false) => return Ok(None),
                Ok(true) => {
                    // The last confirmed heartbeat may be old, but the response promises a whole TTL.
                    self.coordinator.sessions().renew(self.connection.attachment.session).await?;
                    return Ok(Some((contender, token)));
                }
            }
        }
    }

    /// Returns the zxid that created the node at `path`, if it exists.
    async fn created(&mut self, path: &str) -> Result<Option<Zxid>, Error> {
        match self.send_read(ReadRequest::Exists { path: path.into(), watch: None }).await {
            Ok(ReadResult::Exists(stat)) => Ok(Some(stat.czxid)),
            Ok(_) => Err(Error::new(ErrorKind::Internal, "an exists request returned an unexpected result")),
            Err(error) if error.kind == ErrorKind::NoNode => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates the contender's node, at most once across retries. Returns its path and fencing token. `earlier` is
    /// the last write of earlier attempts, or 0 to create a node in any case.
    async fn enqueue(
        &mut self,
        path: &str,
        data: Option<Bytes>,
        earlier: WriteNumber,
    ) -> Result<(String, Zxid), Error> {
        let create = Create {
            path: format!("{}/{CONTENDER}", path.trim_end_matches('/')),
            data,
            acl: AclEntry::open(),
            mode: CreateMode::EphemeralSequential,
        };
        // A retry first receives the replayed responses to the writes of earlier attempts.
        if earlier == WriteNumber(0) {
            self.create(&create).await?;
        }
        loop {
            for outgoing in self.connection.outbox.take(16).await? {
                let Outgoing::Write { number, reply } = outgoing else { continue };
                match reply.result {
                    _ if number < earlier => {}
                    Ok(WriteResult::Created { path, stat }) => return Ok((path, stat.czxid)),
                    Ok(other) => {
                        return Err(Error::new(
                            ErrorKind::Internal,
                            format!("creating the contender's node returned an unexpected result: {other:?}"),
                        ));
                    }
                    // The lock's node was unused, and has just been removed.
                    Err(error) if error.kind == ErrorKind::NoNode => {
                        create_parents(self.coordinator, path, self.identities).await?;
                        self.create(&create).await?
                    }
                    // The last attempt's create failed with a retryable error, so try again.
                    Err(error) if number == earlier && error.kind.is_retryable() => {
                        self.create(&create).await?
                    }
                    Err(error) => return Err(error),
                }
            }
        }
    }

    async fn create(&mut self, contender: &Create) -> Result<(), Error> {
        self.written = self.written.next();
        let operation = Operation::Create(contender.clone());
        self.send(Incoming::Write { number: self.written, acknowledged: WriteNumber(0), operation }).await
    }

    /// Leaves the lock's queue by closing the contender's session. Has no effect if a retry of the acquire
    /// call has meanwhile resumed the session on another connection. Returns true if the session has ended or
    /// was resumed elsewhere.
    async fn leave(&mut self) -> bool {
        let session = self.connection.attachment.session;
        let operation = Operation::CloseSession { session, reason: CloseReason::ByOwner };
        let (number, acknowledged) = (self.written.next(), self.written);
        let end = async {
            self.send(Incoming::Write { number, acknowledged, operation }).await?;
            while !self.connection.outbox.take(16).await?.is_empty() {}
            Ok(())
        };
        let end: Result<Result<(), Error>, _> = timeout(CLOSE_TIMEOUT, end).await;
        let is_over = |kind| matches!(kind, ErrorKind::SessionExpired | ErrorKind::SessionMoved);
        end.is_ok_and(|end| end.is_err_and(|error| is_over(error.kind)))
    }

    /// Waits until `contender` is first in the queue, watching only its predecessor. Returns false if the
    /// deadline passes first.
    async fn wait_first(
        &mut self,
        path: &str,
        contender: &str,
        token: Zxid,
        deadline: Option<Instant>,
    ) -> Result<bool, Error> {
        let own_number = queue_number(contender.rsplit('/').next().unwrap_or(contender));
        loop {
            let ReadResult::Children { children, .. } = self.send_read(list_children(path)).await? else {
                return Err(Error::new(
                    ErrorKind::Internal,
                    "listing the lock's queue returned an unexpected result",
                ));
            };
            // Finding the name is not enough: in a recreated queue, it may belong to another caller.
            if self.created(contender).await? != Some(token) {
                return Err(Error::new(
                    ErrorKind::SessionExpired,
                    "cannot acquire the lock: this caller's node in the lock queue was deleted",
                ));
            }
            let queued = children.iter().filter_map(|child| Some((queue_number(&child.name)?, &child.name)));
            let Some((_, before)) = queued.filter(|(number, _)| Some(*number) < own_number).max() else {
                return Ok(true);
            };
            let path = format!("{}/{before}", path.trim_end_matches('/'));
            match self.send_read(ReadRequest::Exists { path, watch: Some(WatchId(1)) }).await {
                Ok(_) => {
                    if !self.wait_event(deadline).await? {
                        return Ok(false);
                    }
                }
                Err(error) if error.kind == ErrorKind::NoNode => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits for the watch on the predecessor to fire, and sends heartbeats meanwhile. Returns false if the
    /// deadline passes first.
    async fn wait_event(&mut self, deadline: Option<Instant>) -> Result<bool, Error> {
        let pause = Duration::from_millis(u64::from(self.connection.attachment.timeout_ms) / 3);
        loop {
            let next = Instant::now() + pause;
            let until = deadline.map_or(next, |deadline| deadline.min(next));
            match timeout_at(until, self.connection.outbox.take(16)).await {
                Ok(taken) => {
                    if taken?.iter().any(|outgoing| matches!(outgoing, Outgoing::Event(_))) {
                        return Ok(true);
                    }
                }
                Err(_) if until < next => return Ok(false),
                Err(_) => self.send(Incoming::Heartbeat { sequence: 0 }).await?,
            }
        }
    }

    async fn send_read(&mut self, request: ReadRequest) -> Result<ReadResult, Error> {
        self.xid += 1;
        let sent_xid = self.xid;
        self.send(Incoming::Read { xid: sent_xid, request, consistency: Consistency::Session }).await?;
        loop {
            for outgoing in self.connection.outbox.take(1).await? {
                if let Outgoing::Read { xid, reply: ReadReply { result, .. } } = outgoing
                    && xid == sent_xid
                {
                    return result;
                }
            }
        }
    }

    async fn send(&self, incoming: Incoming) -> Result<(), Error> {
        self.connection.inbox.send(incoming).await.map_err(|_| {
            Error::new(
                ErrorKind::Unavailable,
                format!(
                    "cannot acquire the lease: its session is no longer attached to member {}",
                    self.coordinator.member()
                ),
            )
        })
    }
}
