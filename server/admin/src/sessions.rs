//! Closes sessions for operators, and collects the details that are not replicated: the client's identities and
//! the time since its last heartbeat.

use std::collections::BTreeMap;

pub use quorate_consensus::peers::messages::SessionDetails;
use quorate_consensus::peers::messages::{PeerRequest, PeerResponse};
use quorate_coordination::Coordinator;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::{CloseReason, Operation};
use quorate_proto::v1;
use quorate_state::client_memory::client_of;
use quorate_state::load::client_name;

/// Inspects and closes any client's session.
#[derive(Clone, Debug)]
pub struct SessionAdmin {
    coordinator: Coordinator,
}

impl SessionAdmin {
    pub(crate) fn new(coordinator: Coordinator) -> SessionAdmin {
        SessionAdmin { coordinator }
    }

    /// Closes any client's session without its password, and returns the zxid of the close.
    ///
    /// # Errors
    /// The same as [`Writes::write`](quorate_coordination::Writes::write).
    pub async fn force_close(&self, session: SessionId) -> Result<Zxid, Error> {
        let operation = Operation::CloseSession { session, reason: CloseReason::ByOperator };
        let client = client_name(&self.coordinator.local().last_identities(session));
        let reply = self.coordinator.writes().write(vec![Identity::superuser()], operation, None).await?;
        reply.result?;
        tracing::info!(%session, client, "an operator has closed a session");
        Ok(reply.zxid)
    }

    /// Returns this member's local details of the sessions.
    pub(super) fn own_details(&self, sessions: &[SessionId]) -> BTreeMap<SessionId, SessionDetails> {
        let identities = self.coordinator.local().identities_of(sessions);
        let facts = |(session, identities): (&SessionId, Vec<Identity>)| {
            let silence = self.coordinator.sessions().idle_time(*session);
            let silent_ms = silence.map(|silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX));
            (*session, SessionDetails { identities, silent_ms })
        };
        sessions.iter().zip(identities).map(facts).collect()
    }

    /// Describes the client of each session. For one that is not connected, this is its latest connection.
    pub async fn clients(&self, sessions: Vec<SessionId>) -> Vec<v1::SessionClient> {
        let details = self.details(sessions.clone()).await;
        let describe = |session: SessionId| {
            let SessionDetails { mut identities, silent_ms } =
                details.get(&session).cloned().unwrap_or_default();
            let is_connected = !identities.is_empty();
            if !is_connected {
                identities = self.coordinator.local().last_identities(session);
            }
            let address = client_of(&identities).map(|address| address.to_string()).unwrap_or_default();
            let others = identities.iter().filter(|identity| identity.scheme != "ip");
            let identities = others.map(Identity::public_name).collect();
            v1::SessionClient { address, identities, is_connected, idle_ms: silent_ms }
        };
        sessions.into_iter().map(describe).collect()
    }

    /// Collects and merges the details of the sessions from all members. Members that time out are skipped.
    pub async fn details(&self, sessions: Vec<SessionId>) -> BTreeMap<SessionId, SessionDetails> {
        let mut known = self.own_details(&sessions);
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
