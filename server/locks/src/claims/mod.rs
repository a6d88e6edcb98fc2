//! Keeps the locks, ephemeral nodes and other subjects that a session claims on its stream, and reports their changes.
//!
//! The replicated state has only the nodes. The claims live as long as their stream, and the client sends them again on
//! the next one, where `adoption` finds their nodes. Each claim has a `keeper`, which `lock`, `item` or an
//! [`Extension`] drives. Invariants:
//! - a node that the client may rely on is deleted only after the client has released it;
//! - a claim that has ended has no node left;
//! - no two claims share a node;
//! - claims and their unsent notices count against the client's share of the member's memory;
//! - writes are fenced by the connection's epoch, so a new stream sees all that earlier ones have done.

mod adoption;
mod extension;
mod item;
mod keeper;
mod lock;
mod messages;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;
use quorate_coordination::Coordinator;
use quorate_coordination::client_memory::{BacklogShare, SHORT_QUEUE_BYTES};
use quorate_coordination::connection::Connection;
use quorate_coordination::outbox::Outbox;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::state::EPHEMERALS_MAX;
use quorate_runtime::pool::Reservation;
use quorate_runtime::tasks::TaskGuard;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};

use self::adoption::Unclaimed;
pub use self::extension::Extension;
pub(crate) use self::item::WorkQueue;
pub use self::keeper::Keeper;
pub use self::messages::{Claim, ClaimState, Intent, LockClaim, Node, Notice, Subject, Update};
use crate::{LeaseKey, Locks};

/// The maximum number of a stream's claims. Beyond it, the stream ends.
const CLAIMS_MAX: usize = 2 * EPHEMERALS_MAX;
/// A stream may have this many small claims whatever other streams hold, so that a leak costs no other client its lock.
const CLAIMS_RESERVED: usize = 16;
/// The maximum memory of a stream's claims that have no node yet. Further claims are rejected.
const STARTING_BYTES_MAX: usize = 32 << 20;
/// The memory of unsent notices at which the stream's further requests wait.
const NOTICE_BYTES_MAX: usize = 8 << 20;
/// A batch of notices ends once it has this size.
const BATCH_BYTES: usize = 256 << 10;
/// A keeper repeats a failed step this many times in a TTL.
const RETRIES_PER_TTL: u32 = 10;

/// The claims of one stream. Dropping it stops keeping them, but leaves their nodes.
pub struct Claims<E: Extension> {
    stream: Arc<Stream<E>>,
    unclaimed: Unclaimed,
    highest_xid: u64,
    /// The task that runs the keepers, and the channel that passes it new ones. It starts with the first claim.
    task: Option<(mpsc::Sender<BoxFuture<'static, ()>>, TaskGuard)>,
}

/// The receiving end of a stream's notices.
pub struct Notices<E: Extension>(Arc<Stream<E>>);

/// What the keepers of one stream share.
pub struct Stream<E: Extension> {
    /// The higher layer's state for this stream.
    pub extension: E,
    /// Ties its writes to the stream's connection.
    pub coordinator: Coordinator,
    /// The session's id and password.
    pub key: LeaseKey,
    /// The session's timeout.
    pub ttl: Duration,
    locks: Locks,
    outbox: Outbox,
    starting_bytes: Arc<Semaphore>,
    table: Mutex<Table<E>>,
    has_notices: Notify,
    notices_taken: Notify,
}

struct Table<E: Extension> {
    /// The channel to each claim's keeper, and the charge for the latest update in it.
    updates: BTreeMap<u64, (watch::Sender<Update<E>>, BacklogShare)>,
    /// By their paths, the nodes that are being released.
    releases: BTreeMap<String, watch::Sender<Update<E>>>,
    /// Only a claim's latest notice is kept.
    notices: BTreeMap<u64, Notice<E::Status>>,
    notice_bytes: usize,
    notice_share: BacklogShare,
}

/// Counts the memory of a claim.
struct Charge {
    /// The claim's part of the client's pool of claims. It includes the request until the claim has its node.
    reservation: Reservation,
    keeper_bytes: usize,
    /// Counts against [`STARTING_BYTES_MAX`] until the claim has its node.
    starting: Option<OwnedSemaphorePermit>,
}

impl Charge {
    fn release_request(&mut self) {
        self.reservation.set(self.keeper_bytes);
        self.starting = None;
    }
}

impl<E: Extension> Claims<E> {
    /// Starts to serve the claims of a connection.
    pub fn new(locks: &Locks, extension: E, connection: &Connection) -> (Claims<E>, Notices<E>) {
        let stream = Arc::new(Stream {
            extension,
            locks: locks.clone(),
            coordinator: locks.coordinator().for_claims_of(connection),
            key: (connection.attachment.session, connection.attachment.password),
            ttl: Duration::from_millis(connection.attachment.timeout_ms.into()),
            outbox: connection.closer.clone(),
            starting_bytes: Arc::new(Semaphore::new(STARTING_BYTES_MAX)),
            table: Mutex::new(Table {
                notice_share: connection.closer.backlog().share(0),
                updates: BTreeMap::new(),
                releases: BTreeMap::new(),
                notices: BTreeMap::new(),
                notice_bytes: 0,
            }),
            has_notices: Notify::new(),
            notices_taken: Notify::new(),
        });
        let unclaimed = locks.coordinator().view().with_state(|state| Unclaimed::of(state, stream.key.0));
        (Claims { stream: stream.clone(), unclaimed, highest_xid: 0, task: None }, Notices(stream))
    }

    /// Waits while the client has too many unread notices, as it does for unread replies. Cancel safe.
    pub async fn wait_for_capacity(&self) {
        let has_capacity = || {
            let bytes = self.stream.table.lock().notice_bytes;
            bytes < SHORT_QUEUE_BYTES || (bytes < NOTICE_BYTES_MAX && !self.stream.outbox.backlog().is_full())
        };
        while !has_capacity() {
            self.stream.notices_taken.notified().await;
        }
    }

    /// Makes or changes the claim `xid`. Does not wait, so that it delays no heartbeat.
    pub fn submit(&mut self, xid: u64, mut claim: Claim<E>, identities: &[Identity]) {
        let backlog = self.stream.outbox.backlog().clone();
        // A report cannot be rejected, because the client may rely on its subject. When memory is short, it is trimmed
        // instead.
        if backlog.is_full()
            && let (Subject::Other(subject), Some(report)) = (&claim.subject, &mut claim.update.report)
        {
            self.stream.extension.trim_report(self.stream.key.0, subject, Arc::make_mut(report));
        }
        let share = backlog.share(claim.update.report.as_deref().map_or(0, E::report_bytes));
        let path = claim.subject.exclusive_path();
        let known = self.stream.table.lock().updates.get(&xid).map(|(updates, _)| updates.clone());
        let updates = match known {
            Some(updates) => {
                updates.send_modify(|last| {
                    *last = Update { intent: last.intent.max(claim.update.intent), ..claim.update }
                });
                updates
            }
            // The client has changed a claim whose last notice was on its way.
            None if !claim.is_resent && xid <= self.highest_xid => return,
            None => match self.start(xid, claim, identities) {
                Some(updates) => updates,
                None => return,
            },
        };
        let mut table = self.stream.table.lock();
        // The claim may have ended meanwhile.
        let Some((_, charged)) = table.updates.get_mut(&xid) else { return };
        *charged = share;
        if let Some(path) = path.filter(|_| updates.borrow().intent == Intent::Release) {
            table.releases.insert(path, updates);
        }
    }

    /// Responds to a claim that cannot be decoded.
    pub fn reject(&mut self, xid: u64, error: Error) {
        if self.stream.table.lock().updates.contains_key(&xid) {
            // The claim cannot end, because it may have a node that the client relies on.
            self.stream.outbox.close(error);
        } else {
            self.highest_xid = self.highest_xid.max(xid);
            self.stream
                .post(xid, Notice { state: ClaimState::Ended, error: Some(error), ..Notice::default() });
        }
    }

    /// Starts a claim's keeper, and returns the channel to it. Returns `None` if the claim has ended at once.
    fn start(
        &mut self,
        xid: u64,
        claim: Claim<E>,
        identities: &[Identity],
    ) -> Option<watch::Sender<Update<E>>> {
        self.highest_xid = self.highest_xid.max(xid);
        let view = self.stream.locks.coordinator().view();
        let adopted =
            claim.is_resent.then(|| view.with_state(|state| self.unclaimed.adopt(state, &claim))).flatten();
        // An extension's subject may have further nodes although its own is gone, and so needs a keeper.
        let may_have_more = claim.is_resent && matches!(claim.subject, Subject::Other(_));
        if adopted.is_none()
            && !may_have_more
            && let Some(node) = &claim.known
        {
            let error = Some(keeper::deleted(node));
            self.stream.post(
                xid,
                Notice { state: ClaimState::Ended, node: claim.known, error, ..Notice::default() },
            );
            return None;
        }
        let keeper_bytes = claim.keeper_bytes(identities);
        let reservation = self.stream.outbox.backlog().reservation_for_claim();
        let mut charge = Charge { reservation, keeper_bytes, starting: None };
        let bytes = if adopted.is_some() { keeper_bytes } else { keeper_bytes + claim.bytes };
        charge.reservation.set(bytes);
        // A claim that has its node was admitted on an earlier stream, and must not be lost to a shortage.
        if adopted.is_none() {
            // The session may still have further nodes of the subject, which only a keeper deletes.
            let must_clean_up = may_have_more && claim.update.report.is_some() && !self.unclaimed.is_empty();
            let admitted =
                if must_clean_up { Ok(()) } else { self.stream.admit(&claim, &charge.reservation) };
            match admitted.and_then(|()| self.stream.count_as_starting(bytes)) {
                Ok(permit) => charge.starting = Some(permit),
                // Ending the claim would leave those nodes behind, so the client must reconnect and resend it.
                Err(error) if must_clean_up => {
                    self.stream.outbox.close(error);
                    return None;
                }
                Err(error) => {
                    self.reject(xid, error);
                    return None;
                }
            }
        }
        let (updates, receiver) = watch::channel(claim.update.clone());
        self.stream.table.lock().updates.insert(xid, (updates.clone(), BacklogShare::default()));
        let keeper = Keeper::new(self.stream.clone(), xid, identities, receiver, &claim, adopted, charge);
        let (keepers, _) = self.task.get_or_insert_with(|| {
            let (sender, mut receiver) = mpsc::channel(CLAIMS_MAX);
            // One task runs all keepers, so that claims start, and their writes are proposed, in order.
            let keepers = stream::poll_fn(move |context| receiver.poll_recv(context));
            (sender, TaskGuard::spawn("claims", keepers.for_each_concurrent(None, |keeper| keeper)))
        });
        if keepers.try_send(Box::pin(keeper.run(claim.subject))).is_err() {
            let detail = format!("the session has over {CLAIMS_MAX} claims");
            self.stream.outbox.close(Error::new(ErrorKind::Overloaded, detail));
        }
        Some(updates)
    }
}

impl<E: Extension> Stream<E> {
    /// Checks that the client has memory left for a new claim, whose `reservation` is already counted.
    fn admit(&self, claim: &Claim<E>, reservation: &Reservation) -> Result<(), Error> {
        if claim.bytes < SHORT_QUEUE_BYTES && self.table.lock().updates.len() < CLAIMS_RESERVED {
            return Ok(());
        }
        if reservation.pool().check(reservation.owner(), 0).is_ok() {
            return Ok(());
        }
        let detail = "the client's claims exceed its share of this member's memory; \
                      retry with backoff or raise client_memory_mb";
        Err(Error::new(ErrorKind::Overloaded, detail))
    }

    fn count_as_starting(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let permits = bytes.min(STARTING_BYTES_MAX) as u32;
        self.starting_bytes.clone().try_acquire_many_owned(permits).map_err(|_| {
            let detail = format!(
                "the session's new claims exceed {} MiB; retry with backoff",
                STARTING_BYTES_MAX >> 20
            );
            Error::new(ErrorKind::Overloaded, detail)
        })
    }

    /// Returns how long a keeper waits before it repeats a failed step.
    pub fn retry_delay(&self) -> Duration {
        self.ttl / RETRIES_PER_TTL
    }

    fn post(&self, xid: u64, notice: Notice<E::Status>) {
        // The end of a session closes its stream and deletes its nodes in one step. That must not look like a
        // deregistration, after which the instance would stay removed.
        if self.outbox.is_closed() {
            return;
        }
        let mut table = self.table.lock();
        if notice.state == ClaimState::Ended {
            table.updates.remove(&xid);
        }
        let added = notice.bytes(E::status_bytes);
        let replaced =
            table.notices.insert(xid, notice).map_or(0, |replaced| replaced.bytes(E::status_bytes));
        let bytes = table.notice_bytes + added - replaced;
        table.set_notice_bytes(bytes);
        self.has_notices.notify_one();
    }
}

impl<E: Extension> Table<E> {
    fn set_notice_bytes(&mut self, bytes: usize) {
        self.notice_bytes = bytes;
        self.notice_share.set(bytes);
    }
}

impl<E: Extension> Notices<E> {
    /// Removes a batch of notices, each with its claim's xid. Older claims come first.
    pub fn take(&self) -> Vec<(u64, Notice<E::Status>)> {
        let mut table = self.0.table.lock();
        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some((xid, notice)) = table.notices.pop_first()
        {
            bytes += notice.bytes(E::status_bytes);
            taken.push((xid, notice));
        }
        if bytes > 0 {
            let left = table.notice_bytes - bytes;
            table.set_notice_bytes(left);
            self.0.notices_taken.notify_one();
        }
        taken
    }

    /// Waits until there is a notice.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ready(&self) {
        while self.0.table.lock().notices.is_empty() {
            self.0.has_notices.notified().await;
        }
    }
}

impl<E: Extension> Subject<E> {
    /// Returns the path of the claim's node, if a second claim would need the same.
    fn exclusive_path(&self) -> Option<String> {
        match self {
            Subject::Node(node) if !node.mode.is_sequential() => Some(node.path.clone()),
            Subject::Other(subject) => Some(E::path(subject)),
            Subject::Node(_) | Subject::Lock(_) | Subject::Item(_) => None,
        }
    }
}
