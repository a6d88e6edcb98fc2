//! Detects when this member blocks the cluster's writes even though its heartbeats still get through.
//!
//! The watchdog detects these faults:
//!
//! - On the leader: a write to the log does not complete.
//! - On the leader: followers respond to heartbeats, but log entries do not reach a quorum.
//! - On the leader: followers respond to heartbeats, but too few of them can open a connection to the leader.
//! - On a follower: the leader responds to small requests, but does not receive forwarded writes.
//!
//! A faulty leader has log entries that no follower has. It therefore cannot transfer its leadership, and it
//! would win the next election. Instead, the leader is [suspended](crate::suspension) from sending Raft
//! messages, provided that the other voters can form a quorum without it.
//!
//! A suspension lasts at least long enough for an election. After a disk fault, it ends when the log write
//! completes. After a network fault, it ends when a large test message reaches a quorum.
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
use quorate_storage::log_store::LogReader;
use quorate_transport::peer::{PeerError, StreamKind, StreamProgress};
use tokio::time::sleep;

use crate::Inner;
use crate::messages::PeerRequest;
use crate::serving::StaleReason;

/// The interval between the watchdog's checks.
const POLL: Duration = Duration::from_millis(500);
/// A follower that has not responded to a heartbeat for this long counts as unresponsive. If such a follower
/// falls behind, the watchdog does not treat that as a fault of the leader.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(1);
/// The minimum number of newly acknowledged bytes that counts as replication progress. Smaller amounts are
/// ignored, because empty appends still get through a link that drops large packets.
pub(super) const PROGRESS_BYTES_MIN: u64 = 4 << 10;
/// A follower probes its leader when forwarded writes have not been acknowledged for this long.
const FORWARDING_STALL: Duration = Duration::from_secs(1);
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

/// What the leader has observed of one other voter.
#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    since_response: Duration,
    since_request: Duration,
    matched: Stall,
    /// The number of bytes that the follower had acknowledged when it last made progress.
    acknowledged: u64,
}

/// One poll's measurements of a follower.
#[derive(Clone, Copy, Debug)]
struct Sample {
    has_responded: bool,
    has_requested: bool,
    /// If the follower is behind the leader, the index of the last log entry that it is known to have. `None`
    /// if it is caught up.
    behind_at: Option<u64>,
    acknowledged: u64,
}

impl Follower {
    fn observe(&mut self, sample: Sample) {
        self.since_response = if sample.has_responded { Duration::ZERO } else { self.since_response + POLL };
        let is_waiting = self.is_responsive() && !sample.has_requested;
        self.since_request = if is_waiting { self.since_request + POLL } else { Duration::ZERO };
        let is_receiving = sample.acknowledged.abs_diff(self.acknowledged) >= PROGRESS_BYTES_MIN;
        let pending = sample.behind_at.filter(|_| self.is_responsive() && !is_receiving);
        if self.matched.observe(pending).is_zero() {
            self.acknowledged = sample.acknowledged;
        }
    }

    fn is_responsive(&self) -> bool {
        self.since_response < RESPONSE_AGE_MAX
    }
}

/// The voters: one set, or two during a membership change.
#[derive(Debug)]
struct Voters(Vec<BTreeSet<u64>>);

impl Voters {
    fn of(inner: &Inner) -> Voters {
        Voters(inner.membership().membership().get_joint_config().clone())
    }

    fn has_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        self.0.iter().all(|voters| voters.iter().filter(|voter| counts(**voter)).count() > voters.len() / 2)
    }
}

/// Returns why the leader should be suspended, or `None` if it is healthy.
fn diagnose(
    leader: u64,
    voters: &Voters,
    followers: &BTreeMap<u64, Follower>,
    disk_stall: Duration,
    timeout: Duration,
) -> Option<StaleReason> {
    let responsive = |voter: u64| followers.get(&voter).filter(|follower| follower.is_responsive());
    let lacks_quorum = |works: &dyn Fn(&Follower) -> bool| {
        !voters.has_quorum(|voter| voter == leader || responsive(voter).is_some_and(works))
    };
    if !voters.has_quorum(|voter| responsive(voter).is_some()) {
        None
    } else if disk_stall >= timeout {
        Some(StaleReason::DiskStalled)
    } else if lacks_quorum(&|follower| follower.matched.duration < timeout) {
        Some(StaleReason::CannotReplicate)
    } else if lacks_quorum(&|follower| follower.since_request + POLL < timeout) {
        // Followers that cannot connect to the leader complete no read index rounds. This check triggers one
        // poll earlier than the others, so that the leader is suspended before those followers become stale.
        Some(StaleReason::Unreachable)
    } else {
        None
    }
}

/// Periodically measures how long the current log write has been stalled, and stores the result in
/// `Inner::disk_stall`.
pub(super) async fn monitor_disk(inner: Arc<Inner>, log: LogReader) {
    let mut stall = Stall::default();
    loop {
        inner.ticker.next(POLL).await;
        let duration = stall.observe(log.write_in_progress());
        inner.disk_stall.send_if_modified(|known| std::mem::replace(known, duration) != duration);
    }
}

/// Suspends this member when it holds up writes, until it has recovered.
pub(super) async fn run(inner: Arc<Inner>) {
    loop {
        let reason = detect(&inner).await;
        tracing::warn!("this member will not lead until it recovers: {reason}");
        inner.suspension.set(Some(reason));
        // Stay suspended long enough for the other members to elect a leader, even if the fault clears at
        // once.
        sleep(inner.timeouts.stall).await;
        while !has_recovered(&inner, reason).await {
            sleep(POLL).await;
        }
        inner.suspension.set(None);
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
        let (voters, contacts, matched) =
            (Voters::of(inner), inner.suspension.take_contacts(), inner.matched());
        let last = inner.raft.metrics().borrow_watched().last_log_index;
        let others: BTreeSet<u64> =
            voters.0.iter().flatten().copied().filter(|voter| *voter != inner.member.0).collect();
        followers.retain(|voter, _| others.contains(voter));
        for voter in others {
            let matched = matched.get(&voter).copied().flatten();
            followers.entry(voter).or_default().observe(Sample {
                has_responded: contacts.responded.contains(&voter),
                // A peer without a handshake runs release 0.1.0. That release sends no periodic requests, so
                // their absence is not a fault.
                has_requested: contacts.requested.contains(&voter) || !inner.peer_table.has_handshake(voter),
                behind_at: (matched < last).then(|| matched.unwrap_or(0)),
                acknowledged: inner.bytes_acknowledged(voter),
            });
        }
        let disk_stall = *inner.disk_stall.borrow();
        if let Some(reason) = diagnose(inner.member.0, &voters, &followers, disk_stall, inner.timeouts.stall)
        {
            return reason;
        }
    }
}

async fn monitor_forwarding(inner: &Inner, leader: u64) -> StaleReason {
    let mut stall = Stall::default();
    loop {
        inner.ticker.next(POLL).await;
        let StreamProgress { acknowledged, in_flight } = inner.stream_progress(leader, StreamKind::Propose);
        if stall.observe((in_flight > 0).then_some(acknowledged)) < FORWARDING_STALL {
            continue;
        }
        // Report a fault only if small requests reach the leader and large ones do not. After a dropped
        // connection or under backpressure, the large probe succeeds. If the leader is unreachable, the small
        // request fails too. The small request goes first, so that a link that has just recovered is not
        // misdiagnosed.
        if delivers(inner, leader, &[]).await
            && !delivers(inner, leader, &PROBE).await
            && !quorum_receives_probe(inner, POLL).await
            && delivers(inner, leader, &[]).await
        {
            return StaleReason::CannotForward;
        }
        stall = Stall::default();
    }
}

async fn has_recovered(inner: &Inner, reason: StaleReason) -> bool {
    match reason {
        StaleReason::DiskStalled => inner.disk_stall.borrow().is_zero(),
        _ => quorum_receives_probe(inner, inner.timeouts.stall).await,
    }
}

async fn quorum_receives_probe(inner: &Inner, timeout: Duration) -> bool {
    let (voters, mut reached) = (Voters::of(inner), BTreeSet::from([inner.member.0]));
    let others = inner.voters().into_iter().filter(|voter| *voter != inner.member.0);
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
        inner.call_member(peer, &request, inner.timeouts.stall).await,
        Ok(_) | Err(PeerError::Rejected(_))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);
    const IN_SYNC: Sample =
        Sample { has_responded: true, has_requested: true, behind_at: None, acknowledged: 0 };
    const STUCK: Sample = Sample { behind_at: Some(7), ..IN_SYNC };
    const DOWN: Sample = Sample { has_responded: false, has_requested: false, ..STUCK };

    /// Simulates a minute of polls on leader 1 of three voters, and returns the diagnosis. `sample` receives
    /// the follower's id and the poll number.
    fn after_a_minute(disk_stall: Duration, sample: impl Fn(u64, u64) -> Sample) -> Option<StaleReason> {
        let mut followers = BTreeMap::from([(2, Follower::default()), (3, Follower::default())]);
        for poll in 0..120 {
            followers.iter_mut().for_each(|(id, follower)| follower.observe(sample(*id, poll)));
        }
        diagnose(1, &Voters(vec![[1, 2, 3].into()]), &followers, disk_stall, TIMEOUT)
    }

    #[test]
    fn leader_is_suspended_when_it_blocks_writes() {
        let none = Duration::ZERO;
        assert_eq!(after_a_minute(TIMEOUT, |_, _| IN_SYNC), Some(StaleReason::DiskStalled));
        assert_eq!(after_a_minute(none, |_, _| STUCK), Some(StaleReason::CannotReplicate));
        let only_empty_appends = |_, poll| Sample { acknowledged: 20 * poll, ..STUCK };
        assert_eq!(after_a_minute(none, only_empty_appends), Some(StaleReason::CannotReplicate));
        let firewalled = |_, _| Sample { has_requested: false, ..IN_SYNC };
        assert_eq!(after_a_minute(none, firewalled), Some(StaleReason::Unreachable));
    }

    #[test]
    fn a_leader_stays_while_a_quorum_makes_progress() {
        let none = Duration::ZERO;
        assert_eq!(after_a_minute(none, |id, _| if id == 2 { IN_SYNC } else { STUCK }), None);
        assert_eq!(after_a_minute(none, |_, poll| Sample { behind_at: Some(poll), ..STUCK }), None);
        assert_eq!(after_a_minute(none, |_, poll| Sample { acknowledged: poll << 11, ..STUCK }), None);
    }

    #[test]
    fn a_leader_stays_when_the_others_could_not_replace_it() {
        assert_eq!(after_a_minute(TIMEOUT, |id, _| if id == 2 { STUCK } else { DOWN }), None);
    }
}
