//! Suspends this member when it blocks writes although its heartbeats get through, as with a wrong MTU.
//!
//! - A leader is suspended if its commits have stalled while the other voters could commit without it. It has
//!   entries that no follower has, so it cannot transfer its leadership, and it would win the next election.
//! - A follower is suspended if the leader receives its small requests, but not its forwarded writes.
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
use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::id::MemberId;
use quorate_transport::peer::{PeerError, StreamKind, StreamProgress};
use tokio::time::sleep;

use crate::Inner;
use crate::messages::PeerRequest;
use crate::serving::StaleReason;
use crate::voters::Voters;

/// The interval between the watchdog's checks.
const POLL: Duration = Duration::from_millis(500);
/// The minimum number of newly acknowledged bytes that counts as replication progress. Smaller amounts are
/// ignored, because empty appends still get through a link that drops large packets.
pub(super) const PROGRESS_BYTES_MIN: u64 = 4 << 10;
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

/// Tracks the replication to one voter that responds to heartbeats. It does so only after syncing what it has
/// received, so its disk is not the cause of a stall.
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
    let advances = |voter| followers.get(&voter).is_some_and(|follower| follower.matched.duration < timeout);
    voters.has_quorum(|voter| followers.contains_key(&voter))
        && !voters.has_quorum(|voter| voter == leader || advances(voter))
}

/// Suspends this member when it holds up writes, until it has recovered.
pub(super) async fn run(inner: Arc<Inner>) {
    loop {
        let reason = detect(&inner).await;
        tracing::warn!("this member will not lead until it recovers: {reason}");
        inner.suspension.send_replace(Some(reason));
        // Stay suspended long enough for the other members to elect a leader, even if the fault clears at
        // once.
        sleep(inner.timing.of_quorum().stall()).await;
        while inner.timing.disk_stall().is_some()
            || !quorum_receives_probe(&inner, inner.timing.of_quorum().stall()).await
        {
            sleep(POLL).await;
        }
        inner.suspension.send_replace(None);
        tracing::info!("this member has recovered and may lead again");
    }
}

async fn detect(inner: &Inner) -> StaleReason {
    let mut leadership = inner.leadership.clone();
    loop {
        let leader = leadership.borrow_and_update().leader;
        let detected = async {
            match leader {
                Some(leader) if leader == inner.member => monitor_leading(inner).await,
                Some(MemberId(leader)) => monitor_forwarding(inner, leader).await,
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

async fn monitor_leading(inner: &Inner) -> StaleReason {
    let mut followers: BTreeMap<u64, Follower> = BTreeMap::new();
    loop {
        inner.ticker.next(POLL).await;
        let (voters, responding, matched) =
            (Voters::of(inner), inner.responding_followers(), inner.matched());
        let last = inner.raft.metrics().borrow_watched().last_log_index;
        followers.retain(|follower, _| responding.contains(follower));
        for follower in &responding {
            let matched = matched.get(follower).copied().flatten();
            let behind_at = (matched < last).then(|| matched.unwrap_or(0));
            followers.entry(*follower).or_default().observe(behind_at, inner.bytes_acknowledged(*follower));
        }
        let timeout = inner.timing.of_quorum().stall();
        if blocks_writes(inner.member.0, &voters, &followers, timeout) {
            return StaleReason::CannotReplicate;
        }
        // The followers can commit without the leader's disk, but only while its memory holds the entries.
        if inner.log.is_overfull()
            && inner.log.write_in_progress() >= timeout
            && voters.has_quorum(|voter| responding.contains(&voter))
        {
            return StaleReason::DiskStalled;
        }
    }
}

async fn monitor_forwarding(inner: &Inner, leader: u64) -> StaleReason {
    let mut stall = Stall::default();
    loop {
        inner.ticker.next(POLL).await;
        let StreamProgress { acknowledged, in_flight } = inner.stream_progress(leader, StreamKind::Propose);
        if stall.observe((in_flight > 0).then_some(acknowledged)) < 2 * POLL {
            continue;
        }
        // Report a fault only if small requests reach the leader and large ones do not. After a dropped
        // connection or under backpressure, the large probe succeeds. If the leader is unreachable, the small
        // request fails too. The small request goes first, so that a link that has just recovered is not
        // misdiagnosed.
        if delivers(inner, leader, &[]).await
            && !delivers(inner, leader, &PROBE).await
            && !quorum_receives_probe(inner, POLL + inner.timing.of_quorum().network_delay()).await
            && delivers(inner, leader, &[]).await
        {
            return StaleReason::CannotForward;
        }
        stall = Stall::default();
    }
}

async fn quorum_receives_probe(inner: &Inner, timeout: Duration) -> bool {
    let (voters, mut reached) = (Voters::of(inner), BTreeSet::from([inner.member.0]));
    let others = voters.except(inner.member.0).into_iter();
    let probe = |voter| async move { delivers(inner, voter, &PROBE).await.then_some(voter) };
    let mut probes: FuturesUnordered<_> = others.map(probe).collect();
    while !voters.has_quorum(|voter| reached.contains(&voter)) {
        let Ok(Some(voter)) = tokio::time::timeout(timeout, probes.next()).await else { return false };
        reached.extend(voter);
    }
    true
}

/// Returns whether an echo request with `payload` reaches a peer. A rejection also counts as delivered,
/// because older releases read the whole request before they reject it.
async fn delivers(inner: &Inner, peer: u64, payload: &'static [u8]) -> bool {
    let request = PeerRequest::Echo(Bytes::from_static(payload));
    matches!(
        inner.call_member(peer, &request, inner.timing.of_quorum().stall()).await,
        Ok(_) | Err(PeerError::Rejected(_))
    )
}

impl Inner {
    /// Returns why this member is suspended, if it is.
    pub(crate) fn suspension(&self) -> Option<StaleReason> {
        *self.suspension.borrow()
    }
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
