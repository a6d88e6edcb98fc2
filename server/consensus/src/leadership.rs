//! Tracks the current leader, and transfers leadership away from this member.

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_runtime::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::membership::IfHealthy;
use crate::messages::{PeerRequest, PeerResponse};
use crate::{Inner, QuorateRaft, Replica, membership};

/// The current leader and term, as known to this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// The current term.
    pub term: u64,
}

impl Replica {
    /// Subscribes to leader changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Returns the best successor of the leader: of the voters that are nearly caught up, the one with the shortest
    /// round trip and sync time.
    pub async fn best_successor(&self) -> Result<MemberId, Error> {
        let (leader, own) = (self.inner.leadership.borrow().leader, self.inner.member);
        let followers = self.inner.voters().into_iter().map(MemberId).filter(|voter| Some(*voter) != leader);
        let statuses = followers.map(|voter| async move {
            if voter == own {
                return Some(self.inner.own_status());
            }
            match self.inner.query_member(voter.0, &PeerRequest::Status).await {
                Ok(PeerResponse::Status(status)) => Some(*status),
                Ok(_) | Err(_) => None,
            }
        });
        let statuses: Vec<_> = join_all(statuses).await.into_iter().flatten().collect();
        let last = statuses.iter().map(|status| status.last_log_index).max().unwrap_or(0);
        // A follower with a stalled disk reports its status, but acknowledges no heartbeats.
        let responding = self.inner.responding_followers();
        let best = statuses.iter().min_by_key(|status| {
            let lags = status.last_log_index + membership::PROMOTE_LAG_MAX < last;
            let delay = if status.member == own.0 {
                self.timing().own_sync().unwrap_or_default()
            } else {
                self.timing().of_peer(status.member).append()
            };
            (!responding.contains(&status.member), lags, delay)
        });
        best.map(|status| MemberId(status.member)).ok_or_else(|| {
            Error::new(
                ErrorKind::Unavailable,
                "cannot transfer leadership: no voter other than the leader responds",
            )
        })
    }

    /// Waits until `member` is known to lead, and returns its term. Returns `None` after a timeout.
    pub async fn wait_for_leader(&self, member: MemberId) -> Option<u64> {
        let known = self.inner.wait_for_successor(member.0, |known| known.leader == Some(member)).await;
        known.map(|known| known.term)
    }

    /// Gives up the leadership and any further campaign, because this member is about to stop.
    pub async fn retire(&self) {
        self.inner.campaign.retire();
        let term = self.inner.leadership.borrow().term;
        self.transfer_leadership_away().await;
        if self.inner.leadership.borrow().term > term {
            let _ = timeout(self.timing().of_quorum().stall(), self.drain_proposals()).await;
        }
    }

    /// Waits until the queued commands, which include other members', have had time to reach the leader.
    async fn drain_proposals(&self) -> Result<(), Error> {
        let mut backoff = Backoff::default();
        while self.proposal_queue_depth() > 0 {
            backoff.wait().await;
        }
        self.read_barrier().await
    }

    /// If this member is the leader, transfers leadership to its best successor.
    pub async fn transfer_leadership_away(&self) {
        if self.inner.leadership.borrow().leader != Some(self.inner.member) {
            return;
        }
        let best = self.best_successor().await.ok().map(|member| member.0);
        if let Some(to) = best {
            let change = membership::MembershipChange::Transfer { to };
            if let Err(error) = self.inner.change_membership_on_leader(change, IfHealthy::Reject).await {
                tracing::warn!(%error, to, "leadership transfer failed; the remaining members will hold an election");
            }
        }
    }
}

impl Inner {
    /// Transfers this member's leadership to the voter `to`, and waits for the result of the election.
    pub(crate) async fn transfer_leadership(&self, to: u64) -> Result<(), Error> {
        self.check_transfer_target(to).await?;
        let term = self.leadership.borrow().term;
        // Pause the proposer before Raft starts to reject its entries. They share a thread, so none is half submitted.
        let lease = self.lease.clone();
        let paused = self.raft.with_raft_state(move |state| {
            if state.server_state.is_leader() {
                lease.begin_transfer(*state.vote_ref());
            }
        });
        let triggered = async {
            paused.await?;
            self.raft.trigger().transfer_leader(to).await
        };
        triggered.await.map_err(|error| Error::new(ErrorKind::Unavailable, error.to_string()))?;
        let elected = self.wait_for_successor(to, |known| known.term > term).await;
        let detail = match elected.and_then(|known| known.leader) {
            Some(MemberId(leader)) if leader == to => return Ok(()),
            Some(MemberId(leader)) => format!("member {leader} won the election instead of member {to}"),
            None => format!("member {to} did not become the leader in time"),
        };
        Err(Error::new(ErrorKind::OutcomeUnknown, format!("{detail}; run: quorate cluster status")))
    }

    /// Waits for a leader that `is_awaited` accepts, during a transfer to `to`. Returns `None` after a timeout.
    async fn wait_for_successor(
        &self,
        to: u64,
        is_awaited: impl Fn(Leadership) -> bool,
    ) -> Option<Leadership> {
        let elected = async {
            let mut backoff = Backoff::default();
            loop {
                let mut known = *self.leadership.borrow();
                // This member learns of a new term only after storing it, so with a stalled disk it must ask.
                if self.timing.disk_stall().is_some()
                    && let Ok(PeerResponse::Status(status)) =
                        self.query_member(to, &PeerRequest::Status).await
                {
                    known = Leadership { leader: status.leader.map(MemberId), term: status.term };
                }
                if known.leader.is_some() && is_awaited(known) {
                    return known;
                }
                backoff.wait().await;
            }
        };
        timeout(self.timing.of_quorum().new_leader(), elected).await.ok()
    }
}

/// Publishes leader changes from openraft's metrics as [`Leadership`] values.
pub(crate) async fn follow_leadership(raft: QuorateRaft, sender: watch::Sender<Leadership>) {
    let mut metrics = raft.server_metrics();
    loop {
        let now = {
            let metrics = metrics.borrow_watched();
            let term = metrics.vote.leader_id().term;
            Leadership { leader: metrics.current_leader.map(MemberId), term }
        };
        sender.send_if_modified(|known| {
            let is_new = *known != now;
            if let Some(leader) = now.leader
                && is_new
            {
                tracing::info!(%leader, term = now.term, "a leader was elected");
            }
            *known = now;
            is_new
        });
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
