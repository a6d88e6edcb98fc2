//! The lease: how long this member supports the current leader or candidate. Until it expires, the member
//! neither campaigns nor grants a pre-vote. It only prevents needless elections; no read depends on it.
//!
//! - A leader has the lease while its messages arrive *and* this member's read index rounds complete. The second
//!   condition replaces a leader that can send heartbeats but has no quorum, or accepts no connections.
//! - A candidate has it for the length of an election, which grows while elections have no result.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_storage::types::Vote;
use tokio::time::Instant;

use crate::timing::TimingModel;

/// What this member has seen of the current leader or candidate.
#[derive(Debug)]
pub struct Lease {
    timing: Arc<TimingModel>,
    /// `None` until a leader or candidate has contacted this process.
    holder: Mutex<Option<Holder>>,
}

#[derive(Debug)]
struct Holder {
    /// The holder's Raft vote. Messages with a lower vote come from a deposed leader, and are ignored.
    vote: Vote,
    /// When the election or the leadership transfer began, if one is in progress.
    electing_since: Option<Instant>,
    /// The number of terms that have begun since a read index round last completed.
    unconfirmed_terms: u32,
    heard_at: Instant,
    confirmed_at: Instant,
    /// The heartbeats that wait for this member's disk. The leader sends the next only after the response.
    heartbeats: usize,
    /// When a part of an incomplete append last arrived. On a slow link, it delays all other messages.
    receiving_at: Option<Instant>,
    /// Whether the leader's append stream has closed since its last message.
    is_disconnected: bool,
}

/// Renews the lease for as long as a heartbeat is being handled.
pub(crate) struct HeartbeatGuard<'a>(&'a Lease, Vote);

impl Lease {
    pub(crate) fn new(timing: Arc<TimingModel>) -> Lease {
        Lease { timing, holder: Mutex::default() }
    }

    /// Returns the time until the lease expires, or `None` if it has.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        let (quorum, now, holder) = (self.timing.of_quorum(), Instant::now(), self.lock());
        let holder = holder.as_ref()?;
        let election = quorum.election(holder.unconfirmed_terms.saturating_sub(1));
        let receiving_until = holder.receiving_at.map(|at| at + quorum.stall()).filter(|until| *until > now);
        let expiry = match (holder.electing_since, receiving_until) {
            (Some(since), _) => since + election,
            (None, Some(until)) => until,
            (None, None) => {
                let heard_at = if holder.heartbeats > 0 { now } else { holder.heard_at };
                let lease =
                    self.timing.of_peer(holder.vote.leader_id().node_id).lease(holder.is_disconnected);
                (heard_at + lease).min(holder.confirmed_at + quorum.stall().max(election))
            }
        };
        (expiry > now).then(|| expiry - now)
    }

    /// Records a message of a leader, or a vote for a candidate.
    pub(crate) fn renew(&self, vote: Vote) {
        let (now, mut holder) = (Instant::now(), self.lock());
        match &mut *holder {
            Some(known) if known.vote == vote => (known.heard_at, known.is_disconnected) = (now, false),
            Some(known) if known.vote > vote => {}
            previous => {
                let unconfirmed_terms = previous.as_ref().map_or(1, |known| {
                    known.unconfirmed_terms + u32::from(known.vote.leader_id().term < vote.leader_id().term)
                });
                *previous = Some(Holder {
                    vote,
                    electing_since: (!vote.is_committed()).then_some(now),
                    unconfirmed_terms,
                    heard_at: now,
                    confirmed_at: now,
                    heartbeats: 0,
                    receiving_at: None,
                    is_disconnected: false,
                });
            }
        }
    }

    /// Returns whether this member supports a later leader or candidate than the one with `vote`.
    pub(crate) fn is_superseded(&self, vote: Vote) -> bool {
        self.lock().as_ref().is_some_and(|holder| holder.vote > vote)
    }

    /// Records the arrival of a heartbeat.
    pub(crate) fn heartbeat(&self, vote: Vote) -> HeartbeatGuard<'_> {
        self.renew(vote);
        self.update(vote, |holder| holder.heartbeats += 1);
        HeartbeatGuard(self, vote)
    }

    /// Records a completed read index round, which also shows that the leader is alive.
    pub(crate) fn confirm(&self) {
        if let Some(holder) = &mut *self.lock() {
            (holder.confirmed_at, holder.unconfirmed_terms) = (Instant::now(), 0);
            // A suspended leader of release 0.3 closes its streams, but still serves reads.
            if !holder.is_disconnected {
                holder.heard_at = holder.confirmed_at;
            }
        }
    }

    /// Records that the leader with `vote` is transferring its leadership. It takes no more writes, even if the
    /// transfer fails, so its messages no longer renew the lease.
    pub(crate) fn begin_transfer(&self, vote: Vote) {
        self.renew(vote);
        self.update(vote, |holder| _ = holder.electing_since.get_or_insert_with(Instant::now));
    }

    /// Returns the rest of the lease if the leader with `vote` is handing over to a successor.
    pub(crate) fn remaining_handover(&self, vote: Vote) -> Option<Duration> {
        let hands_over =
            |holder: &Holder| holder.vote > vote || holder.vote == vote && holder.electing_since.is_some();
        let hands_over = self.lock().as_ref().is_some_and(hands_over);
        hands_over.then(|| self.remaining())?
    }

    /// Returns whether a leadership transfer should have completed by now.
    pub(crate) fn is_transfer_overdue(&self) -> bool {
        let is_transferring = |holder: &Holder| holder.vote.is_committed() && holder.electing_since.is_some();
        let is_transferring = self.lock().as_ref().is_some_and(is_transferring);
        is_transferring && self.remaining().is_none()
    }

    /// Records whether an append has arrived in part.
    pub(crate) fn set_receiving(&self, is_receiving: bool) {
        if let Some(holder) = &mut *self.lock() {
            holder.receiving_at = is_receiving.then(Instant::now);
        }
    }

    pub(crate) fn is_receiving(&self) -> bool {
        self.lock().as_ref().is_some_and(|holder| holder.receiving_at.is_some())
    }

    /// Records that the append stream of the leader with `vote` has closed.
    pub(crate) fn disconnect(&self, vote: Vote) {
        self.update(vote, |holder| holder.is_disconnected = true);
    }

    /// Returns the leader's id if its append stream has closed, which suggests that it has crashed.
    pub(crate) fn disconnected_leader(&self) -> Option<u64> {
        let holder = self.lock();
        holder.as_ref().filter(|holder| holder.is_disconnected).map(|holder| holder.vote.leader_id().node_id)
    }

    fn update(&self, vote: Vote, change: impl FnOnce(&mut Holder)) {
        if let Some(holder) = self.lock().as_mut().filter(|holder| holder.vote == vote) {
            change(holder);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Holder>> {
        self.holder.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for HeartbeatGuard<'_> {
    fn drop(&mut self) {
        self.0.update(self.1, |holder| {
            holder.heartbeats -= 1;
            holder.heard_at = Instant::now();
        });
    }
}
