//! Limits the memory that a member uses on behalf of clients, apart from the replicated state.
//!
//! The setting `client_memory_mb` is divided into three equal parts:
//!
//! | part | counts | when it is used up |
//! |---|---|---|
//! | [`RequestBudget`] | open calls, and requests that are being received or decoded | requests are rejected |
//! | [`Backlog`] | the sessions' queues, and large unsent responses | queues are kept short, then large reads are rejected |
//! | watches | registered watches, counted in `quorate_core::watches` | new watches are rejected |
//!
//! Claims last as long as their locks, and would keep the backlog full for good. So they have a limit of their own, half
//! of the setting, at which only new claims are rejected.
//!
//! The setting also determines the limits on sessions, which are part of the replicated state.
//!
//! A client is a [`Payer`]: a whole team, or else an IP address. One client may use three quarters of each part.
//! Callers on the local admin socket are exempt from the per-client limits and from the request
//! budget, so that an operator can always send commands.

use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_core::access::acl::Identity;
use quorate_core::access::teams::Payer;
use quorate_core::error::{Error, ErrorKind};
use quorate_runtime::pool::{Pool, Reservation};
use quorate_runtime::weak_table::WeakTable;

/// The size limit in bytes of each session's queue while the [`Backlog`], which counts the queued bytes of
/// all connections, is full.
///
/// The backlog also counts each queue in whole multiples of this size, rounding down. A shorter queue thus
/// counts as empty, and never has to update the shared counter. Keep the value small, because one client may
/// have 10,000 connections with several uncounted queues each.
pub const SHORT_QUEUE_BYTES: usize = 8 << 10;
/// The capacity, in elements, to which a connection's queue is shrunk when it becomes empty. This remaining
/// capacity does not count towards the client's memory limit.
pub const IDLE_QUEUE_CAPACITY: usize = 32;
/// The minimum size in bytes of a large message. Large messages are treated differently in two ways:
///
/// - A large response is rejected while the [`Backlog`], the total of queued bytes, is well over its limit.
/// - A large gRPC message bypasses tonic's codec.
pub const LARGE_MESSAGE_BYTES: usize = 16 << 10;
/// The longest that [`Backlog::wait_for_capacity`] waits.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The interval at which [`Backlog::wait_for_capacity`] checks the backlog.
const PAUSE_STEP: Duration = Duration::from_millis(20);

/// Returns how much of the memory limit `limit` a single client may use: three quarters. The rest is kept for
/// other clients.
pub fn client_share(limit: usize) -> usize {
    limit / 4 * 3
}

/// Returns the IP address among the caller's identities, if any.
pub fn client_of(identities: &[Identity]) -> Option<IpAddr> {
    identities.iter().find(|identity| identity.scheme == "ip")?.id.parse().ok()
}

/// Limits the memory of requests, for each client and in total. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RequestBudget(pub(crate) Pool);

/// A reservation of bytes from the `RequestBudget` for one client. Dropping it releases the bytes.
#[derive(Debug)]
pub struct Charge(Reservation);

impl RequestBudget {
    /// Creates a budget of `bytes_max` for all clients together.
    pub fn new(bytes_max: usize) -> RequestBudget {
        RequestBudget(Pool::new(bytes_max, client_share(bytes_max)))
    }

    /// Returns a reservation of zero bytes for `client`, which `Charge::add` can then increase.
    pub fn charge(&self, client: Option<Payer>) -> Charge {
        Charge(self.0.reservation(client))
    }
}

impl Charge {
    /// Returns another, empty charge for the same client.
    #[must_use]
    pub fn another(&self) -> Charge {
        Charge(self.0.pool().reservation(self.0.owner().cloned()))
    }

    /// Passes the charge to the payer that a client has after a login.
    pub fn transfer(&mut self, payer: Option<Payer>) {
        self.0.transfer(payer);
    }

    /// Charges `bytes` more.
    ///
    /// # Errors
    /// `Overloaded` if that would exceed the client's share or the total. Nothing is charged then.
    pub fn add(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes == 0 || self.0.owner().is_none() {
            return Ok(());
        }
        self.0.add(bytes).map_err(|full| {
            let detail = format!(
                "in-flight requests from {full} would exceed {} bytes of memory on this member; \
                 retry with backoff or raise client_memory_mb",
                full.limit
            );
            Error::new(ErrorKind::Overloaded, detail)
        })
    }

    /// Releases everything that was charged so far.
    pub fn release(&mut self) {
        self.0.set(0);
    }
}

/// A shared counter of the bytes that are queued on all client connections, with a limit.
/// `Backlog::default()` has no limit. Cheap to clone.
///
/// `for_client` returns a handle that also tracks one client's bytes against a per-client limit. Bytes beyond
/// that limit are not added to the total, so one slow client cannot fill the backlog for the others.
#[derive(Clone, Debug, Default)]
pub struct Backlog {
    total: Arc<Total>,
    client: Option<Arc<Client>>,
}

/// The account of one connection, which can change once: when its client logs in.
#[derive(Debug)]
struct Client {
    initial: Arc<Account>,
    after_login: OnceLock<Arc<Account>>,
}

#[derive(Debug, Default)]
struct Total {
    bytes_max: Option<usize>,
    bytes: AtomicUsize,
    accounts: WeakTable<Payer, Account>,
    claims: Pool,
}

/// The number of bytes queued for one client, and that client's limit in the [`Backlog`].
#[derive(Debug)]
struct Account {
    payer: Payer,
    bytes_max: usize,
    bytes: AtomicUsize,
}

/// One queue's part of the [`Backlog`], which is released when this is dropped.
#[derive(Debug, Default)]
pub struct BacklogShare {
    backlog: Backlog,
    bytes: usize,
    /// The account that has these bytes.
    account: Option<Arc<Account>>,
}

/// A memory charge for a buffer that several connections send. The buffer is added only once to the `Backlog`
/// of queued bytes, and stays counted until the last connection has sent it. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct SharedCharge(Arc<Mutex<Weak<BacklogShare>>>);

/// A buffer bundled with its memory charge, so that the charge is released only when the buffer is freed.
struct Charged<C> {
    data: Bytes,
    _charge: C,
}

impl<C> AsRef<[u8]> for Charged<C> {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Attaches `charge` to `data`, so that the charge is released when the last clone of the returned bytes is
/// dropped.
pub fn with_charge(data: Bytes, charge: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Charged { data, _charge: charge })
}

impl Backlog {
    /// Creates an empty backlog, which counts as full once more than `bytes_max` bytes are queued.
    pub fn new(bytes_max: usize) -> Backlog {
        // `bytes_max` is a third of `client_memory_mb`, and claims may take half of that setting.
        let claim_bytes_max = bytes_max / 2 * 3;
        let claims = Pool::new(claim_bytes_max, client_share(claim_bytes_max));
        let total = Total { bytes_max: Some(bytes_max), claims, ..Total::default() };
        Backlog { total: Arc::new(total), client: None }
    }

    /// Returns an empty reservation for the memory of one of this client's claims.
    pub fn reservation_for_claim(&self) -> Reservation {
        self.total.claims.reservation(self.account().map(|account| account.payer.clone()))
    }

    /// Returns a handle to this backlog for `client`. Bytes added through the handle count towards both the
    /// total limit and the per-client limit.
    #[must_use]
    pub fn for_client(&self, payer: Option<Payer>) -> Backlog {
        let account = payer.and_then(|payer| self.account_of(payer));
        let client = account.map(|initial| Arc::new(Client { initial, after_login: OnceLock::new() }));
        Backlog { total: self.total.clone(), client }
    }

    /// Charges what this handle and its clones queue from now on to the payer that their client has after a login.
    pub(crate) fn transfer(&self, payer: Payer) {
        if let Some(client) = self.client.as_ref().filter(|client| client.initial.payer != payer)
            && let Some(account) = self.account_of(payer)
        {
            client.after_login.get_or_init(|| account);
        }
    }

    /// Returns the bytes of each client's queues and claims.
    pub(crate) fn holdings(&self) -> Vec<(Payer, usize)> {
        let holding = |account: Arc<Account>| {
            let bytes = account.bytes.load(Ordering::Relaxed) + self.total.claims.held_by(&account.payer);
            (account.payer.clone(), bytes)
        };
        self.total.accounts.values().into_iter().map(holding).collect()
    }

    fn account_of(&self, payer: Payer) -> Option<Arc<Account>> {
        let bytes_max = client_share(self.total.bytes_max?);
        Some(self.total.accounts.get_or_create(payer.clone(), || Account {
            payer,
            bytes_max,
            bytes: AtomicUsize::new(0),
        }))
    }

    fn account(&self) -> Option<&Arc<Account>> {
        let client = self.client.as_ref()?;
        Some(client.after_login.get().unwrap_or(&client.initial))
    }

    /// Returns whether the queued bytes exceed the total limit or, for a client's handle, the per-client
    /// limit. While they do, each session's queue is limited to `SHORT_QUEUE_BYTES`.
    pub fn is_full(&self) -> bool {
        self.total.bytes_max.is_some_and(|max| self.total.bytes.load(Ordering::Relaxed) > max)
            || self.account().is_some_and(|own| own.bytes.load(Ordering::Relaxed) > own.bytes_max)
    }

    /// Returns how many more bytes can be queued before the backlog [is full](Backlog::is_full).
    pub fn room(&self) -> usize {
        let left = |bytes: &AtomicUsize, max: usize| max.saturating_sub(bytes.load(Ordering::Relaxed));
        let total = left(&self.total.bytes, self.total.bytes_max.unwrap_or(usize::MAX));
        self.account().map_or(total, |own| total.min(left(&own.bytes, own.bytes_max)))
    }

    /// Waits until the backlog is no longer full, but for at most [`PAUSE_MAX`]. Call this before building a
    /// response that many clients may request at once, so that they are delayed instead of rejected.
    pub async fn wait_for_capacity(&self) {
        let deadline = tokio::time::Instant::now() + PAUSE_MAX;
        while self.is_full() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(PAUSE_STEP).await;
        }
    }

    /// Checks that a new response of `bytes` bytes may be queued. Responses below `LARGE_MESSAGE_BYTES` are
    /// always accepted.
    ///
    /// # Errors
    /// For larger responses, fails in the same cases as [`Backlog::admit_large`].
    pub fn admit(&self, bytes: usize) -> Result<(), Error> {
        if bytes < LARGE_MESSAGE_BYTES { Ok(()) } else { self.admit_large() }
    }

    /// Checks that a new large response may be queued.
    ///
    /// # Errors
    /// Returns `Overloaded` if the queued bytes exceed the total limit or the per-client limit by more than a
    /// quarter. A smaller excess only shortens the sessions' queues, which slows clients down without failing
    /// their reads.
    pub fn admit_large(&self) -> Result<(), Error> {
        let exceeds =
            |bytes: &AtomicUsize, max: usize| bytes.load(Ordering::Relaxed) > max.saturating_add(max / 4);
        let owner = match (self.account(), self.total.bytes_max) {
            (Some(own), _) if exceeds(&own.bytes, own.bytes_max) => own.payer.to_string(),
            // An admin has a reserve above the total limit. Other clients can overshoot that limit by any amount, so
            // only the admin's own bytes count against the reserve.
            (Some(own), Some(max))
                if own.bytes.load(Ordering::Relaxed) < own.payer.total_limit(max) - max =>
            {
                return Ok(());
            }
            (_, Some(max)) if exceeds(&self.total.bytes, max) => "all clients".to_owned(),
            _ => return Ok(()),
        };
        let detail = format!(
            "too many large responses are waiting to be sent to {owner} on this member; \
             retry with backoff or raise client_memory_mb"
        );
        Err(Error::new(ErrorKind::Overloaded, detail))
    }

    /// Returns `data`, charged to the backlog until its last clone is dropped. Data shorter than
    /// `SHORT_QUEUE_BYTES` is not charged.
    pub fn hold(&self, data: Bytes) -> Bytes {
        match data.len() {
            ..SHORT_QUEUE_BYTES => data,
            bytes => with_charge(data, self.share(bytes)),
        }
    }

    /// Like [`Backlog::hold`], but for a buffer that several connections send. All callers that pass the same
    /// `charge` share one count of `data`, which is charged to the client of the first caller.
    ///
    /// # Errors
    /// Fails if `data` is not counted yet and [`Backlog::admit`] rejects a response of its size.
    pub fn hold_shared(&self, data: Bytes, charge: &SharedCharge) -> Result<Bytes, Error> {
        if data.len() < SHORT_QUEUE_BYTES {
            return Ok(data);
        }
        let mut current = charge.0.lock();
        if let Some(share) = current.upgrade() {
            return Ok(with_charge(data, share));
        }
        self.admit(data.len())?;
        let share = Arc::new(self.share(data.len()));
        *current = Arc::downgrade(&share);
        Ok(with_charge(data, share))
    }

    /// Adds `bytes` to the backlog until the result is dropped.
    pub fn share(&self, bytes: usize) -> BacklogShare {
        let mut share = BacklogShare { backlog: self.clone(), bytes: 0, account: None };
        share.replace(bytes);
        share
    }
}

impl Total {
    /// Adds `bytes` to a client's counter and to the total. The addition wraps, so a caller subtracts by
    /// passing a two's complement negative value.
    fn add(&self, account: Option<&Account>, mut bytes: usize) {
        if let Some(own) = account {
            let before = own.bytes.fetch_add(bytes, Ordering::Relaxed);
            // Only the bytes within the client's limit count towards the total.
            bytes = before.wrapping_add(bytes).min(own.bytes_max).wrapping_sub(before.min(own.bytes_max));
        }
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl BacklogShare {
    /// Returns the backlog in which these bytes are counted.
    pub(crate) fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// Sets the number of bytes that this share counts in the backlog to `bytes`, rounded down to a multiple
    /// of `SHORT_QUEUE_BYTES`.
    pub fn set(&mut self, bytes: usize) {
        let bytes = bytes - bytes % SHORT_QUEUE_BYTES;
        if bytes != self.bytes {
            self.replace(bytes);
        }
    }

    fn replace(&mut self, bytes: usize) {
        self.backlog.total.add(self.account.as_deref(), self.bytes.wrapping_neg());
        self.account = self.backlog.account().cloned();
        self.backlog.total.add(self.account.as_deref(), bytes);
        self.bytes = bytes;
    }
}

impl Drop for BacklogShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsent_responses_are_charged_once_and_block_only_new_large_ones() {
        let (backlog, body) = (Backlog::new(1 << 20), Bytes::from(vec![0; 900_000]));
        let (popular, other) = (SharedCharge::default(), SharedCharge::default());
        let send = |charge| backlog.hold_shared(body.clone(), charge);
        let unsent: Vec<Bytes> = (0..500).map(|_| send(&popular).expect("one charge for all")).collect();
        assert!(!backlog.is_full());
        let own = backlog.hold(body.clone());
        assert_eq!(send(&other).err().map(|error| error.kind), Some(ErrorKind::Overloaded));
        send(&popular).expect("it takes no more memory");
        backlog.admit(1000).expect("small responses continue");
        drop((unsent, own));
        assert_eq!(backlog.total.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn one_client_cannot_fill_the_backlog_of_others() {
        let backlog = Backlog::new(400);
        let client = |host| backlog.for_client(Some(IpAddr::from([10, 0, 0, host]).into()));
        let rejection = |host| client(host).admit_large().err().map_or(String::new(), |error| error.detail);
        let slow = client(1).share(350);
        assert!(
            client(1).is_full() && rejection(1).is_empty(),
            "just above its share, a client only slows down"
        );
        let stalled = client(1).share(10_000);
        assert!(rejection(1).contains("10.0.0.1"));
        assert!(!client(2).is_full() && rejection(2).is_empty());
        let second = client(2).share(250);
        assert!(rejection(3).contains("all clients"));
        drop((slow, stalled, second));
        assert_eq!(backlog.total.bytes.load(Ordering::Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_sender_waits_for_capacity_but_not_forever() {
        let backlog = Backlog::new(400);
        let unsent = backlog.share(500);
        let wait = |limit| tokio::time::timeout(limit, backlog.wait_for_capacity());
        wait(PAUSE_MAX / 2).await.expect_err("the backlog is full");
        wait(PAUSE_MAX * 2).await.expect("the wait is limited");
        let (waited, ()) = tokio::join!(wait(PAUSE_MAX / 2), async move {
            tokio::time::sleep(PAUSE_STEP * 2).await;
            drop(unsent);
        });
        waited.expect("the response was sent");
    }

    #[test]
    fn one_client_cannot_use_up_the_request_budget() {
        let budget = RequestBudget::new(400);
        let charge = |host| budget.charge(Some(IpAddr::from([10, 0, 0, host]).into()));
        let (mut greedy, mut other) = (charge(1), charge(2));
        greedy.add(300).expect("the client's share is three quarters");
        assert!(greedy.another().add(1).expect_err("beyond the share").detail.contains("10.0.0.1"));
        other.add(100).expect("the rest is kept for others");
        assert!(other.add(1).expect_err("beyond the total").detail.contains("all clients"));
        budget.charge(None).add(1000).expect("the admin socket is exempt");
        drop(greedy);
        charge(1).add(300).expect("dropping a charge releases it");
    }
}
