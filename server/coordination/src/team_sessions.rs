//! Charges a session to a team when its client logs in after opening it, as ZooKeeper's clients do.

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_core::operations::command::{CloseReason, Operation};

use crate::Sessions;

impl Sessions {
    /// Charges a session that has no team yet to that of `identities`, if they have one.
    ///
    /// # Errors
    /// The connection must end after any error. If the team has reached its limit, so does the session.
    pub(super) async fn charge_to_team(
        &self,
        session: SessionId,
        identities: &[Identity],
    ) -> Result<(), Error> {
        let uncharged = self.local.with_state(|state| {
            state.access().team_of(identities)?;
            state.session(session).filter(|_| state.team_of_session(session).is_none())
        });
        let Some(view) = uncharged else { return Ok(()) };
        // As in apply, the limit does not end a session that already has ephemeral nodes.
        let mut charged = if view.ephemerals == 0 { self.local.admit_session(identities) } else { Ok(()) };
        if charged.is_ok() {
            let reply =
                self.writes.write(identities.to_vec(), Operation::ChargeSession { session }, None).await;
            // Charging twice is harmless, so the client can reconnect whatever the outcome was.
            charged =
                reply.map_err(|error| Error::new(ErrorKind::Unavailable, error.detail))?.result.map(drop);
        }
        charged.inspect_err(|_| self.reject_uncharged(session))
    }

    /// Ends a session whose login has met a limit of its team, unless it is charged already or holds something. Its
    /// client would otherwise keep it alive by reconnecting.
    pub fn reject_uncharged(&self, session: SessionId) {
        let is_new = self.local.with_state(|state| {
            state.team_of_session(session).is_none()
                && state.session(session).is_some_and(|view| view.ephemerals == 0)
        });
        if is_new {
            self.metrics.sessions_rejected.inc();
            let close = Operation::CloseSession { session, reason: CloseReason::OverBudget };
            // If the proposal fails, the client's next login repeats it.
            let _ = self.writes.propose_without_waiting(close);
        }
    }
}
