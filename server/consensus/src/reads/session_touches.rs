//! Forwards session heartbeats (*touches*) to the leader, which acknowledges them after a quorum round.

use std::fmt;
use std::sync::Arc;

use quorate_core::error::Error;
use quorate_core::id::{AttachEpoch, MemberId, SessionId};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_storage::types::Vote;

use super::Reads;
use super::pair_quorum::PairQuorum;
use crate::membership::unavailable;
use crate::peers::Peers;
use crate::peers::messages::{PeerRequest, PeerResponse, TouchResponse};

/// Receives session heartbeats on the leader. Implementations must not block.
pub trait SessionTouches: Send + Sync + fmt::Debug + 'static {
    /// Records a heartbeat for each session. Returns the sessions whose heartbeats must not be acknowledged,
    /// because their expiry or a record of their silence may be in the log.
    fn touch(&self, sessions: &[(SessionId, AttachEpoch)]) -> Vec<(SessionId, AttachEpoch)>;
}

/// Sends session heartbeats to the leader, and receives them there.
pub(crate) struct Touches {
    pub peers: Arc<Peers>,
    pub reads: Arc<Reads>,
    pub pair: PairQuorum,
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
            Some(leader) => {
                let request = (PeerRequest::Touch(sessions), self.pair.own_vote(leader).await);
                let (response, _) =
                    self.peers.call_extended(leader.0, &request, timeout).await.map_err(unavailable)?;
                match response {
                    PeerResponse::Touch(touched) => Ok(touched),
                    other => Err(unavailable(format!("unexpected response {other:?}"))),
                }
            }
        }
    }

    /// Records session heartbeats on the leader, then confirms its leadership with a quorum.
    pub(crate) async fn touch_on_leader(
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
        let index = match self.pair.read_index(sender, vote).await {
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
