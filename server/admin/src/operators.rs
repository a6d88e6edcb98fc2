//! What operators do to a running cluster: let another member lead, and end sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::acl::Identity;
use quorate_core::command::{CloseReason, Operation};
use quorate_core::error::Error;
use quorate_core::id::{MemberId, SessionId, Zxid};
use tokio::time::timeout;

use crate::ClusterAdmin;
use quorate_consensus::membership::MembershipChange;
pub use quorate_consensus::session_details::SessionFacts;

/// An election takes less than one of them.
const ELECTION: Duration = Duration::from_secs(5);

impl ClusterAdmin {
    /// Lets a member lead, or the follower that has the most of the log. Returns who is to lead, and the term.
    ///
    /// # Errors
    /// Why the leadership stays where it is.
    pub async fn transfer(&self, to: Option<u64>) -> Result<(u64, u64), Error> {
        let replica = self.coordinator.replica();
        let to = match to {
            Some(to) => to,
            None => replica.furthest_follower().await?.0,
        };
        replica.change_membership(MembershipChange::Transfer { to }).await?;
        let mut leadership = replica.leadership();
        let moved = leadership.wait_for(|now| now.leader == Some(MemberId(to)));
        let term = match timeout(ELECTION, moved).await {
            Ok(Ok(now)) => now.term,
            _ => replica.own_status().term,
        };
        Ok((to, term))
    }

    /// Returns what the members together know of these sessions, beside the state.
    pub async fn session_facts(&self, sessions: Vec<SessionId>) -> BTreeMap<SessionId, SessionFacts> {
        self.coordinator.replica().ask_sessions(sessions).await
    }

    /// Ends a session, whosoever it is. Returns the transaction.
    ///
    /// # Errors
    /// As any write's.
    pub async fn end_session(&self, session: SessionId) -> Result<Zxid, Error> {
        let operation = Operation::CloseSession { session, reason: CloseReason::ByOperator };
        let reply = self.coordinator.write(vec![Identity::superuser()], operation, None).await?;
        reply.result?;
        Ok(reply.zxid)
    }
}
