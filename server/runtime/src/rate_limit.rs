//! The server's rate limiter: token buckets, one per key. [`crate::pool`] limits what is held at one time.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// The minimum interval between two scans for buckets that have refilled and can be forgotten.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The size and refill rate of a token bucket.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// The number of tokens in a full bucket.
    pub burst: u64,
    /// The number of tokens that are added after each `interval`.
    pub refill: u64,
    /// The time between two refills.
    pub interval: Duration,
}

impl Rate {
    /// Returns a steady rate of `count` tokens a second, with a burst of one second's worth.
    pub fn per_second(count: u64) -> Rate {
        Rate { burst: count, refill: 1, interval: Duration::from_nanos(1_000_000_000 / count.max(1)) }
    }
}

/// A token bucket for each key. Only buckets that are not full take memory.
#[derive(Debug)]
pub struct RateLimiter<K> {
    buckets: BTreeMap<K, Bucket>,
    swept_at: Option<Instant>,
}

#[derive(Debug)]
struct Bucket {
    rate: Rate,
    tokens: u64,
    refilled_at: Instant,
}

impl<K> Default for RateLimiter<K> {
    fn default() -> Self {
        RateLimiter { buckets: BTreeMap::new(), swept_at: None }
    }
}

impl<K: Ord> RateLimiter<K> {
    /// Returns whether the bucket of `key` has a token. `rate` may differ from that of earlier calls.
    pub fn allows(&mut self, key: &K, rate: Rate) -> bool {
        self.buckets.get_mut(key).map_or(rate.burst, |bucket| bucket.refill(rate)) > 0
    }

    /// Takes a token from the bucket of `key`. Returns false if it has none.
    pub fn take(&mut self, key: K, rate: Rate) -> bool {
        self.sweep();
        let is_allowed = self.allows(&key, rate);
        if is_allowed {
            let full = || Bucket { rate, tokens: rate.burst, refilled_at: Instant::now() };
            self.buckets.entry(key).or_insert_with(full).tokens -= 1;
        }
        is_allowed
    }

    /// Returns a token that was taken from the bucket of `key`.
    pub fn refund(&mut self, key: &K) {
        if let Some(bucket) = self.buckets.get_mut(key) {
            bucket.tokens = bucket.tokens.saturating_add(1);
        }
    }

    /// Returns whether taking a token for `key` keeps the number of buckets within `keys_max`. Call this first
    /// if clients choose the keys.
    pub fn can_track(&mut self, key: &K, keys_max: usize) -> bool {
        self.sweep();
        self.buckets.len() < keys_max || self.buckets.contains_key(key)
    }

    fn sweep(&mut self) {
        if self.swept_at.is_none_or(|at| at.elapsed() >= SWEEP_INTERVAL) {
            self.swept_at = Some(Instant::now());
            self.buckets.retain(|_, bucket| bucket.refill(bucket.rate) < bucket.rate.burst);
        }
    }
}

impl Bucket {
    /// Adds the tokens that are due at `rate`, and returns the new count.
    fn refill(&mut self, rate: Rate) -> u64 {
        let now = Instant::now();
        let due = (now - self.refilled_at).as_nanos() / rate.interval.as_nanos().max(1);
        let due = u32::try_from(due).unwrap_or(u32::MAX);
        self.rate = rate;
        self.tokens = self.tokens.saturating_add(rate.refill.saturating_mul(due.into())).min(rate.burst);
        self.refilled_at =
            if self.tokens == rate.burst { now } else { self.refilled_at + rate.interval * due };
        self.tokens
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn buckets_refill_in_steps_and_are_forgotten_when_full() {
        let rate = Rate { burst: 5, refill: 2, interval: Duration::from_secs(10) };
        let mut limiter = RateLimiter::default();
        for (seconds, expected) in [(0, 5), (9, 0), (6, 2), (5, 2), (100, 5)] {
            advance(Duration::from_secs(seconds)).await;
            assert_eq!((0..9).filter(|_| limiter.take("a", rate)).count(), expected, "after {seconds} s");
        }
        assert!(limiter.allows(&"b", rate) && !limiter.allows(&"b", Rate::per_second(0)));
        assert!(limiter.can_track(&"a", 1) && !limiter.can_track(&"b", 1));
        advance(3 * rate.interval).await;
        assert!(limiter.can_track(&"b", 1));
    }
}
