//! Spreads the updates of a service that has many followers and changes rapidly.
//!
//! One registration causes an update for each follower, so a large deploy would starve other requests. Each service
//! therefore has a budget for each *round*. Beyond it, a follower waits for a later round, and then gets all changes in
//! one update. The followers of a round see the same version, which is encoded once.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::registry::ServiceName;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

/// The longest wait of a follower.
pub const DELAY_MAX: Duration = Duration::from_secs(1);
const ROUND: Duration = Duration::from_millis(200);
/// A quiet service saves up the budget of this time, so that replacing a single instance is not delayed.
const BURST: Duration = Duration::from_millis(400);
/// The fixed cost of an update, as the number of bytes that take as long to send.
const UPDATE_BYTES: usize = 64 << 10;
/// The budget of a round for each worker thread.
const ROUND_BYTES: usize = 200 * UPDATE_BYTES;
/// A byte of a ring or of xDS endpoints counts this many times, because computing each version costs far more than
/// sending it.
const COMPUTED_WEIGHT: usize = 8;

/// The API of a follower. Each has its own budgets, so that a costly one does not delay the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Api {
    /// `Registry.WatchService`.
    Watch,
    /// `Ring.WatchRing`.
    Ring,
    /// `Routing.Watch`.
    Routing,
    /// Endpoints over xDS.
    Xds,
    /// Linkerd's destinations and policies.
    Linkerd,
    /// Consul's blocking queries.
    Consul,
}

/// The round that each service is filling.
#[derive(Debug, Default)]
pub struct Pacer(Mutex<HashMap<(Api, ServiceName), Round>>);

#[derive(Debug)]
struct Round {
    begins: Instant,
    bytes: usize,
}

impl Pacer {
    /// Reserves an update of about `bytes`, and returns when it may be sent, or `None` if it need not wait.
    pub fn reserve(&self, api: Api, service: &ServiceName, bytes: usize) -> Option<Instant> {
        let now = Instant::now();
        let earliest = now - BURST;
        let mut rounds = self.0.lock();
        // Forget the quiet services before the table would grow. Leave it half empty, so that such scans stay rare.
        if rounds.len() == rounds.capacity() {
            rounds.retain(|_, round| round.begins > earliest);
            let busy = rounds.len();
            rounds.reserve(busy);
        }
        let round = rounds.entry((api, service.clone())).or_insert(Round { begins: earliest, bytes: 0 });
        if round.bytes >= ROUND_BYTES * Handle::current().metrics().num_workers() {
            *round = Round { begins: round.begins.max(earliest) + ROUND, bytes: 0 };
        }
        // If even the last round is full, the excess is divided among the last three.
        if round.begins > now + DELAY_MAX {
            round.begins -= 3 * ROUND;
        }
        let weight = if matches!(api, Api::Ring | Api::Xds) { COMPUTED_WEIGHT } else { 1 };
        round.bytes += UPDATE_BYTES + weight * bytes;
        (round.begins > now).then_some(round.begins)
    }

    /// Waits until an update of about `bytes` may be sent.
    pub async fn wait(&self, api: Api, service: &ServiceName, bytes: usize) {
        if let Some(turn) = self.reserve(api, service, bytes) {
            sleep_until(turn).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_service_waits_and_for_a_bounded_time() {
        let pacer = Pacer::default();
        let [busy, other] = ["busy", "other"].map(|name| name.parse().expect("a valid name"));
        let reserve =
            |count| BTreeSet::from_iter((0..count).filter_map(|_| pacer.reserve(Api::Watch, &busy, 0)));
        assert!(reserve(400).is_empty());
        assert_eq!(reserve(100_000), (1..=5).map(|round| Instant::now() + round * ROUND).collect());
        assert_eq!(pacer.reserve(Api::Watch, &other, 0), None);
        tokio::time::sleep(2 * DELAY_MAX).await;
        assert!(reserve(400).is_empty());
    }
}
