//! Test messages, which show whether large messages reach other members, and how fast.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_core::id::MemberId;
use quorate_transport::peer::PeerError;

use crate::peers::Peers;
use crate::peers::messages::PeerRequest;

/// The size of a small message, which passes even a link that drops full-size packets.
pub(super) const SMALL: usize = 0;
/// The size of a large message. It exceeds a jumbo frame, so it needs at least one full-size packet.
pub(super) const LARGE: usize = 12 << 10;
/// The sizes of the messages that test the bandwidth. They grow, so that a slow link fails before it is flooded.
const BANDWIDTH_TEST: [usize; 3] = [LARGE, 4 * LARGE, 16 * LARGE];
/// The fewest bytes per second that pass a test of the bandwidth. A slower test would take too long.
const BANDWIDTH_MIN: u64 = 128 << 10;
/// The rate in a [`PeerRequest::Bandwidth`] that only asks whether large messages arrive.
pub(crate) const ANY_RATE: u64 = 0;

/// Returns whether a message of `bytes` reaches a peer. A rejection also counts as delivered, because a peer
/// reads the whole request before it rejects it.
pub(super) async fn delivers(peers: &Peers, peer: MemberId, bytes: usize) -> bool {
    let request = PeerRequest::Echo(vec![0; bytes].into());
    let response = peers.call(peer.0, &request, peers.timing.with(peer.0).stall()).await;
    matches!(response, Ok(_) | Err(PeerError::Rejected(_)))
}

/// Returns whether a large message reaches a quorum that does not include `without`.
pub(crate) async fn reaches_quorum(peers: &Peers, without: Option<MemberId>) -> bool {
    quorum_passes(peers, without, |voter| delivers(peers, voter, LARGE)).await
}

/// Returns whether this member exchanges `rate` bytes per second with a quorum that does not include `leader`.
pub(crate) async fn reaches_quorum_at(peers: &Peers, leader: MemberId, rate: u64) -> bool {
    let is_fast = |voter: MemberId| async move {
        let Some(round_trip) = peers.timing.round_trip(voter.0) else { return false };
        for bytes in BANDWIDTH_TEST {
            // TCP's slow start takes a few round trips.
            let limit =
                Duration::from_secs_f64(bytes as f64 / rate.max(BANDWIDTH_MIN) as f64) + 4 * round_trip;
            if tokio::time::timeout(limit, delivers(peers, voter, bytes)).await != Ok(true) {
                return false;
            }
        }
        true
    };
    quorum_passes(peers, Some(leader), is_fast).await
}

/// Tests the other voters at the same time, until those that have passed form a quorum with this member.
async fn quorum_passes<F>(peers: &Peers, without: Option<MemberId>, test: impl Fn(MemberId) -> F) -> bool
where
    F: Future<Output = bool>,
{
    let voters = peers.node.voters().to_member_ids();
    let mut tests = FuturesUnordered::new();
    for voter in voters.except(peers.node.member) {
        if Some(voter) != without {
            let passes = test(voter);
            tests.push(async move { passes.await.then_some(voter) });
        }
    }
    let mut passed = BTreeSet::from([peers.node.member]);
    while !voters.has_quorum(|voter| passed.contains(&voter)) {
        let Some(voter) = tests.next().await else { return false };
        passed.extend(voter);
    }
    true
}
