//! Hashes and verifies passwords with Argon2id.
//!
//! One hash takes 19 MiB and tens of milliseconds, so hashes run one at a time on a blocking thread, behind a
//! bounded queue in which client addresses take turns. Results are cached, so a client that sends its password
//! with every call pays only once.
//!
//! Attempts are rate-limited per client address and account, and each new guess is counted before it is
//! verified. A client that is over the limit is rejected even if its password is correct and cached.
//! Otherwise an attacker could ignore the limit and keep guessing until a password is accepted.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use argon2::{Argon2, PasswordHash, PasswordHasher, PasswordVerifier};
use parking_lot::Mutex;
use quorate_core::access::accounts::fingerprint;
use quorate_core::error::{Error, ErrorKind};
use quorate_runtime::pool::Pool;
use quorate_runtime::rate_limit::{Rate, RateLimiter};
use quorate_runtime::weak_table::WeakTable;
use tokio::sync::Semaphore;

use crate::client_memory::client_share;

/// How many wrong passwords one address may try for one account.
const GUESSES: Rate = Rate { burst: 5, refill: 1, interval: Duration::from_secs(2) };
/// The maximum number of cached verification results, and also of (address, account) pairs whose wrong
/// guesses are tracked.
const ENTRIES_MAX: usize = 10_000;
/// The maximum number of hashes that wait or run, which is over a minute's work. Further requests get
/// `Overloaded`.
const QUEUED_MAX: usize = 4096;

/// The key by which password attempts are rate-limited: the client's address and the account name. All
/// unknown accounts share the empty name.
type Source = (Option<IpAddr>, String);

/// A member's password hasher.
#[derive(Debug)]
pub struct Passwords {
    queued: Pool,
    /// Lets one hash per address wait for `running`, so that a busy address delays another by only one hash.
    next_by_address: WeakTable<Option<IpAddr>, Semaphore>,
    running: Arc<Semaphore>,
    tables: Mutex<Tables>,
}

#[derive(Debug, Default)]
struct Tables {
    /// Caches whether a password is correct. The key is a fingerprint of the stored hash, the account name
    /// and the password.
    results: HashMap<[u8; 32], Arc<Verification>>,
    guesses: RateLimiter<Source>,
}

/// The verification of one password, shared by all clients that send it.
#[derive(Debug)]
struct Verification {
    /// Held while the hash waits or runs.
    in_flight: Arc<Semaphore>,
    is_right: OnceLock<bool>,
}

impl Default for Passwords {
    fn default() -> Passwords {
        Passwords {
            queued: Pool::new(QUEUED_MAX, client_share(QUEUED_MAX)),
            next_by_address: WeakTable::default(),
            running: Arc::new(Semaphore::new(1)),
            tables: Mutex::default(),
        }
    }
}

impl Passwords {
    /// Returns the hash of a new password, as a PHC string.
    ///
    /// # Errors
    /// `Overloaded` if too many hashes are waiting.
    pub async fn hash(&self, password: &[u8], salt: [u8; 16]) -> Result<String, Error> {
        let password = password.to_vec();
        let hash: Result<PasswordHash, _> =
            self.run(None, move || Argon2::default().hash_password_with_salt(&password, &salt)).await?;
        let hash = hash
            .map_err(|error| Error::new(ErrorKind::Internal, format!("cannot hash the password: {error}")))?;
        Ok(hash.to_string())
    }

    /// Returns whether `password` matches the `stored` hash of the account `name`. An unknown account, which has
    /// no hash, takes as long to reject as a wrong password.
    ///
    /// # Errors
    /// `Throttled` after too many wrong passwords from `address`; `Overloaded` if too many hashes are waiting.
    pub async fn verify(
        &self,
        address: Option<IpAddr>,
        name: &str,
        stored: Option<&str>,
        password: &[u8],
    ) -> Result<bool, Error> {
        let source = (address.map(network), stored.map_or("", |_| name).to_owned());
        let key = fingerprint(&[stored.unwrap_or_default().as_bytes(), name.as_bytes(), b":", password]);
        let (verification, is_charged) = self.tables.lock().admit(&source, key)?;
        let permit = verification.in_flight.clone().acquire_owned().await;
        let is_right = match verification.is_right.get() {
            Some(is_right) => *is_right,
            None => {
                let stored = stored.map(str::to_owned);
                let password = password.to_vec();
                // The thread stores the result, so that a client that has timed out finds it when it retries.
                let compute = move || {
                    let _permit = permit;
                    *verification.is_right.get_or_init(|| matches_hash(&password, stored.as_deref()))
                };
                self.run(source.0, compute).await?
            }
        };
        if is_right && is_charged {
            self.tables.lock().guesses.refund(&source);
        }
        Ok(is_right)
    }

    /// Runs `hash` on a blocking thread, after the earlier hashes of `address`.
    async fn run<T: Send + 'static>(
        &self,
        address: Option<IpAddr>,
        hash: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let _queued = self.queued.acquire(address.map(Into::into)).map_err(|full| {
            let detail = format!("{} passwords of {full} are waiting to be verified; try again", full.limit);
            Error::new(ErrorKind::Overloaded, detail)
        })?;
        let next = self.next_by_address.get_or_create(address, || Semaphore::new(1));
        let _next = next.acquire().await;
        let permit = self.running.clone().acquire_owned().await.expect("the semaphore is never closed");
        // The thread holds the permit, because it keeps running if the client cancels its request.
        let hashed = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            hash()
        });
        hashed.await.map_err(|_| Error::new(ErrorKind::Unavailable, "this member is stopping"))
    }
}

impl Tables {
    /// Applies the rate limit of `source` to a password attempt. Returns the cache cell for the attempt's
    /// result, and whether the attempt is new and was counted against the limit.
    fn admit(&mut self, source: &Source, key: [u8; 32]) -> Result<(Arc<Verification>, bool), Error> {
        // Repeating a wrong password reveals nothing, so a misconfigured client does not lock others out.
        if let Some(known) = self.results.get(&key)
            && (known.is_right.get() == Some(&false) || self.guesses.allows(source, GUESSES))
        {
            return Ok((known.clone(), false));
        }
        if !(self.guesses.can_track(source, ENTRIES_MAX) && self.guesses.take(source.clone(), GUESSES)) {
            let detail = format!("too many wrong passwords; try again in {} s", GUESSES.interval.as_secs());
            return Err(Error::new(ErrorKind::Throttled, detail));
        }
        // Keep the correct passwords, unless they alone fill half of the cache.
        if self.results.len() >= ENTRIES_MAX {
            self.results.retain(|_, result| result.is_right.get() == Some(&true));
            if self.results.len() >= ENTRIES_MAX / 2 {
                self.results.clear();
            }
        }
        let new = Verification { in_flight: Arc::new(Semaphore::new(1)), is_right: OnceLock::new() };
        Ok((self.results.entry(key).or_insert(Arc::new(new)).clone(), true))
    }
}

/// Returns whether `password` has the `stored` hash. Takes equally long if there is none.
fn matches_hash(password: &[u8], stored: Option<&str>) -> bool {
    let Some(stored) = stored else {
        let mut discarded = [0; 32];
        let _ = Argon2::default().hash_password_into(password, &[0; 16], &mut discarded);
        std::hint::black_box(discarded);
        return false;
    };
    Argon2::default().verify_password(password, stored).is_ok()
}

/// Returns the address under which a client's password attempts are rate-limited. An IPv6 address is
/// truncated to its /64 network, because one host usually controls all of that network.
fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits((address.to_bits() >> 64) << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn wrong_passwords_are_throttled_per_address_and_account() {
        let passwords = Passwords::default();
        let hash = passwords.hash(b"right", [7; 16]).await.expect("hashed");
        let verify = async |host: u8, password: &str| {
            let address = Some(IpAddr::from([10, 0, 0, host]));
            passwords
                .verify(address, "ann", Some(&hash), password.as_bytes())
                .await
                .map_err(|error| error.kind)
        };
        assert_eq!(verify(1, "right").await, Ok(true));
        for _ in 0..2 * GUESSES.burst {
            assert_eq!(verify(1, "0").await, Ok(false), "a repeated guess is charged once");
        }
        for guess in 1..GUESSES.burst {
            assert_eq!(verify(1, &guess.to_string()).await, Ok(false));
        }
        assert_eq!(verify(1, "another").await, Err(ErrorKind::Throttled));
        assert_eq!(verify(1, "right").await, Err(ErrorKind::Throttled), "the cache must not confirm a guess");
        assert_eq!(verify(2, "right").await, Ok(true));
        tokio::time::advance(GUESSES.interval).await;
        assert_eq!(verify(1, "right").await, Ok(true));
    }

    #[tokio::test]
    async fn a_long_queue_of_one_address_does_not_delay_another() {
        let (passwords, order) = (Arc::new(Passwords::default()), Arc::new(Mutex::new(Vec::new())));
        let busy = passwords.running.acquire().await;
        let mut hashes = tokio::task::JoinSet::new();
        for host in [1; 200].into_iter().chain([2]) {
            let (passwords, order) = (passwords.clone(), order.clone());
            let hash = move || order.lock().push(host);
            hashes.spawn(async move { passwords.run(Some([10, 0, 0, host].into()), hash).await });
        }
        // Tasks start in order, so all hashes are queued when this one has run.
        tokio::spawn(async {}).await.expect("an empty task");
        drop(busy);
        assert!(hashes.join_all().await.iter().all(Result::is_ok));
        assert_eq!(order.lock()[..3], [1, 2, 1]);
    }
}
