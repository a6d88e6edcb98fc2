//! A client's successive sessions, and the choice among them for each call.
//!
//! A call uses the latest session, unless the application must first learn that an earlier one has ended:
//! - while it holds a lost guard, its writes stay with the guard's session, and so fail;
//! - an ephemeral node without a guard has no other way to report its loss, so all calls stay with that node's session.
//!
//! [`Client::ensure_session`](crate::Client::ensure_session) returns a client that is past both.

use std::fmt;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use quorate_core::id::SessionId;
use quorate_proto::v1::locks_client::LocksClient;
use quorate_proto::v1::{Lease, ReleaseRequest};
use tokio::sync::{Notify, broadcast, watch};

use super::SessionState;
use super::events::Publisher;
use crate::error::Error;
use crate::failover::{Connection, Failover, Retry, Timeouts};
use crate::sync::locked;

/// The least time for shards, and for instances that the application registers again, to move to the next session.
const MOVE_TIME_MIN: Duration = Duration::from_secs(2);

/// What the task publishes about one session. Until it is open, it has the id and the member of its predecessor.
pub(crate) struct Session {
    /// Counts the client's sessions.
    pub(crate) number: u64,
    pub(super) id: AtomicU64,
    pub(crate) timeout_ms: AtomicU64,
    pub(crate) member: AtomicU64,
    pub(crate) last_zxid: AtomicU64,
    /// Whether a member has accepted the session.
    pub(super) is_open: AtomicBool,
    pub(crate) state: watch::Receiver<SessionState>,
    pub(super) events: broadcast::Receiver<SessionState>,
    pub(crate) deadline: watch::Receiver<Instant>,
    pub(crate) ended: OnceLock<Error>,
    /// Set before a close is sent, because the cluster frees the session's locks before it responds.
    pub(crate) closing: OnceLock<()>,
    /// Has a receiver for each managed instance that this session may still own.
    pub(crate) instances: watch::Sender<()>,
    guards: AtomicUsize,
    plain_nodes: AtomicUsize,
    /// Notified when a [`Hold`] ends.
    pub(crate) released: Notify,
}

/// What a call does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// Something that the application holds, and that ends with its session.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Holding {
    /// A lock, a leadership, a membership or the lease on a shard.
    Guard,
    /// An ephemeral node that cannot report its loss.
    PlainNode,
}

/// Counts a [`Holding`] until it is released or dropped.
#[derive(Debug)]
pub(crate) struct Hold(Mutex<Option<Arc<Session>>>, Holding);

/// The latest session, and the ended ones whose end the application has yet to learn.
#[derive(Debug)]
pub(crate) struct Succession(Mutex<Sessions>);

#[derive(Debug)]
struct Sessions {
    latest: Arc<Session>,
    unsettled: Vec<Arc<Session>>,
}

impl Session {
    fn new(previous: Option<&Session>) -> (Arc<Session>, Publisher) {
        let publisher = Publisher::new();
        let inherited = |field: fn(&Session) -> &AtomicU64| {
            previous.map_or(0, |session| field(session).load(Relaxed)).into()
        };
        let session = Session {
            number: previous.map_or(0, |session| session.number + 1),
            id: inherited(|session| &session.id),
            timeout_ms: inherited(|session| &session.timeout_ms),
            member: inherited(|session| &session.member),
            last_zxid: inherited(|session| &session.last_zxid),
            is_open: false.into(),
            state: publisher.latest.subscribe(),
            events: publisher.changes.subscribe(),
            deadline: publisher.deadline.subscribe(),
            ended: OnceLock::new(),
            closing: OnceLock::new(),
            instances: watch::Sender::default(),
            guards: 0.into(),
            plain_nodes: 0.into(),
            released: Notify::new(),
        };
        (Arc::new(session), publisher)
    }

    pub(crate) fn id(&self) -> SessionId {
        SessionId(self.id.load(Relaxed))
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(SeqCst)
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.load(Relaxed))
    }

    /// Returns how long a holder may rely on the session without another heartbeat. That leaves it a tenth of the
    /// timeout to stop.
    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.borrow().saturating_duration_since(Instant::now() + self.timeout() / 10)
    }

    /// Returns why a holder may no longer rely on the session. Reads the clock, and so is right after a pause.
    pub(crate) fn loss(&self) -> Option<Error> {
        let closed = self.closing.get().map(|()| Error::Closed);
        let lapsed = || self.remaining().is_zero().then_some(Error::SessionExpired);
        self.ended.get().cloned().or(closed).or_else(lapsed)
    }

    /// Waits until no time [remains](Session::remaining).
    pub(crate) async fn lapsed(&self) {
        while !self.remaining().is_zero() {
            tokio::time::sleep(self.remaining()).await;
        }
    }

    pub(crate) fn hold(self: &Arc<Self>, holding: Holding) -> Hold {
        self.count(holding).fetch_add(1, SeqCst);
        Hold(Mutex::new(Some(self.clone())), holding)
    }

    /// Returns whether calls of this kind must stay with the session when it ends.
    pub(crate) fn retains(&self, access: Access) -> bool {
        self.plain_nodes.load(SeqCst) > 0 || (access == Access::Write && self.guards.load(SeqCst) > 0)
    }

    fn count(&self, holding: Holding) -> &AtomicUsize {
        match holding {
            Holding::Guard => &self.guards,
            Holding::PlainNode => &self.plain_nodes,
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("id", &self.id).field("ended", &self.ended).finish_non_exhaustive()
    }
}

impl Hold {
    pub(crate) fn release(&self) {
        if let Some(session) = locked(&self.0).take() {
            session.count(self.1).fetch_sub(1, SeqCst);
            session.released.notify_waiters();
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.release();
    }
}

impl Succession {
    pub(super) fn new() -> (Succession, Publisher) {
        let (latest, publisher) = Session::new(None);
        (Succession(Mutex::new(Sessions { latest, unsettled: Vec::new() })), publisher)
    }

    pub(crate) fn latest(&self) -> Arc<Session> {
        locked(&self.0).latest.clone()
    }

    /// Returns the session for a call of a client that has started with the session numbered `first`.
    pub(crate) fn choose(&self, first: u64, access: Access) -> Arc<Session> {
        let sessions = locked(&self.0);
        let retaining =
            sessions.unsettled.iter().find(|ended| ended.number >= first && ended.retains(access));
        retaining.unwrap_or(&sessions.latest).clone()
    }

    /// Prevents further sessions.
    pub(crate) fn close(&self) {
        locked(&self.0).latest.closing.get_or_init(|| ());
    }

    /// Ends the latest session for its users. Returns its successor, unless the client is closed.
    pub(super) fn end(&self, error: Error) -> Option<(Arc<Session>, Publisher)> {
        let mut sessions = locked(&self.0);
        let ended = sessions.latest.clone();
        if *ended.ended.get_or_init(|| error) == Error::Closed || ended.closing.get().is_some() {
            return None;
        }
        let (next, publisher) = Session::new(Some(&ended));
        sessions.latest = next.clone();
        sessions.unsettled.push(ended);
        sessions.unsettled.retain(|ended| ended.retains(Access::Write));
        Some((next, publisher))
    }
}

/// Ends a session that the cluster may have kept through an outage. Its locks would block their own client otherwise.
/// It waits for the session's deadline, by which the holders have had to stop.
pub(super) async fn end_in_cluster(
    session: Arc<Session>,
    lease: Lease,
    mut failover: Failover,
    has_registered: bool,
) {
    let grace = session.timeout() / 5;
    // Instances and their shards first move to the new session, so that callers never miss them.
    if has_registered {
        tokio::time::sleep(grace.max(MOVE_TIME_MIN)).await;
    }
    // A limit on writes can delay the move. After a timeout, the cluster has ended the session anyway.
    let _ = tokio::time::timeout(session.timeout(), session.instances.closed()).await;
    let remaining = session.deadline.borrow().saturating_duration_since(Instant::now());
    tokio::time::sleep(remaining).await;
    let request = ReleaseRequest { lease: Some(lease) };
    let release = move |member: Connection| {
        let request = request.clone();
        async move { LocksClient::new(member.channel()).release(request).await }
    };
    // After a failure, the session expires by itself.
    let _ = failover.call(Retry::IdempotentWrite, Timeouts::new(grace), release).await;
}
