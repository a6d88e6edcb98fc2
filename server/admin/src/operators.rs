//! Operator commands for a running cluster: transferring leadership, and closing sessions.

use quorate_consensus::membership::MembershipChange;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::{MemberId, SessionId, Zxid};
use quorate_core::operations::command::{CloseReason, Operation};
use quorate_state::load::client_name;

use crate::ClusterAdmin;
pub use quorate_consensus::peers::messages::SessionDetails;

impl ClusterAdmin {
    /// Transfers leadership to member `to`, or by default to the best successor. Returns the
    /// target's id and the term.
    ///
    /// # Errors
    /// The reason why leadership could not be transferred.
    pub async fn transfer(&self, to: Option<u64>) -> Result<(u64, u64), Error> {
        let replica = self.coordinator.replica();
        let to = match to {
            Some(to) => to,
            None => replica.membership().best_successor().await?.0,
        };
        replica.membership().change(MembershipChange::Transfer { to }).await?;
        let term = replica
            .membership()
            .wait_for_leader(MemberId(to))
            .await
            .unwrap_or_else(|| replica.own_status().term);
        Ok((to, term))
    }

    /// Closes any client's session without its password, and returns the zxid of the close.
    ///
    /// # Errors
    /// The same as [`Writes::write`](quorate_coordination::Writes::write).
    pub async fn force_close_session(&self, session: SessionId) -> Result<Zxid, Error> {
        let operation = Operation::CloseSession { session, reason: CloseReason::ByOperator };
        let client = client_name(&self.coordinator.local().last_identities(session));
        let reply = self.coordinator.writes().write(vec![Identity::superuser()], operation, None).await?;
        reply.result?;
        tracing::info!(%session, client, "an operator has closed a session");
        Ok(reply.zxid)
    }
}
