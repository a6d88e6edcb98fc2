//! Forwards session heartbeats (*touches*) to the leader, which acknowledges them after a quorum round.

use std::fmt;
use std::time::Duration;

use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, MemberId, SessionId};
use quorate_core::injected_bugs::{InjectedBug, is_injected};

use crate::messages::{PeerRequest, PeerResponse, TouchResponse};
use crate::{Inner, Replica};

/// Receives session heartbeats on the leader. Implementations must not block.
pub trait SessionTouches: Send + Sync + fmt::Debug + 'static {
    /// Records a heartbeat for each session. Returns the sessions that are already being expired: their
    /// heartbeats must not be acknowledged, because the expiry may still commit.
    fn touch(&self, sessions: &[(SessionId, AttachEpoch)]) -> Vec<(SessionId, AttachEpoch)>;

    /// Returns the time since the session's last heartbeat.
    fn idle_time(&self, session: SessionId) -> Option<Duration>;
}

impl Replica {
    /// Sends session heartbeats to the leader. Returns after the leader has recorded them and then confirmed
    /// its leadership with a quorum.
    ///
    /// Before acknowledging a heartbeat to its client, the caller must:
    /// 1. wait until this member has applied the log index in the response;
    /// 2. check that the session is still attached to the same connection;
    /// 3. check that the session is not in the response's `ending` list, which names the expiring sessions.
    ///
    /// # Errors
    /// `Unavailable` if there is no leader or quorum, or the leader changed. The caller may retry.
    pub async fn touch(&self, sessions: Vec<(SessionId, AttachEpoch)>) -> Result<TouchResponse, Error> {
        let mut leadership = self.inner.leadership.clone();
        let leader = leadership.borrow_and_update().leader;
        tokio::select! {
            biased;
            // A deposed leader may never respond, so fail as soon as the leader changes.
            Ok(()) = leadership.changed() => {
                Err(Error::new(ErrorKind::Unavailable, "the leader changed during the request; retry"))
            }
            touched = self.inner.touch_at(leader, sessions) => touched,
        }
    }
}

impl Inner {
    async fn touch_at(
        &self,
        leader: Option<MemberId>,
        sessions: Vec<(SessionId, AttachEpoch)>,
    ) -> Result<TouchResponse, Error> {
        let timeout = self.timing.of_quorum().quorum_round();
        match leader {
            None => {
                Err(Error::new(ErrorKind::Unavailable, "cannot renew sessions: no leader is known; retry"))
            }
            Some(leader) if leader == self.member => {
                let touched = tokio::time::timeout(timeout, self.touch_on_leader(&sessions)).await;
                touched
                    .map_err(|_| Error::new(ErrorKind::Unavailable, "no quorum responded in time; retry"))?
            }
            Some(MemberId(leader)) => self
                .call_member(leader, &PeerRequest::Touch(sessions), timeout)
                .await
                .map_err(|error| Error::new(ErrorKind::Unavailable, error.to_string()))
                .and_then(|response| match response {
                    PeerResponse::Touch(touched) => Ok(touched),
                    other => {
                        Err(Error::new(ErrorKind::Unavailable, format!("unexpected response {other:?}")))
                    }
                }),
        }
    }

    /// Records session heartbeats on the leader, then confirms its leadership with a quorum.
    pub(crate) async fn touch_on_leader(
        &self,
        sessions: &[(SessionId, AttachEpoch)],
    ) -> Result<TouchResponse, Error> {
        let unavailable = |why| Error::new(ErrorKind::Unavailable, why);
        let leading = *self.leadership.borrow();
        if leading.leader != Some(self.member) {
            return Err(unavailable("this member is not the leader"));
        }
        let ending = self.touches.touch(sessions);
        if is_injected(InjectedBug::HeartbeatWithoutQuorum) {
            return Ok(TouchResponse::default());
        }
        // The heartbeats count only if this member is still the leader *after* recording them.
        let index = self.barrier.index().await?;
        // If leadership changed meanwhile, the new leader may have confirmed the read index without having
        // seen these heartbeats.
        if *self.leadership.borrow() != leading {
            return Err(unavailable("the leader changed during the request; retry"));
        }
        Ok(TouchResponse { index, ending })
    }
}
