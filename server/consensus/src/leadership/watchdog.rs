//! Reports to the [state machine](super::machine) when this member blocks writes although its heartbeats get
//! through, as with a wrong MTU.
//!
//! - A leader is suspended if its commits have stalled while the other voters could commit without it. It has
//!   entries that no follower has, so it cannot transfer its leadership, and it would win the next election.
//! - So is a leader with [too little bandwidth](super::congestion).
//! - A leader that reaches too few voters to know that only reports the stall to them. They replace it if they can.
//! - A follower is suspended if the leader receives its small requests, but not its forwarded writes. If the other
//!   voters receive large messages, the fault is on the leader's side, and the follower asks to take over.
//!
//! A suspended member is stale and sends no Raft messages, but it still votes and accepts entries. It resumes
//! once its disk works and a large test message reaches a quorum.
//!
//! Durations are measured by counting polls, so that a paused process does not mistake its own pause for a
//! stall.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_core::id::MemberId;
use quorate_runtime::ticker::Ticker;
use quorate_storage::log_store::LogReader;
use quorate_transport::peer::{PeerError, StreamKind, StreamProgress};

use super::congestion::Congestion;
use super::elector::Elector;
use super::machine::Event;
use crate::membership::voters::Voters;
use crate::peers::Peers;
use crate::peers::messages::PeerRequest;
use crate::reads::serving::StaleReason;

/// The interval between the watchdog's checks.
const POLL: Duration = Duration::from_millis(500);
/// The minimum number of newly acknowledged bytes that counts as replication progress. Smaller amounts are
/// ignored, because empty appends still get through a link that drops large packets.
pub(crate) const PROGRESS_BYTES_MIN: u64 = 4 << 10;
/// The payload of a large network probe. It exceeds a jumbo frame, so it needs at least one full-size packet.
static PROBE: [u8; 12 << 10] = [0; 12 << 10];

/// Measures how long a pending operation has made no progress.
#[derive(Clone, Copy, Debug, Default)]
struct Stall {
    position: Option<u64>,
    duration: Duration,
}

impl Stall {
    /// Records one poll, and returns how long the progress counter `position` has been unchanged. `position`
    /// is `None` while nothing is pending.
    fn observe(&mut self, position: Option<u64>) -> Duration {
        let is_stalled = position.is_some() && position == self.position;
        *self = Stall { position, duration: if is_stalled { self.duration + POLL } else { Duration::ZERO } };
        self.duration
    }
}

/// Tracks the replication to one voter that responds to heartbeats. It does so only while its writes
/// complete, so its disk is not the cause of a stall.
#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    matched: Stall,
    /// The number of bytes that the follower had acknowledged when it last made progress.
    acknowledged: u64,
}

impl Follower {
    /// Records one poll. `behind_at` is the follower's last log index if it lacks entries.
    fn observe(&mut self, behind_at: Option<u64>, acknowledged: u64) {
        let is_receiving = acknowledged.abs_diff(self.acknowledged) >= PROGRESS_BYTES_MIN;
        if self.matched.observe(behind_at.filter(|_| !is_receiving)).is_zero() {
            self.acknowledged = acknowledged;
        }
    }
}

/// Returns whether the leader's entries reach no quorum, although the responding `followers` form one.
fn blocks_writes(
    leader: u64,
    voters: &Voters,
    followers: &BTreeMap<u64, Follower>,
    timeout: Duration,
) -> bool {
    voters.has_quorum(|voter| followers.contains_key(&voter))
        && !commits(Some(leader), voters, followers, timeout)
}

/// Returns whether a quorum stores the leader's entries. `leader` is `None` if it does not store them itself.
fn commits(
    leader: Option<u64>,
    voters: &Voters,
    followers: &BTreeMap<u64, Follower>,
    timeout: Duration,
) -> bool {
    let advances = |voter| followers.get(&voter).is_some_and(|follower| follower.matched.duration < timeout);
    voters.has_quorum(|voter| Some(voter) == leader || advances(voter))
}

/// Watches this member's replication and forwarding.
pub(crate) struct Watchdog {
    pub elector: Arc<Elector>,
    pub peers: Arc<Peers>,
    pub log: LogReader,
    pub ticker: Ticker,
}

impl Watchdog {
    /// Runs until shutdown.
    pub async fn run(self) {
        let mut suspension = self.elector.suspension();
        loop {
            let reason = self.detect().await;
            // The others need time to elect a leader, even if the fault clears at once.
            suspension.mark_unchanged();
            self.elector.report(Event::Fault(reason, self.peers.timing.of_quorum().stall()));
            let _ = suspension.changed().await;
            let _ = suspension.wait_for(Option::is_none).await;
        }
    }

    async fn detect(&self) -> StaleReason {
        let mut leadership = self.peers.node.leadership.clone();
        loop {
            let leader = leadership.borrow_and_update().leader;
            let detected = async {
                match leader {
                    Some(leader) if leader == self.peers.node.member => self.monitor_leading().await,
                    Some(MemberId(leader)) => self.monitor_forwarding(leader).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Ok(()) = leadership.changed() => {}
                reason = detected => return reason,
            }
        }
    }

    async fn monitor_leading(&self) -> StaleReason {
        let (peers, node) = (&self.peers, &self.peers.node);
        let mut followers: BTreeMap<u64, Follower> = BTreeMap::new();
        let mut congestion = Congestion::default();
        loop {
            self.ticker.next(POLL).await;
            let (voters, responding, matched) = (node.voters(), peers.responding_followers(), node.matched());
            let (last, mut timeout) = (node.last_index(), peers.timing.of_quorum().stall());
            let is_disk_stalled = self.log.write_in_progress() >= timeout;
            followers.retain(|follower, _| responding.contains(follower));
            for follower in responding.iter().copied().filter(|follower| voters.contains(*follower)) {
                let matched = matched.get(&follower).copied().flatten().unwrap_or(0);
                let behind_at = (matched < last).then_some(matched);
                followers.entry(follower).or_default().observe(behind_at, peers.bytes_acknowledged(follower));
                timeout = timeout.max(peers.timing.of_peer(follower).stall());
            }
            if blocks_writes(node.member.0, &voters, &followers, timeout) {
                return StaleReason::CannotReplicate;
            }
            // The followers can commit without the leader's disk, but only while its memory holds the entries.
            if is_disk_stalled
                && self.log.is_overfull()
                && voters.has_quorum(|voter| responding.contains(&voter))
            {
                return StaleReason::DiskStalled;
            }
            let leader = (!is_disk_stalled).then_some(node.member.0);
            self.elector.report(Event::Stalled(!commits(leader, &voters, &followers, timeout)));
            if congestion.check(peers, 2 * timeout).await {
                return StaleReason::SlowNetwork;
            }
        }
    }

    async fn monitor_forwarding(&self, leader: u64) -> StaleReason {
        let peers = &*self.peers;
        let mut stall = Stall::default();
        loop {
            self.ticker.next(POLL).await;
            let StreamProgress { acknowledged, in_flight } =
                peers.stream_progress(leader, StreamKind::Propose);
            if stall.observe((in_flight > 0).then_some(acknowledged)) < 2 * POLL {
                continue;
            }
            // Report a fault only if small requests reach the leader and large ones do not. After a dropped
            // connection or under backpressure, the large probe succeeds. If the leader is unreachable, the small
            // request fails too. The small request goes first, so that a link that has just recovered is not
            // misdiagnosed.
            if delivers(peers, leader, &[]).await && !delivers(peers, leader, &PROBE).await {
                let reaches_others =
                    quorum_receives_probe(peers, POLL + peers.timing.of_quorum().network_delay()).await;
                if delivers(peers, leader, &[]).await {
                    if !reaches_others {
                        return StaleReason::CannotForward;
                    }
                    self.elector.report(Event::WritesLost { leader });
                }
            }
            stall = Stall::default();
        }
    }
}

/// Returns whether a large test message reaches a quorum.
pub(super) async fn quorum_receives_probe(peers: &Peers, timeout: Duration) -> bool {
    let (voters, mut reached) = (peers.node.voters(), BTreeSet::from([peers.node.member.0]));
    let others = voters.except(peers.node.member.0).into_iter();
    let probe = |voter| async move { delivers(peers, voter, &PROBE).await.then_some(voter) };
    let mut probes: FuturesUnordered<_> = others.map(probe).collect();
    while !voters.has_quorum(|voter| reached.contains(&voter)) {
        let Ok(Some(voter)) = tokio::time::timeout(timeout, probes.next()).await else { return false };
        reached.extend(voter);
    }
    true
}

/// Returns whether an echo request with `payload` reaches a peer. A rejection also counts as delivered,
/// because older releases read the whole request before they reject it.
async fn delivers(peers: &Peers, peer: u64, payload: &'static [u8]) -> bool {
    let request = PeerRequest::Echo(Bytes::from_static(payload));
    matches!(
        peers.call(peer, &request, peers.timing.with(peer).stall()).await,
        Ok(_) | Err(PeerError::Rejected(_))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls leader 1 of three voters for a minute. `sample` receives a follower's id and the poll number.
    fn is_suspended(responding: &[u64], sample: impl Fn(u64, u64) -> (Option<u64>, u64)) -> bool {
        let mut followers = BTreeMap::<u64, Follower>::new();
        for poll in 0..120 {
            for id in responding {
                let (behind_at, acknowledged) = sample(*id, poll);
                followers.entry(*id).or_default().observe(behind_at, acknowledged);
            }
        }
        blocks_writes(1, &Voters(vec![[1, 2, 3].into()]), &followers, Duration::from_secs(2))
    }

    #[test]
    fn leader_is_suspended_when_it_blocks_writes() {
        assert!(is_suspended(&[2, 3], |_, _| (Some(7), 0)));
        assert!(is_suspended(&[2, 3], |_, poll| (Some(7), 20 * poll)), "only empty appends arrive");
    }

    #[test]
    fn a_leader_stays_while_a_quorum_makes_progress() {
        assert!(!is_suspended(&[2, 3], |id, _| ((id == 3).then_some(7), 0)));
        assert!(!is_suspended(&[2, 3], |_, poll| (Some(poll), 0)));
        assert!(!is_suspended(&[2, 3], |_, poll| (Some(7), poll << 11)));
    }

    #[test]
    fn a_leader_stays_when_the_others_could_not_replace_it() {
        assert!(!is_suspended(&[2], |_, _| (Some(7), 0)));
    }
}
