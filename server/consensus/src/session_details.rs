//! Collects session details that are not replicated, for operators: the client's identities and the time
//! since its last heartbeat.

use std::collections::BTreeMap;

use quorate_core::access::acl::Identity;
use quorate_core::id::SessionId;
use serde::{Deserialize, Serialize};

use crate::messages::{PeerRequest, PeerResponse};
use crate::{Inner, Replica};

/// The details of a session that are not replicated, and must be collected from the members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionDetails {
    /// The client's authenticated identities, as reported by the member that it is connected to.
    pub identities: Vec<Identity>,
    /// The time since the leader last received a heartbeat for the session, in milliseconds.
    pub silent_ms: Option<u64>,
}

impl Inner {
    /// Returns this member's local details of the sessions.
    pub(super) fn session_details(&self, sessions: &[SessionId]) -> BTreeMap<SessionId, SessionDetails> {
        let is_leader = self.leadership.borrow().leader.is_some_and(|leader| leader == self.member);
        let identities = self.local.identities_of(sessions);
        let facts = |(session, identities): (&SessionId, Vec<Identity>)| {
            let silence = self.touches.idle_time(*session).filter(|_| is_leader);
            let silent_ms = silence.map(|silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX));
            (*session, SessionDetails { identities, silent_ms })
        };
        sessions.iter().zip(identities).map(facts).collect()
    }
}

impl Replica {
    /// Collects and merges the details of the sessions from all members. Members that time out are skipped.
    pub async fn fetch_session_details(
        &self,
        sessions: Vec<SessionId>,
    ) -> BTreeMap<SessionId, SessionDetails> {
        let mut known = self.inner.session_details(&sessions);
        let request = PeerRequest::Sessions(sessions);
        let others = self.members().into_iter().filter(|member| member.id != self.inner.member);
        let pending = others.map(|member| self.inner.query_member(member.id.0, &request));
        for response in futures_util::future::join_all(pending).await {
            let Ok(PeerResponse::Sessions(theirs)) = response else { continue };
            for (session, facts) in theirs {
                let known = known.entry(session).or_default();
                known.silent_ms = known.silent_ms.or(facts.silent_ms);
                if known.identities.is_empty() {
                    known.identities = facts.identities;
                }
            }
        }
        known
    }
}
