//! Pickers choose an instance for a request. Each balancing algorithm has a built-in picker, and applications
//! can add their own by implementing [`Picker`].
//!
//! A picker keeps no list of instances: each call passes the current candidates.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_core::registry::Balancing;
use quorate_core::ring::bounded::Slack;

use super::selection::{Candidate, Pool};

/// A load-balancing algorithm: picks the service instance that receives a request.
///
/// `pick` is called for every request, from many tasks, so it must be fast and must not block.
pub trait Picker: Send + Sync + Debug {
    /// Returns an index into [`Choice::candidates`], or `None` if no candidate is suitable.
    fn pick(&self, choice: &Choice<'_>) -> Option<usize>;
}

/// The input of a picker: the candidates, and the hash of the request's key.
#[derive(Clone, Copy)]
pub struct Choice<'a> {
    pub(super) pool: &'a Pool,
    pub(super) hash: Option<u64>,
    pub(super) limit: u64,
    /// Whether ejected candidates are eligible, because the pool has no others.
    pub(super) accepts_ejected: bool,
    /// The ids of the instances that a retry avoids.
    pub(super) tried: &'a [String],
}

impl Choice<'_> {
    /// Returns the candidates, sorted by instance id.
    pub fn candidates(&self) -> &[Candidate] {
        &self.pool.candidates
    }

    /// Returns the hash of the request's key, if it has a key.
    pub fn hash(&self) -> Option<u64> {
        self.hash
    }

    /// Returns whether a candidate is connected and below the circuit breaker's limit. A candidate that is
    /// ejected, or has already failed this request, is eligible only as the last resort.
    pub fn is_eligible(&self, index: usize) -> bool {
        let candidate = &self.pool.candidates[index];
        let is_usable = candidate.is_available() || self.accepts_ejected && candidate.target.is_connected();
        is_usable && candidate.in_flight() < self.limit && !self.tried.contains(&candidate.entry.instance.id)
    }

    /// Returns the index of a random candidate, chosen with a probability proportional to its weight.
    pub fn weighted(&self) -> Option<usize> {
        let total = *self.pool.weights.last()?;
        let point = fastrand::u64(..total);
        Some(self.pool.weights.partition_point(|sum| *sum <= point))
    }

    /// Samples two candidates by weight, and returns the one with the lower cost (power of two choices).
    /// The second must be better by more than the `margin` for the first's cost.
    fn better_of_two(&self, margin: impl Fn(f64) -> f64, cost: impl Fn(&Candidate) -> f64) -> Option<usize> {
        let (one, mut two) = (self.weighted()?, self.weighted()?);
        if one == two && self.pool.candidates.len() > 1 {
            two = (one + 1) % self.pool.candidates.len();
        }
        let cost = |index: usize| match self.is_eligible(index) {
            true => cost(&self.pool.candidates[index]),
            false => f64::INFINITY,
        };
        let (first, second) = (cost(one), cost(two));
        let margin = if first.is_finite() { margin(first) } else { 0.0 };
        Some(if second + margin < first { two } else { one })
    }
}

/// Returns the built-in picker for a balancing algorithm.
pub(super) fn of(balancing: Balancing) -> Arc<dyn Picker> {
    match balancing {
        Balancing::RoundRobin => Arc::new(RoundRobin::default()),
        Balancing::WeightedRoundRobin => Arc::new(WeightedRoundRobin::default()),
        Balancing::Random => Arc::new(Random),
        Balancing::WeightedRandom => Arc::new(WeightedRandom),
        Balancing::LeastRequest => Arc::new(LeastRequest),
        Balancing::PeakEwma => Arc::new(PeakEwma),
        Balancing::LeastLoad => Arc::new(LeastLoad),
        Balancing::RingHash | Balancing::Maglev => Arc::new(ByKey::default()),
    }
}

/// Picks each instance in turn.
#[derive(Debug)]
pub struct RoundRobin {
    counter: AtomicU64,
}

impl Default for RoundRobin {
    /// Creates a picker that starts at a random instance, so that clients do not all send their first request
    /// to the same one.
    fn default() -> RoundRobin {
        RoundRobin { counter: AtomicU64::new(fastrand::u64(..1 << 32)) }
    }
}

impl Picker for RoundRobin {
    fn pick(&self, choice: &Choice<'_>) -> Option<usize> {
        let count = choice.candidates().len() as u64;
        (count > 0).then(|| (self.counter.fetch_add(1, Ordering::Relaxed) % count) as usize)
    }
}

/// Picks instances in proportion to their weights, evenly interleaved.
///
/// Each candidate owns an arc of a circle, sized by its weight. Each pick advances around the circle by the
/// golden ratio. These steps spread evenly over the circle, so even a short run of picks gives each candidate
/// close to its share.
#[derive(Debug)]
pub struct WeightedRoundRobin {
    counter: AtomicU64,
}

impl Default for WeightedRoundRobin {
    fn default() -> WeightedRoundRobin {
        WeightedRoundRobin { counter: AtomicU64::new(fastrand::u64(..)) }
    }
}

/// The distance that weighted round robin advances per pick: 2⁶⁴ divided by the golden ratio.
const GOLDEN_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

impl Picker for WeightedRoundRobin {
    fn pick(&self, choice: &Choice<'_>) -> Option<usize> {
        let total = *choice.pool.weights.last()?;
        let position = self.counter.fetch_add(GOLDEN_STEP, Ordering::Relaxed);
        let point = ((u128::from(position) * u128::from(total)) >> 64) as u64;
        Some(choice.pool.weights.partition_point(|sum| *sum <= point))
    }
}

/// Picks a random instance.
#[derive(Clone, Copy, Debug, Default)]
pub struct Random;

impl Picker for Random {
    fn pick(&self, choice: &Choice<'_>) -> Option<usize> {
        let count = choice.candidates().len();
        (count > 0).then(|| fastrand::usize(..count))
    }
}

/// Picks a random instance, with a probability proportional to its weight.
#[derive(Clone, Copy, Debug, Default)]
pub struct WeightedRandom;

impl Picker for WeightedRandom {
    fn pick(&self, choice: &Choice<'_>) -> Option<usize> {
        choice.weighted()
    }
}

/// Samples two random instances, and picks the one with fewer requests in flight relative to its weight.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeastRequest;

impl Picker for LeastRequest {
    fn pick(&self, choice: &Choice<'_>) -> Option<usize> {
        // Idle instances tie, so that the weighted sample decides. Otherwise the heaviest would get every request.
        choice.better_of_two(|_| 0.0, |candidate| candidate.in_flight() as f64 / candidate.weight as f64)
    }
}

/// The latency, in seconds, assumed for an instance that has requests in flight but has never responded. It
/// is higher than any real latency.
const UNKNOWN_LATENCY: f64 = 1000.0;

/// Samples two random instances, and picks the one with the lower cost. The cost grows with the instance's
/// latency and with its requests in flight. An instance that was never called has the lowest cost, and one
/// that has not yet sent its first response has the highest.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeakEwma;

impl Picker for PeakEwma {
    fn pick(&self, choice: &Choice<'_>) -> Option<usize> {
        choice.better_of_two(
            |_| 0.0,
            |candidate| {
                let in_flight = candidate.in_flight();
                let unknown = if in_flight == 0 { 0.0 } else { UNKNOWN_LATENCY };
                candidate.latency().unwrap_or(unknown) * (in_flight + 1) as f64
            },
        )
    }
}

/// The load of an instance at its capacity. Loads can be higher.
const FULL_LOAD: f64 = 1000.0;
/// The largest margin between two loads, relative to the full or the higher load. With 1 or less, an idle instance
/// would take all requests from a full one, and the two would swap their loads with every report.
const LOAD_MARGIN_MAX: f64 = 1.1;

/// Samples two random instances, and prefers the one that reports the lower load, more strongly the more the loads
/// differ. An instance that reports no load counts as half loaded.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeastLoad;

impl Picker for LeastLoad {
    fn pick(&self, choice: &Choice<'_>) -> Option<usize> {
        // All callers see the same reports, so a small difference must move only a few requests.
        let margin = |load: f64| LOAD_MARGIN_MAX * load.max(FULL_LOAD) * fastrand::f64().sqrt();
        choice.better_of_two(margin, |candidate| f64::from(candidate.entry.instance.load.unwrap_or(500)))
    }
}

/// Picks by consistent hashing (ring or Maglev table) with bounded loads. The instance that owns the key gets
/// the request, unless it has 25 % more requests in flight than the average instance. In that case the next
/// instance gets it. Only this client's requests are counted. A request without a key uses a random hash.
///
/// A channel uses this picker for keys only if the policy allows failover, or if it was set explicitly.
#[derive(Clone, Copy, Debug, Default)]
pub struct ByKey {
    slack: Slack,
}

impl Picker for ByKey {
    fn pick(&self, choice: &Choice<'_>) -> Option<usize> {
        let hash = choice.hash.unwrap_or_else(|| fastrand::u64(..));
        let placed = choice.pool.in_flight() + 1;
        let total = *choice.pool.weights.last()?;
        let has_capacity = |index: usize| {
            let candidate = &choice.candidates()[index];
            let weight = u32::try_from(candidate.weight).unwrap_or(u32::MAX);
            choice.is_eligible(index) && candidate.in_flight() < self.slack.capacity(placed, weight, total)
        };
        choice.pool.walk(hash).find(|index| has_capacity(*index))
    }
}
