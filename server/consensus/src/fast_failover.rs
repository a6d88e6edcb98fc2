//! Fast failover: starts an election as soon as the lease of a crashed leader expires.
//!
//! Raft's own timer waits for the lease to expire and then for a random election timeout. A killed leader can
//! be noticed sooner, because its connections close at once. A closed connection does not prove that the
//! leader is down, so the lease is never shortened. But once the lease expires, a pre-vote is harmless:
//! voters that still hear from the leader reject it, and the term does not increase. Followers campaign one
//! after another, in id order, to avoid a split vote. A leader that hangs is left to Raft's timer; see
//! docs/decisions/0003.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::id::MemberId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::Inner;
use crate::lease::Lease;

/// The margin added to the leader's lease, because Raft processes a heartbeat slightly after this member
/// receives it.
const SLACK: Duration = Duration::from_millis(5);
/// The delay that staggers the followers' elections to avoid a split vote. Followers campaign in id order,
/// each this long after the previous one. The n-th follower also pauses for n times this delay before it
/// tries again.
const CAMPAIGN_DELAY: Duration = Duration::from_millis(30);
/// The maximum number of early election attempts per follower. After these, Raft's own election timer is due
/// anyway.
const ATTEMPTS: u32 = 4;

/// Tracks the two signs that the leader has crashed: the leader's lease expires, and the leader's
/// `AppendEntries` stream closes.
#[derive(Debug)]
pub struct FastFailover {
    lease: Lease,
    /// The number of incoming `AppendEntries` streams that have closed, and the id of the member whose stream
    /// closed last.
    ended: watch::Sender<(u64, u64)>,
}

impl FastFailover {
    /// Creates the tracker for leases of the given length.
    pub fn new(lease: Duration) -> FastFailover {
        FastFailover { lease: Lease::new(lease), ended: watch::Sender::new((0, 0)) }
    }

    /// Records that a leader has just sent entries or a heartbeat.
    pub fn renew_lease(&self) {
        self.lease.renew();
    }

    /// Records that the stream on which member `from` sent `AppendEntries` requests has closed.
    pub fn stream_ended(&self, from: u64) {
        self.ended.send_modify(|(count, last)| (*count, *last) = (*count + 1, from));
    }

    fn lease_expiry(&self) -> Instant {
        self.lease.end().map_or_else(Instant::now, |end| end + SLACK)
    }
}

/// Starts an election whenever the leader's `AppendEntries` stream has closed and its lease has then expired.
/// Runs until shutdown.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut ended = inner.fast_failover.ended.subscribe();
    while ended.changed().await.is_ok() {
        let (_, from) = *ended.borrow_and_update();
        let Some(rank) = election_rank(&inner, from) else { continue };
        sleep_until(inner.fast_failover.lease_expiry() + CAMPAIGN_DELAY * rank).await;
        for attempt in 0..ATTEMPTS {
            if inner.leadership.borrow().leader != Some(MemberId(from))
                || inner.fast_failover.lease_expiry() > Instant::now()
            {
                break;
            }
            if attempt == 0 {
                tracing::info!(
                    leader = from,
                    "the leader's connection has closed and its lease has ended; starting an election"
                );
            }
            if inner.raft.trigger().elect(true).await.is_err() {
                return;
            }
            sleep(CAMPAIGN_DELAY * (rank + 1)).await;
        }
    }
}

/// Returns how many voters campaign before this member if `leader` fails. Returns `None` if `leader` is not
/// the current leader or this member is not a voter.
fn election_rank(inner: &Inner, leader: u64) -> Option<u32> {
    if inner.leadership.borrow().leader != Some(MemberId(leader)) {
        return None;
    }
    let stored = inner.membership();
    let position =
        stored.membership().voter_ids().filter(|id| *id != leader).position(|id| id == inner.member.0);
    position.and_then(|position| u32::try_from(position).ok())
}
