//! The exactly-once invariant: each write of a session takes effect once, in the order of the writes'
//! sequence numbers.
//!
//! A write from a replaced connection must not take effect. Such a write is recognised by its outdated epoch,
//! a number that changes whenever the session is resumed on a new connection.

use std::collections::BTreeMap;

use quorate_core::id::{AttachEpoch, SessionId, WriteNumber};
use quorate_core::operations::command::{Command, Origin};
use quorate_core::operations::reply::{WriteReply, WriteResult};
use quorate_core::state::{Applied, CommandOutcome};

/// The current epoch and the last applied write number of each session.
#[derive(Debug, Default)]
pub struct ExactlyOnce {
    sessions: BTreeMap<SessionId, (AttachEpoch, WriteNumber)>,
}

impl ExactlyOnce {
    /// Records a command that the state machine has applied. Fails if it shows that a session's write took
    /// effect twice, out of order, or from a connection that has been replaced. Must be called in log order.
    pub fn applied(&mut self, command: &Command, applied: &Applied) -> Result<(), String> {
        let outcome = match (&command.origin, &applied.outcome) {
            (Origin::Session { session, epoch, number, .. }, CommandOutcome::Reply(_)) => {
                self.took_effect(*session, *epoch, *number)
            }
            (Origin::Call { .. }, CommandOutcome::Reply(WriteReply { result: Ok(result), .. })) => {
                if let WriteResult::SessionOpened(attached) | WriteResult::Attached(attached) = result {
                    let known = self.sessions.entry(attached.session).or_default();
                    known.0 = attached.epoch;
                    if known.1 != attached.last_applied {
                        return Err(format!(
                            "session {} was attached with last applied write {}, expected {}",
                            attached.session, attached.last_applied.0, known.1.0
                        ));
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        };
        if let Some(session) = applied.ended_session {
            self.sessions.remove(&session);
        }
        outcome
    }

    fn took_effect(
        &mut self,
        session: SessionId,
        epoch: AttachEpoch,
        number: WriteNumber,
    ) -> Result<(), String> {
        let Some((attached, last)) = self.sessions.get_mut(&session) else {
            return Err(format!(
                "write {} of session {session} was applied, but the session is not open",
                number.0
            ));
        };
        if number != last.next() {
            return Err(format!(
                "write {} of session {session} was applied directly after write {}",
                number.0, last.0
            ));
        }
        *last = number;
        if epoch != *attached {
            return Err(format!(
                "write {} of session {session} was applied under epoch {}, but the current epoch is {}",
                number.0, epoch.0, attached.0
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::{MemberId, Zxid};
    use quorate_core::operations::command::Operation;
    use quorate_core::operations::reply::Attachment;

    const SESSION: SessionId = SessionId(9);

    fn apply(invariant: &mut ExactlyOnce, origin: Origin, result: WriteResult) -> Result<(), String> {
        let command = Command { origin, identities: [].into(), operation: Operation::DigestMark };
        let outcome = CommandOutcome::Reply(WriteReply { zxid: Zxid(1), result: Ok(result) });
        let applied = Applied { zxid: Zxid(1), outcome, changes: Vec::new(), ended_session: None };
        invariant.applied(&command, &applied)
    }

    fn attach(invariant: &mut ExactlyOnce, epoch: u64, last: u64) -> Result<(), String> {
        let attachment = Attachment {
            session: SESSION,
            password: [0; 16],
            timeout_ms: 4000,
            epoch: AttachEpoch(epoch),
            last_applied: WriteNumber(last),
        };
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
        apply(invariant, origin, WriteResult::Attached(attachment))
    }

    fn write(invariant: &mut ExactlyOnce, epoch: u64, number: u64) -> Result<(), String> {
        let (number, acknowledged) = (WriteNumber(number), WriteNumber(0));
        let origin = Origin::Session { session: SESSION, epoch: AttachEpoch(epoch), number, acknowledged };
        apply(invariant, origin, WriteResult::Done)
    }

    #[test]
    fn duplicate_reordered_and_stale_epoch_writes_are_detected() {
        let mut invariant = ExactlyOnce::default();
        assert!(attach(&mut invariant, 1, 0).is_ok());
        assert!(write(&mut invariant, 1, 1).is_ok());
        assert!(write(&mut invariant, 1, 1).is_err(), "duplicate write");
        assert!(write(&mut invariant, 1, 3).is_err(), "gap in the write numbers");
        assert!(attach(&mut invariant, 2, 0).is_err(), "the attachment omits an applied write");
        assert!(attach(&mut invariant, 3, 1).is_ok());
        assert!(write(&mut invariant, 2, 2).is_err(), "write under a stale epoch");
        assert!(write(&mut ExactlyOnce::default(), 1, 1).is_err(), "write without an open session");
    }
}
