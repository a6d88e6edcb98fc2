//! Forwards session heartbeats (*touches*) to the leader, which acknowledges them after a quorum round.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::error::Error;
use quorate_core::id::{AttachEpoch, MemberId, SessionId};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_storage::types::Vote;
use serde::{Deserialize, Serialize};

use super::Reads;
use super::follower_quorum::FollowerQuorum;
use crate::membership::unavailable;
use crate::membership::voters::Voters;
use crate::peers::Peers;
use crate::peers::messages::{Extension, PeerRequest, PeerResponse, TouchResponse};

/// Receives session heartbeats on the leader. Implementations must not block.
pub trait SessionTouches: Send + Sync + fmt::Debug + 'static {
    /// Records a heartbeat for each session. Returns the sessions whose heartbeats must not be acknowledged,
    /// because their expiry or a record of their silence may be in the log.
    fn touch(&self, sessions: &[(SessionId, AttachEpoch)]) -> Vec<(SessionId, AttachEpoch)>;
}

/// Says in a request who checks the leadership, if the leader is not to.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum CheckedBy {
    Follower,
}

/// Sends session heartbeats to the leader, and receives them there.
pub(crate) struct Touches {
    pub peers: Arc<Peers>,
    pub reads: Arc<Reads>,
    pub follower_quorum: FollowerQuorum,
    pub receiver: Arc<dyn SessionTouches>,
}

impl Touches {
    /// Implements [`crate::Replica::touch`].
    pub async fn touch(&self, sessions: Vec<(SessionId, AttachEpoch)>) -> Result<TouchResponse, Error> {
        let mut leadership = self.peers.node.leadership.clone();
        let leader = leadership.borrow_and_update().leader;
        tokio::select! {
            biased;
            // A deposed leader may never respond, so fail as soon as the leader changes.
            Ok(()) = leadership.changed() => Err(unavailable("the leader changed during the request; retry")),
            touched = self.touch_at(leader, sessions) => touched,
        }
    }

    async fn touch_at(
        &self,
        leader: Option<MemberId>,
        sessions: Vec<(SessionId, AttachEpoch)>,
    ) -> Result<TouchResponse, Error> {
        let timeout = self.peers.timing.of_quorum().quorum_round();
        match leader {
            None => Err(unavailable("cannot renew sessions: no leader is known; retry")),
            Some(leader) if leader == self.peers.node.member => {
                let touched =
                    tokio::time::timeout(timeout, self.touch_on_leader(&sessions, leader.0, None)).await;
                touched.map_err(|_| unavailable("no quorum responded in time; retry"))?
            }
            Some(leader) => self.forward(leader, sessions, timeout).await,
        }
    }

    /// Sends heartbeats to the leader. Its leadership is confirmed from here if that is faster, and otherwise by itself.
    async fn forward(
        &self,
        leader: MemberId,
        sessions: Vec<(SessionId, AttachEpoch)>,
        timeout: Duration,
    ) -> Result<TouchResponse, Error> {
        let own_check = self.follower_quorum.vote_for_own_check(leader).await;
        let confirmations = own_check.map(|vote| self.follower_quorum.ask_voters(leader, vote));
        let touch = PeerRequest::Touch(sessions);
        let response = match own_check {
            Some(vote) => {
                self.peers.call_extended(leader.0, &(touch, (Some(vote), CheckedBy::Follower)), timeout).await
            }
            None => {
                let vote = self.follower_quorum.completing_vote(leader).await;
                self.peers.call_extended(leader.0, &(touch, vote), timeout).await
            }
        };
        match (response.map_err(unavailable)?.0, confirmations) {
            // A leader before release 0.9.0 always checks by itself.
            (PeerResponse::Touch(touched), _) => Ok(touched),
            // The leader's voters count, because this member may not have the latest membership yet.
            (PeerResponse::UnconfirmedTouch(touched, voters), Some(confirmations)) => {
                let is_confirmed = confirmations.reach_quorum(&Voters(voters)).await;
                is_confirmed
                    .then_some(touched)
                    .ok_or_else(|| unavailable("no quorum confirms the leader; retry"))
            }
            (other, _) => Err(unavailable(format!("unexpected response {other:?}"))),
        }
    }

    /// Handles the heartbeats of the member `sender`, as the extension of its request asks.
    pub(crate) async fn serve(
        &self,
        sessions: &[(SessionId, AttachEpoch)],
        sender: u64,
        extension: &Extension,
    ) -> Result<PeerResponse, Error> {
        let Some((Some(vote), CheckedBy::Follower)) = extension.read() else {
            let vote = extension.read().flatten();
            return self.touch_on_leader(sessions, sender, vote).await.map(PeerResponse::Touch);
        };
        let withheld = self.receiver.touch(sessions);
        // The view is read afterwards, so that its index covers any expiry that has made the leader skip a session.
        let view = self
            .follower_quorum
            .view_for(vote)
            .await
            .ok_or_else(|| unavailable("the vote is not this leader's"))?;
        Ok(PeerResponse::UnconfirmedTouch(TouchResponse { index: view.index, withheld }, view.voters.0))
    }

    /// Records session heartbeats on the leader, then confirms its leadership with a quorum.
    async fn touch_on_leader(
        &self,
        sessions: &[(SessionId, AttachEpoch)],
        sender: u64,
        vote: Option<Vote>,
    ) -> Result<TouchResponse, Error> {
        let leading = *self.peers.node.leadership.borrow();
        if leading.leader != Some(self.peers.node.member) {
            return Err(unavailable("this member is not the leader"));
        }
        let withheld = self.receiver.touch(sessions);
        if is_injected(InjectedBug::HeartbeatWithoutQuorum) {
            return Ok(TouchResponse::default());
        }
        // A newer leader starts its timers when it is elected, so there must have been none when the heartbeats arrived.
        let index = match self.follower_quorum.read_index(sender, vote).await {
            Some(index) => index,
            None => self.reads.index().await?,
        };
        // If leadership changed meanwhile, the new leader may have confirmed the read index without having
        // seen these heartbeats.
        if *self.peers.node.leadership.borrow() != leading {
            return Err(unavailable("the leader changed during the request; retry"));
        }
        Ok(TouchResponse { index, withheld })
    }
}
