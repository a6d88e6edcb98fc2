//! Finds a leader whose low bandwidth holds up commits, although its round trips are short.
//!
//! Such a leader makes progress, and all links may be as slow. So it gives up only if another voter shows that it
//! reaches a quorum several times as fast. It cannot hand over, because its log would take as long to arrive.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_transport::peer::StreamKind;
use tokio::time::{Instant, timeout};

use super::timeouts::{RESPONSE_WAIT_MAX, SPEEDUP_MIN};
use crate::peers::Peers;
use crate::peers::messages::{PeerRequest, PeerResponse};

/// The sizes of the test messages. They grow, so that a slow link fails the test before it is flooded.
const TEST_BYTES: [usize; 3] = [12 << 10, 48 << 10, 192 << 10];
/// A leader that sends more bytes per second is kept. The test messages are too small for a comparison with it.
const RATE_MAX: u64 = 256 << 10;

/// A leader's measurement of one uncommitted entry's wait for the network.
#[derive(Default)]
pub(super) struct Congestion {
    /// The entry's index, since when it waits, and the bytes that the voters had received by then.
    waiting: Option<(u64, Instant, u64)>,
    /// The number of comparisons so far. Each makes the next wait longer.
    comparisons: u32,
}

impl Congestion {
    /// Takes one sample. Returns whether an entry has waited for `limit`, and the other voters would be much faster.
    pub async fn check(&mut self, peers: &Peers, limit: Duration) -> bool {
        let (node, matched) = (&peers.node, peers.node.matched());
        let (voters, others) = (node.voters(), node.voters().except(node.member.0));
        let received: u64 = others.iter().map(|voter| peers.bytes_acknowledged(*voter)).sum();
        let (index, since, earlier) =
            *self.waiting.get_or_insert((node.last_index(), Instant::now(), received));
        let matched = |voter| matched.get(&voter).copied().flatten();
        let is_in_transit = |voter| {
            let kinds = [StreamKind::Append, StreamKind::Snapshot];
            kinds.into_iter().any(|kind| peers.stream_progress(voter, kind).in_flight > 0)
        };
        let responding = peers.responding_followers();
        let has_arrived =
            |voter| responding.contains(&voter) && (matched(voter) >= Some(index) || !is_in_transit(voter));
        if voters.has_quorum(|voter| voter == node.member.0 || has_arrived(voter))
            || !voters.has_quorum(|voter| responding.contains(&voter))
        {
            *self = Congestion::default();
            return false;
        }
        let rate = received.saturating_sub(earlier) / since.elapsed().as_secs().max(1);
        if since.elapsed() < limit * 4_u32.pow(self.comparisons) || !(1..=RATE_MAX).contains(&rate) {
            return false;
        }
        self.comparisons += 1;
        // The voter with the longest log would win the election.
        let Some(&rival) = others.intersection(&responding).max_by_key(|voter| matched(**voter)) else {
            return false;
        };
        let response = peers.call(rival, &PeerRequest::Bandwidth(u64::from(SPEEDUP_MIN) * rate), limit).await;
        matches!(response, Ok(PeerResponse::Confirmed(true)))
    }
}

/// Returns whether this member exchanges `rate` bytes per second with a quorum that does not include `leader`.
pub(crate) async fn reaches_quorum_at(peers: &Peers, leader: u64, rate: u64) -> bool {
    let (member, voters) = (peers.node.member.0, peers.node.voters());
    let is_fast = |voter| async move {
        let round_trip = peers.timing.round_trip(voter)?;
        for bytes in TEST_BYTES {
            // TCP's slow start takes a few round trips.
            let limit =
                Duration::from_secs_f64(bytes as f64 / rate.max(RATE_MAX / 2) as f64) + 4 * round_trip;
            let echo = PeerRequest::Echo(vec![0; bytes].into());
            timeout(limit, peers.call(voter, &echo, RESPONSE_WAIT_MAX)).await.ok()?.ok()?;
        }
        Some(voter)
    };
    let others = voters.except(member).into_iter().filter(|voter| *voter != leader);
    let fast: BTreeSet<u64> = join_all(others.map(is_fast)).await.into_iter().flatten().collect();
    voters.has_quorum(|voter| voter == member || fast.contains(&voter))
}
