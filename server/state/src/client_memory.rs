//! The memory that clients can make a member hold outside the replicated state.
//!
//! The setting `client_memory_mb` is divided into three equal parts:
//!
//! | part | counts | when it is used up |
//! |---|---|---|
//! | [`RequestBudget`] | open calls, and requests that are being received or decoded | requests are rejected |
//! | [`Backlog`] | the sessions' queues, and large unsent responses | queues are kept short, then large reads are rejected |
//! | watches | registered watches, counted in `quorate_core::watches` | new watches are rejected |
//!
//! The setting also determines the limits on sessions, which are part of the replicated state.
//!
//! A client is an IP address. Callers without one, on the admin socket, are exempt from the limits, so that an
//! operator can always act.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use quorate_core::acl::Identity;
use quorate_core::error::{Error, ErrorKind};

/// The size in bytes below which a session's queue counts as short. Queues are limited to this size while the
/// [`Backlog`] is full. They are also charged to the backlog in multiples of it, so that short queues never
/// touch the shared counter.
pub const SHORT_QUEUE_BYTES: usize = 64 << 10;

/// Returns how much of a limit one client may use. The rest is kept for other clients.
pub fn client_share(limit: usize) -> usize {
    limit / 4 * 3
}

/// Returns the IP address among the caller's identities, if any. The caller's memory use is charged to that
/// address.
pub(crate) fn client_of(identities: &[Identity]) -> Option<IpAddr> {
    identities.iter().find(|identity| identity.scheme == "ip")?.id.parse().ok()
}

/// Limits the memory of requests, for each client and in total. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RequestBudget {
    bytes_max: usize,
    used: Arc<Mutex<Used>>,
}

#[derive(Debug, Default)]
struct Used {
    total: usize,
    by_client: HashMap<IpAddr, usize>,
}

/// Bytes that are charged to a client until this is dropped.
#[derive(Debug)]
pub struct Charge {
    budget: RequestBudget,
    client: Option<IpAddr>,
    bytes: usize,
}

impl RequestBudget {
    /// Creates a budget of `bytes_max` for all clients together.
    pub fn new(bytes_max: usize) -> RequestBudget {
        RequestBudget { bytes_max, used: Arc::default() }
    }

    /// Returns an empty charge for `client`.
    pub fn charge(&self, client: Option<IpAddr>) -> Charge {
        Charge { budget: self.clone(), client: client.map(|client| client.to_canonical()), bytes: 0 }
    }

    fn lock(&self) -> MutexGuard<'_, Used> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Charge {
    /// Returns another, empty charge for the same client.
    #[must_use]
    pub fn another(&self) -> Charge {
        self.budget.charge(self.client)
    }

    /// Charges `bytes` more.
    ///
    /// # Errors
    /// `Overloaded` if that would exceed the client's share or the total. Nothing is charged then.
    pub fn add(&mut self, bytes: usize) -> Result<(), Error> {
        let Some(client) = self.client.filter(|_| bytes > 0) else { return Ok(()) };
        let (total, share) = (self.budget.bytes_max, client_share(self.budget.bytes_max));
        let mut used = self.budget.lock();
        let (owner, limit) = if used.by_client.get(&client).unwrap_or(&0) + bytes > share {
            (client.to_string(), share)
        } else if used.total + bytes > total {
            ("all clients".to_owned(), total)
        } else {
            *used.by_client.entry(client).or_default() += bytes;
            used.total += bytes;
            self.bytes += bytes;
            return Ok(());
        };
        let detail = format!(
            "the calls in progress of {owner} would exceed {limit} bytes on this member; \
             retry with backoff or raise client_memory_mb"
        );
        Err(Error::new(ErrorKind::Overloaded, detail))
    }

    /// Releases everything that was charged so far.
    pub fn release(&mut self) {
        let Some(client) = self.client.filter(|_| self.bytes > 0) else { return };
        let mut used = self.budget.lock();
        used.total -= self.bytes;
        if let Some(own) = used.by_client.get_mut(&client) {
            *own -= self.bytes;
            if *own == 0 {
                used.by_client.remove(&client);
            }
        }
        self.bytes = 0;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.release();
    }
}

/// The bytes in the queues of all connections. The default has no limit. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Backlog {
    bytes_max: Option<usize>,
    bytes: Arc<AtomicUsize>,
}

/// One queue's part of the [`Backlog`], which is released when this is dropped.
#[derive(Debug, Default)]
pub struct BacklogShare {
    backlog: Backlog,
    bytes: usize,
}

/// A single backlog charge for data that is sent on several connections. It is released when the last of them
/// has sent the data. Cheap to clone.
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
    /// Creates a backlog that is full beyond `bytes_max`.
    pub fn new(bytes_max: usize) -> Backlog {
        Backlog { bytes_max: Some(bytes_max), bytes: Arc::default() }
    }

    /// Returns whether the backlog exceeds its limit. While it does, each session's queue is limited to
    /// `SHORT_QUEUE_BYTES`.
    pub fn is_full(&self) -> bool {
        self.bytes_max.is_some_and(|max| self.bytes.load(Ordering::Relaxed) > max)
    }

    /// Checks that a new response of `bytes` may be queued. A small one always may.
    ///
    /// # Errors
    /// `Overloaded` if the backlog exceeds its limit by more than a quarter. Between the limit and that
    /// point, queues are only kept short, which slows clients down without failing their reads.
    pub fn admit(&self, bytes: usize) -> Result<(), Error> {
        let is_exceeded = |max: usize| self.bytes.load(Ordering::Relaxed) > max.saturating_add(max / 4);
        if bytes >= SHORT_QUEUE_BYTES && self.bytes_max.is_some_and(is_exceeded) {
            let detail = "too many large responses are waiting to be sent on this member; \
                          retry with backoff or raise client_memory_mb";
            return Err(Error::new(ErrorKind::Overloaded, detail));
        }
        Ok(())
    }

    /// Returns `data`, charged to the backlog until its last clone is dropped. Data shorter than
    /// `SHORT_QUEUE_BYTES` is not charged.
    pub fn hold(&self, data: Bytes) -> Bytes {
        match data.len() {
            ..SHORT_QUEUE_BYTES => data,
            bytes => with_charge(data, self.share(bytes)),
        }
    }

    /// Like [`Backlog::hold`], but counts `data` once for all callers that pass the same `charge`.
    ///
    /// # Errors
    /// Those of [`Backlog::admit`], unless the data is counted already.
    pub fn hold_shared(&self, data: Bytes, charge: &SharedCharge) -> Result<Bytes, Error> {
        if data.len() < SHORT_QUEUE_BYTES {
            return Ok(data);
        }
        let mut current = charge.0.lock().unwrap_or_else(PoisonError::into_inner);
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
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        BacklogShare { backlog: self.clone(), bytes }
    }
}

impl BacklogShare {
    /// Returns the backlog of which this is a part.
    pub(crate) fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// Records that the queue now holds `bytes`.
    pub fn set(&mut self, bytes: usize) {
        let bytes = bytes - bytes % SHORT_QUEUE_BYTES;
        if bytes != self.bytes {
            // Atomic addition wraps around, so this also subtracts.
            self.backlog.bytes.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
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
        assert_eq!(backlog.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn one_client_cannot_use_up_the_request_budget() {
        let budget = RequestBudget::new(400);
        let charge = |host| budget.charge(Some(IpAddr::from([10, 0, 0, host])));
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
