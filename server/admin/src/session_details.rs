//! Collects session details that are not replicated, for operators: the client's identities and the time
//! since its last heartbeat.

use std::collections::BTreeMap;

use quorate_consensus::peers::messages::{PeerRequest, PeerResponse, SessionDetails};
use quorate_core::access::acl::Identity;
use quorate_core::id::SessionId;

use crate::ClusterAdmin;

impl ClusterAdmin {
    /// Returns this member's local details of the sessions.
    pub(super) fn own_session_details(&self, sessions: &[SessionId]) -> BTreeMap<SessionId, SessionDetails> {
        let identities = self.coordinator.local().identities_of(sessions);
        let facts = |(session, identities): (&SessionId, Vec<Identity>)| {
            let silence = self.coordinator.sessions().idle_time(*session);
            let silent_ms = silence.map(|silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX));
            (*session, SessionDetails { identities, silent_ms })
        };
        sessions.iter().zip(identities).map(facts).collect()
    }

    /// Collects and merges the details of the sessions from all members. Members that time out are skipped.
    pub async fn session_details(&self, sessions: Vec<SessionId>) -> BTreeMap<SessionId, SessionDetails> {
        let mut known = self.own_session_details(&sessions);
        let request = PeerRequest::Sessions(sessions);
        let others = self
            .coordinator
            .replica()
            .members()
            .into_iter()
            .filter(|member| member.id != self.coordinator.member());
        let pending = others.map(|member| self.coordinator.replica().peers().query(member.id.0, &request));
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
