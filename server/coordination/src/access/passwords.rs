//! Hashes and verifies passwords with Argon2id.
//!
//! One hash takes 19 MiB and tens of milliseconds, so hashes run one at a time on a blocking thread, behind a
//! bounded queue. Results are cached, so a client that sends its password with every call pays only once.
//!
//! Attempts are rate-limited per client address and account, and each new guess is counted before it is
//! verified. A client that is over the limit is rejected even if its password is correct and cached.
//! Otherwise an attacker could ignore the limit and keep guessing until a password is accepted.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use argon2::{Argon2, PasswordHash, PasswordHasher, PasswordVerifier};
use quorate_core::access::accounts::fingerprint;
use quorate_core::error::{Error, ErrorKind};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::Instant;

/// How many wrong passwords one address may try for one account without waiting.
const GUESSES_BURST: u32 = 5;
/// Once a client address has used up its initial password guesses for an account, it may make one more per
/// interval.
const GUESS_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of cached verification results, and also of (address, account) pairs whose wrong
/// guesses are tracked.
const ENTRIES_MAX: usize = 10_000;
/// The maximum number of hashes that wait or run. Further requests get `Overloaded`.
const QUEUED_MAX: usize = 128;
/// The maximum number of password hashes that may be waiting or running for one client address.
const QUEUED_PER_ADDRESS_MAX: usize = 8;

/// The key by which password attempts are rate-limited: the client's address and the account name. All
/// unknown accounts share the empty name.
type Source = (Option<IpAddr>, String);

/// A member's password hasher.
#[derive(Debug)]
pub struct Passwords {
    running: Arc<Semaphore>,
    tables: Mutex<Tables>,
}

#[derive(Debug, Default)]
struct Tables {
    /// Caches whether a password is correct. The key is a fingerprint of the stored hash, the account name
    /// and the password.
    results: HashMap<[u8; 32], Arc<OnceCell<bool>>>,
    /// For each (address, account) pair, the time at which its rate limit allows a full burst of guesses
    /// again.
    recovered_at: HashMap<Source, Instant>,
    queued: HashMap<Option<IpAddr>, usize>,
}

impl Default for Passwords {
    fn default() -> Passwords {
        Passwords { running: Arc::new(Semaphore::new(1)), tables: Mutex::default() }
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
        let (result, is_charged) = self.lock().admit(&source, key)?;
        let compute = || {
            let (stored, password) = (stored.map(str::to_owned), password.to_vec());
            self.run(source.0, move || match stored {
                Some(stored) => Argon2::default().verify_password(&password, stored.as_str()).is_ok(),
                None => {
                    let mut discarded = [0; 32];
                    let _ = Argon2::default().hash_password_into(&password, &[0; 16], &mut discarded);
                    std::hint::black_box(discarded);
                    false
                }
            })
        };
        let is_right = *result.get_or_try_init(compute).await?;
        if is_right
            && is_charged
            && let Some(recovered_at) = self.lock().recovered_at.get_mut(&source)
        {
            *recovered_at -= GUESS_INTERVAL;
        }
        Ok(is_right)
    }

    /// Runs `hash` on a blocking thread, after the hashes that are already waiting.
    async fn run<T: Send + 'static>(
        &self,
        address: Option<IpAddr>,
        hash: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let _queued = Queued::enter(self, address)?;
        let permit = self.running.clone().acquire_owned().await.expect("the semaphore is never closed");
        // The thread holds the permit, because it keeps running if the client cancels its request.
        let hashed = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            hash()
        });
        hashed.await.map_err(|_| Error::new(ErrorKind::Unavailable, "this member is stopping"))
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tables {
    /// Applies the rate limit of `source` to a password attempt. Returns the cache cell for the attempt's
    /// result, and whether the attempt is new and was counted against the limit.
    fn admit(&mut self, source: &Source, key: [u8; 32]) -> Result<(Arc<OnceCell<bool>>, bool), Error> {
        let now = Instant::now();
        let recovered_at = self.recovered_at.get(source).map_or(now, |known| now.max(*known));
        let is_throttled = recovered_at - now > GUESS_INTERVAL * (GUESSES_BURST - 1);
        match self.results.get(&key) {
            // Repeating a wrong password reveals nothing, so a misconfigured client does not lock others out.
            Some(known) if known.get() == Some(&false) || !is_throttled => return Ok((known.clone(), false)),
            _ if is_throttled => return Err(throttled()),
            _ => {}
        }
        if self.recovered_at.len() >= ENTRIES_MAX {
            self.recovered_at.retain(|_, at| *at > now);
            if self.recovered_at.len() >= ENTRIES_MAX {
                return Err(throttled());
            }
        }
        self.recovered_at.insert(source.clone(), recovered_at + GUESS_INTERVAL);
        if self.results.len() >= ENTRIES_MAX {
            self.results.retain(|_, result| result.get() == Some(&true));
            if self.results.len() >= ENTRIES_MAX / 2 {
                self.results.clear();
            }
        }
        Ok((self.results.entry(key).or_default().clone(), true))
    }
}

/// A guard that reserves one place in the bounded queue of passwords waiting to be hashed. Dropping the guard
/// frees the place.
struct Queued<'a> {
    passwords: &'a Passwords,
    address: Option<IpAddr>,
}

impl<'a> Queued<'a> {
    fn enter(passwords: &'a Passwords, address: Option<IpAddr>) -> Result<Queued<'a>, Error> {
        let mut tables = passwords.lock();
        let own = tables.queued.get(&address).copied().unwrap_or(0);
        if own >= QUEUED_PER_ADDRESS_MAX || tables.queued.values().sum::<usize>() >= QUEUED_MAX {
            return Err(Error::new(
                ErrorKind::Overloaded,
                "too many passwords are being verified; try again",
            ));
        }
        tables.queued.insert(address, own + 1);
        Ok(Queued { passwords, address })
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let mut tables = self.passwords.lock();
        if let Some(count) = tables.queued.remove(&self.address).filter(|count| *count > 1) {
            tables.queued.insert(self.address, count - 1);
        }
    }
}

/// Returns the address under which a client's password attempts are rate-limited. An IPv6 address is
/// truncated to its /64 network, because one host usually controls all of that network.
fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits((address.to_bits() >> 64) << 64).into(),
    }
}

fn throttled() -> Error {
    let detail = format!("too many wrong passwords; try again in {} s", GUESS_INTERVAL.as_secs());
    Error::new(ErrorKind::Throttled, detail)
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
        for _ in 0..2 * GUESSES_BURST {
            assert_eq!(verify(1, "0").await, Ok(false), "a repeated guess is charged once");
        }
        for guess in 1..GUESSES_BURST {
            assert_eq!(verify(1, &guess.to_string()).await, Ok(false));
        }
        assert_eq!(verify(1, "another").await, Err(ErrorKind::Throttled));
        assert_eq!(verify(1, "right").await, Err(ErrorKind::Throttled), "the cache must not confirm a guess");
        assert_eq!(verify(2, "right").await, Ok(true));
        tokio::time::advance(GUESS_INTERVAL).await;
        assert_eq!(verify(1, "right").await, Ok(true));
    }
}
