//! The memory that clients can make a member hold outside the replicated state.
//!
//! The setting `client_memory_mb` is divided into three equal parts:
//!
//! | part | counts | when it is used up |
//! |---|---|---|
//! | [`RequestBudget`] | open calls, and requests that are being received or decoded | requests are rejected |
//! | [`Backlog`] | the sessions' queues of requests, responses and events | each queue is kept short |
//! | watches | registered watches, counted in `quorate_core::watches` | new watches are rejected |
//!
//! The setting also determines the limits on sessions, which are part of the replicated state.
//!
//! A client is an IP address. Callers without one, on the admin socket, are exempt from the limits, so that an
//! operator can always act.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::acl::Identity;
use quorate_core::error::{Error, ErrorKind};

/// A queue counts towards the [`Backlog`] in steps of this many bytes, so that short queues never touch the
/// shared counter. It is also the length to which queues are kept while the backlog is full.
pub const SHORT_QUEUE_BYTES: usize = 64 << 10;

/// Returns how much of a limit one client may use. The rest is kept for other clients.
pub fn client_share(limit: usize) -> usize {
    limit / 4 * 3
}

/// Returns the client to which a caller's use of memory is charged.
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

impl Backlog {
    /// Creates a backlog that is full beyond `bytes_max`.
    pub fn new(bytes_max: usize) -> Backlog {
        Backlog { bytes_max: Some(bytes_max), bytes: Arc::default() }
    }

    /// Returns whether queues must be kept short.
    pub fn is_full(&self) -> bool {
        self.bytes_max.is_some_and(|max| self.bytes.load(Ordering::Relaxed) > max)
    }

    /// Adds `bytes` to the backlog until the result is dropped.
    pub fn share(&self, bytes: usize) -> BacklogShare {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        BacklogShare { backlog: self.clone(), bytes }
    }
}

impl BacklogShare {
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
