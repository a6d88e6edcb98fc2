//! Spreads the updates of a service that has many subscribers and changes rapidly.
//!
//! One registration causes an update for each subscriber, so a large deploy would starve other requests. Each service
//! therefore has a budget of bytes for each second. Beyond it, a subscriber waits for a later *round*, and then gets all
//! changes in one update. The subscribers of a round see the same version, which is encoded once. A round lasts as long
//! as the budget needs to pay for its updates, so small updates wait for short rounds.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::registry::ServiceName;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

/// The longest wait of a subscriber.
pub const DELAY_MAX: Duration = Duration::from_secs(1);
/// The longest round.
const ROUND_MAX: Duration = Duration::from_millis(200);
/// A round ends after this many updates for each worker thread, because other requests queue behind all of them.
const ROUND_UPDATES: usize = 200;
/// A quiet service saves up the budget of this time, so that replacing a single instance is not delayed.
const BURST: Duration = Duration::from_millis(400);
/// The budget for each worker thread.
const BYTES_PER_SECOND: usize = 64 << 20;
/// Waking a stream and writing to its socket take as long as sending this many bytes.
const WRITE_BYTES: usize = 8 << 10;
/// The same for an API whose subscribers each make a new request, or compute more than they charge.
const REQUEST_BYTES: usize = 64 << 10;
/// A byte of a ring or of xDS endpoints counts this many times, because each update repeats the whole service.
const REPEATED_WEIGHT: usize = 8;

/// The API of a subscriber. Each has its own budgets, so that a costly one does not delay the others.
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

impl Api {
    /// Returns what an update of `bytes` costs in all.
    fn cost(self, bytes: usize) -> usize {
        match self {
            Api::Watch | Api::Routing => WRITE_BYTES + bytes,
            Api::Xds => WRITE_BYTES + REPEATED_WEIGHT * bytes,
            Api::Ring => REQUEST_BYTES + REPEATED_WEIGHT * bytes,
            Api::Linkerd | Api::Consul => REQUEST_BYTES + bytes,
        }
    }
}

/// The round that each service is filling.
#[derive(Debug, Default)]
pub struct Pacer(Mutex<HashMap<(Api, ServiceName), Round>>);

#[derive(Debug)]
struct Round {
    begins: Instant,
    updates: usize,
    bytes: usize,
}

impl Round {
    fn new(begins: Instant) -> Round {
        Round { begins, updates: 0, bytes: 0 }
    }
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
        let round = rounds.entry((api, service.clone())).or_insert(Round::new(earliest));
        let workers = Handle::current().metrics().num_workers();
        let length = Duration::from_secs_f64(round.bytes as f64 / (BYTES_PER_SECOND * workers) as f64);
        if length >= ROUND_MAX || round.updates >= ROUND_UPDATES * workers {
            *round = Round::new(round.begins.max(earliest) + length.min(ROUND_MAX));
        }
        // If even the last round is full, the excess is divided among those before it.
        if round.begins > now + DELAY_MAX {
            round.begins -= 3 * ROUND_MAX;
        }
        round.updates += 1;
        round.bytes += api.cost(bytes);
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

    /// Returns the turns of those among `count` updates of `bytes` that must wait.
    fn turns(pacer: &Pacer, service: &str, count: usize, bytes: usize) -> BTreeSet<Instant> {
        let service = service.parse().expect("a valid name");
        BTreeSet::from_iter((0..count).filter_map(|_| pacer.reserve(Api::Routing, &service, bytes)))
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_service_waits_and_for_a_bounded_time() {
        let pacer = Pacer::default();
        let large = 100 << 10;
        assert!(turns(&pacer, "busy", 200, large).is_empty());
        let rounds = BTreeSet::from_iter((1..=5).map(|round| Instant::now() + round * ROUND_MAX));
        assert_eq!(turns(&pacer, "busy", 100_000, large), rounds);
        assert!(turns(&pacer, "other", 1, large).is_empty());
        tokio::time::sleep(2 * DELAY_MAX).await;
        assert!(turns(&pacer, "busy", 200, large).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn small_updates_wait_later_and_for_shorter_rounds() {
        let pacer = Pacer::default();
        for _ in 0..50 {
            assert!(turns(&pacer, "web", 333, 60).is_empty(), "ten changes a second need no pacing");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let turns = Vec::from_iter(turns(&pacer, "web", 100_000, 60));
        assert!(turns.windows(2).all(|pair| pair[1] - pair[0] < ROUND_MAX / 4));
        assert!(turns.last().is_some_and(|last| *last <= Instant::now() + DELAY_MAX));
    }
}
