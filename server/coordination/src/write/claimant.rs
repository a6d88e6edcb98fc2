//! The writes that a member makes for the claims of one connection.

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, MemberId, SessionId};
use quorate_core::operations::command::{Operation, Origin};
use quorate_state::local_state::CallResult;
use quorate_state::sessions::outbox::Outbox;
use tokio::sync::Semaphore;

use crate::Writes;
use crate::connection::Connection;

/// The maximum number of a connection's writes for claims that are on their way to the log. Further ones wait.
const IN_FLIGHT_MAX: usize = 1024;

/// A connection whose session has claims.
#[derive(Debug)]
pub(crate) struct Claimant {
    pub(super) session: SessionId,
    epoch: AttachEpoch,
    outbox: Outbox,
    in_flight: Semaphore,
}

impl Claimant {
    pub(crate) fn of(connection: &Connection) -> Claimant {
        Claimant {
            session: connection.attachment.session,
            epoch: connection.attachment.epoch,
            outbox: connection.closer.clone(),
            in_flight: Semaphore::new(IN_FLIGHT_MAX),
        }
    }

    pub(super) fn origin(&self, member: MemberId, ticket: u64) -> Origin {
        Origin::Claim { session: self.session, epoch: self.epoch, member, ticket }
    }

    /// Commits an admitted write. If it fails, it has had no effect.
    pub(super) async fn write(
        &self,
        writes: &Writes,
        identities: Vec<Identity>,
        operation: Operation,
    ) -> CallResult {
        // Apply makes the same check. This one keeps retries out of the log.
        writes.local.with_state(|state| state.check_first_ephemeral(self.session))?;
        let _permit = self.in_flight.acquire().await;
        while !self.outbox.is_closed() {
            match writes.call(writes.next_ticket(), identities.clone(), operation.clone(), None, None).await {
                // The write was lost, and a later one has overtaken its resent copy. Retry it with a new ticket.
                Ok(reply)
                    if reply
                        .result
                        .as_ref()
                        .is_err_and(|error| error.kind == ErrorKind::RuntimeInconsistency) => {}
                // Attaching the session again settles the outcome.
                Err(error) if error.kind == ErrorKind::OutcomeUnknown => {
                    self.outbox.close(Error::new(
                        ErrorKind::Unavailable,
                        "a write for a claim did not complete; reconnect",
                    ));
                }
                outcome => return outcome,
            }
        }
        // The connection has ended, which cancels the caller.
        std::future::pending().await
    }
}
