//! The policy of a service: how clients balance, retry and limit their requests.
//!
//! The policy is stored in one znode, and has that znode's version. A change replaces the whole policy, so
//! that all weights of a traffic split change atomically.

use serde::{Deserialize, Serialize};

use super::names::{check_count, check_label, check_range, check_text};
use crate::error::Error;
use crate::ring::size::{RING_POINTS_DEFAULT, RING_POINTS_MAX};
use crate::ring::{RingSize, Sizing};

/// The maximum number of targets in a traffic split.
pub const SPLIT_MAX: usize = 32;
/// The maximum number of zones or clusters in a failover list.
pub const FAILOVER_MAX: usize = 32;
/// The highest value allowed for [`Policy::ring_points_min`], the minimum size of a service's hash ring.
/// Every cluster member builds a ring of at least that size, even for a service with one instance. Without a
/// limit, a small service could use a lot of memory and CPU.
pub const RING_POINTS_MIN_MAX: u64 = 1 << 17;
/// The maximum weight of a target in a traffic split.
pub const SPLIT_WEIGHT_MAX: u32 = 1_000_000;

/// The traffic policy that clients apply when they call a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    // The order of the fields is part of the stored format. Any change to them requires a new format version.
    /// The load-balancing algorithm.
    pub balancing: Balancing,
    /// The name of the port to call; empty means each instance's main port.
    pub port: String,
    /// The minimum number of points in the hash ring, at most [`RING_POINTS_MIN_MAX`]. With 0 there is no
    /// fixed minimum, and each instance gets a number of points that depends on its weight (see
    /// [`Sizing::Stable`]).
    pub ring_points_min: u64,
    /// The maximum number of points in the hash ring.
    pub ring_points_max: u64,
    /// How traffic is split between instance versions; empty means no split.
    pub split: Vec<Split>,
    /// The limit on each client's request rate.
    pub rate_limit: Option<RateLimit>,
    /// The limit on each client's in-flight requests to one instance.
    pub circuit_breaker: Option<CircuitBreaker>,
    /// The limits on each client's retries.
    pub retry_budget: RetryBudget,
    /// The request timeout in milliseconds; 0 means no timeout.
    pub timeout_ms: u32,
    /// Whether clients prefer their own zone, and use other zones only when it has too few available
    /// instances.
    pub is_zone_aware: bool,
    /// The zones to fail over to after the client's own, in order of preference.
    pub failover_zones: Vec<String>,
    /// The clusters to fail over to after the local one, in order of preference.
    pub failover_clusters: Vec<String>,
    /// The settings for ejecting failing instances (outlier detection).
    pub outlier: Outlier,
    /// The panic threshold, in thousandths. If the share of usable instances falls below it, unhealthy
    /// instances receive traffic too. When most health checks fail at once, the checks themselves are
    /// probably at fault.
    pub panic_permille: u32,
}

/// A load-balancing algorithm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Balancing {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    /// Picks each instance in turn.
    #[default]
    RoundRobin,
    /// Picks the instances in turn, each as often as its weight dictates. An instance's picks are spread
    /// evenly over the cycle.
    WeightedRoundRobin,
    /// Picks an instance uniformly at random.
    Random,
    /// Picks an instance at random, in proportion to its weight.
    WeightedRandom,
    /// Of two random instances, picks the one with fewer requests in flight.
    LeastRequest,
    /// Of two random instances, picks the one with the lower peak-EWMA latency.
    PeakEwma,
    /// Of two random instances, picks the one that reports the lower load.
    LeastLoad,
    /// Picks by the request's key on a consistent hash ring.
    RingHash,
    /// Picks by the request's key in a Maglev table.
    Maglev,
}

/// One target of a traffic split.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// The version of the instances that receive this share of the traffic.
    pub version: String,
    /// The share of the traffic, relative to the other targets' weights.
    pub weight: u32,
}

/// A token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    /// The refill rate in tokens per second.
    pub per_second: u32,
    /// The capacity of the bucket in tokens.
    pub burst: u32,
}

/// Limits on a client's concurrent requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitBreaker {
    /// The maximum number of in-flight requests to one instance.
    pub requests: u32,
    /// The maximum number of requests that wait for capacity.
    pub pending: u32,
}

/// Limits on a client's retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryBudget {
    /// The retries allowed per thousand requests.
    pub permille: u32,
    /// The retries per second that are always allowed.
    pub per_second_min: u32,
    /// The maximum number of attempts per request, including the first.
    pub attempts_max: u32,
}

/// Outlier detection: when clients temporarily eject a failing instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outlier {
    /// The number of consecutive failures that ejects an instance; 0 disables ejection.
    pub failures: u32,
    /// The base ejection time in milliseconds. The nth ejection lasts n times as long.
    pub ejection_ms: u32,
    /// The maximum share of instances that may be ejected at once, in thousandths.
    pub ejected_permille_max: u32,
    /// The time in milliseconds over which an instance ramps back up to its full weight after its ejection
    /// ends.
    pub slow_start_ms: u32,
}

impl Default for Outlier {
    fn default() -> Outlier {
        Outlier { failures: 5, ejection_ms: 10_000, ejected_permille_max: 500, slow_start_ms: 10_000 }
    }
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            balancing: Balancing::RoundRobin,
            port: String::new(),
            ring_points_min: 0,
            ring_points_max: RING_POINTS_DEFAULT,
            split: Vec::new(),
            rate_limit: None,
            circuit_breaker: None,
            retry_budget: RetryBudget { permille: 200, per_second_min: 10, attempts_max: 3 },
            timeout_ms: 0,
            is_zone_aware: false,
            failover_zones: Vec::new(),
            failover_clusters: Vec::new(),
            outlier: Outlier::default(),
            panic_permille: 500,
        }
    }
}

impl Policy {
    /// Checks that all fields are valid and within their limits.
    ///
    /// # Errors
    /// [`crate::error::ErrorKind::BadArguments`] or `TooLarge`, naming the field and the limit.
    pub fn validate(&self) -> Result<(), Error> {
        if !self.port.is_empty() {
            check_label("policy.port", &self.port)?;
        }
        check_range("policy.ring_points_max", self.ring_points_max, 1, RING_POINTS_MAX)?;
        let min_max = self.ring_points_max.min(RING_POINTS_MIN_MAX);
        check_range("policy.ring_points_min", self.ring_points_min, 0, min_max)?;
        validate_split("policy.split", &self.split)?;
        let max = u64::from(u32::MAX);
        if let Some(limit) = self.rate_limit {
            check_range("policy.rate_limit.per_second", limit.per_second.into(), 1, max)?;
            check_range("policy.rate_limit.burst", limit.burst.into(), 1, max)?;
        }
        if let Some(breaker) = self.circuit_breaker {
            check_range("policy.circuit_breaker.requests", breaker.requests.into(), 1, max)?;
        }
        check_range("policy.retry_budget.permille", self.retry_budget.permille.into(), 0, 10_000)?;
        check_range("policy.retry_budget.attempts_max", self.retry_budget.attempts_max.into(), 1, 10)?;
        for (field, names) in [
            ("policy.failover_zones", &self.failover_zones),
            ("policy.failover_clusters", &self.failover_clusters),
        ] {
            check_count(field, names.len(), FAILOVER_MAX)?;
            names.iter().try_for_each(|name| check_label(field, name))?;
        }
        check_range("policy.outlier.ejection_ms", self.outlier.ejection_ms.into(), 0, 3_600_000)?;
        check_range(
            "policy.outlier.ejected_permille_max",
            self.outlier.ejected_permille_max.into(),
            0,
            1000,
        )?;
        check_range("policy.panic_permille", self.panic_permille.into(), 0, 1000)
    }

    /// Returns the rule that determines how many points the service's hash ring has.
    pub fn sizing(&self) -> Sizing {
        match self.ring_points_min {
            0 => Sizing::Stable { max: self.ring_points_max },
            min => Sizing::Fixed(RingSize { min, max: self.ring_points_max }),
        }
    }
}

/// Validates a traffic split. An empty split is valid. `field` is the name to use for it in error messages.
pub(super) fn validate_split(field: &str, split: &[Split]) -> Result<(), Error> {
    check_count(field, split.len(), SPLIT_MAX)?;
    for part in split {
        check_text(&format!("{field}.version"), &part.version, super::instance::TEXT_BYTES_MAX)?;
        check_range(&format!("{field}.weight"), part.weight.into(), 0, SPLIT_WEIGHT_MAX.into())?;
    }
    let total = split.iter().map(|part| u64::from(part.weight)).sum();
    check_range(&format!("the sum of {field} weights"), total, u64::from(!split.is_empty()), u32::MAX.into())
}

impl Balancing {
    /// All load-balancing algorithms.
    pub const ALL: [Balancing; 9] = [
        Balancing::RoundRobin,
        Balancing::WeightedRoundRobin,
        Balancing::Random,
        Balancing::WeightedRandom,
        Balancing::LeastRequest,
        Balancing::PeakEwma,
        Balancing::LeastLoad,
        Balancing::RingHash,
        Balancing::Maglev,
    ];

    /// Returns whether the algorithm picks by the request's key.
    pub fn is_keyed(self) -> bool {
        matches!(self, Balancing::RingHash | Balancing::Maglev)
    }

    /// Returns the algorithm with this [`name`](Balancing::name), if there is one.
    pub fn from_name(name: &str) -> Option<Balancing> {
        Balancing::ALL.into_iter().find(|balancing| balancing.name() == name)
    }

    /// Returns the algorithm's name, such as `round-robin`.
    pub fn name(self) -> &'static str {
        match self {
            Balancing::RoundRobin => "round-robin",
            Balancing::WeightedRoundRobin => "weighted-round-robin",
            Balancing::Random => "random",
            Balancing::WeightedRandom => "weighted-random",
            Balancing::LeastRequest => "least-request",
            Balancing::PeakEwma => "peak-ewma",
            Balancing::LeastLoad => "least-load",
            Balancing::RingHash => "ring-hash",
            Balancing::Maglev => "maglev",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn the_minimum_ring_size_of_a_policy_is_bounded() {
        let policy = |min, max| Policy { ring_points_min: min, ring_points_max: max, ..Policy::default() };
        // Valid sizes: Envoy's default, gRPC's maximum, and the largest that a policy allows.
        for (min, max) in [(1024, RING_POINTS_MAX), (4096, 4096), (RING_POINTS_MIN_MAX, RING_POINTS_MAX)] {
            policy(min, max).validate().expect("the sizes are valid");
        }
        for (min, max) in [(RING_POINTS_MIN_MAX + 1, RING_POINTS_MAX), (RING_POINTS_MAX, RING_POINTS_MAX)] {
            let error = policy(min, max).validate().expect_err("the minimum is too large");
            assert_eq!(error.kind, ErrorKind::BadArguments);
            let message = error.to_string();
            assert!(message.contains("policy.ring_points_min") && message.contains("131072"), "{message}");
        }
        assert!(policy(5000, 4096).validate().expect_err("min exceeds max").to_string().contains("4096"));
    }
}
