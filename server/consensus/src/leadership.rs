//! Tracks the current leader, and transfers leadership away from this member.

use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use tokio::sync::watch;

use crate::membership::IfHealthy;
use crate::messages::{PeerRequest, PeerResponse};
use crate::{QuorateRaft, Replica, membership};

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

    /// Returns the voter with the highest last log index, excluding the leader.
    pub async fn furthest_follower(&self) -> Result<MemberId, Error> {
        let leader = self.inner.leadership.borrow().leader;
        let mut best: Option<(u64, MemberId)> = None;
        for member in self.members().into_iter().filter(|member| member.is_voter && Some(member.id) != leader)
        {
            let last = if member.id == self.inner.member {
                Some(self.inner.own_status().last_log_index)
            } else {
                match self.inner.query_member(member.id.0, &PeerRequest::Status).await {
                    Ok(PeerResponse::Status(status)) => Some(status.last_log_index),
                    Ok(_) | Err(_) => None,
                }
            };
            if let Some(last) = last
                && best.is_none_or(|(ahead, _)| last > ahead)
            {
                best = Some((last, member.id));
            }
        }
        best.map(|(_, member)| member).ok_or_else(|| {
            Error::new(
                ErrorKind::Unavailable,
                "cannot transfer leadership: no voter other than the leader responds",
            )
        })
    }

    /// If this member is the leader, transfers leadership to the most up-to-date reachable voter.
    pub async fn transfer_leadership_away(&self) {
        if self.inner.leadership.borrow().leader != Some(self.inner.member) {
            return;
        }
        let best = self.furthest_follower().await.ok().map(|member| member.0);
        if let Some(to) = best {
            let change = membership::MembershipChange::Transfer { to };
            if let Err(error) = self.inner.change_membership_on_leader(change, IfHealthy::Reject).await {
                tracing::warn!(%error, to, "leadership transfer failed; the remaining members will hold an election");
            }
        }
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
