//! Limits the number of sessions and the bytes of their cached replies, for each client and in total.
//! Connection limits are not enough, because sessions and cached replies outlive their connections.
//!
//! A session's owner is the client IP address that opened it. That address is recorded in the Raft log, so
//! every member counts the client's sessions across the whole cluster. A session that was loaded from a
//! checkpoint or a snapshot has no owner until its next write, and counts only towards the total number.
//!
//! The limits are checked before a command is proposed, so the commands in flight can exceed them.

use std::net::IpAddr;

use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, WriteNumber};
use quorate_core::operations::command::{Command, Origin};
use quorate_core::operations::reply::{WriteReply, WriteResult};
use quorate_core::state::{Applied, CommandOutcome, State};
use quorate_runtime::pool::{Exhausted, Pool, Reservation};
use rustc_hash::FxHashMap;

use super::LocalState;
use crate::client_memory::{client_of, client_share};

/// The bytes budgeted for one session. The cluster's session limit is the `client_memory_mb` setting, in
/// bytes, divided by this value.
const MEMORY_PER_SESSION: usize = 4 << 10;
/// The total size of all cached replies is limited to the `client_memory_mb` setting divided by this number.
const REPLY_MEMORY_DIVISOR: usize = 4;
/// The size of a session's cached replies is rounded down to a multiple of this many bytes, so that most
/// writes need not update the usage totals.
const REPLY_STEP_BYTES: usize = 1 << 10;
/// The maximum number of writes per session whose replies the client has not acknowledged yet. This limit
/// applies only while the cached replies exceed their memory limit. Further writes are then rejected.
const UNACKNOWLEDGED_MAX: u64 = 8;

/// Tracks the number of sessions and the bytes of cached replies for each client IP address. The default
/// value enforces no limits.
#[derive(Debug, Default)]
pub(super) struct SessionOwners {
    sessions: FxHashMap<SessionId, Owned>,
    slots: Pool,
    reply_bytes: Pool,
}

#[derive(Debug)]
struct Owned {
    slot: Reservation,
    reply_bytes: Reservation,
    /// The identities of the latest connection, for operators. A connection only ever gains identities.
    identities: Vec<Identity>,
}

impl LocalState {
    /// Checks that a caller may open another session. Admins always may.
    ///
    /// # Errors
    /// `Overloaded` if the caller's address or the cluster has reached a limit.
    pub fn admit_session(&self, identities: &[Identity]) -> Result<(), Error> {
        let Some(client) = client_of(identities) else { return Ok(()) };
        let state = self.state();
        let sessions = usize::try_from(state.counts().sessions).unwrap_or(usize::MAX);
        match self.lock().owners.check_open(client, sessions) {
            Err(_) if state.has_role(identities, Role::Admin) => Ok(()),
            admitted => admitted,
        }
    }

    /// Returns the identities with which a session last connected or wrote, on any member. Empty if that was before
    /// this member's checkpoint.
    pub fn last_identities(&self, session: SessionId) -> Vec<Identity> {
        self.lock().owners.sessions.get(&session).map(|owned| owned.identities.clone()).unwrap_or_default()
    }
}

impl SessionOwners {
    /// Sets the limits on sessions and cached replies. `bytes` is the `client_memory_mb` setting, in bytes.
    pub(super) fn limit(&mut self, bytes: usize) {
        [self.slots, self.reply_bytes] = [bytes / MEMORY_PER_SESSION, bytes / REPLY_MEMORY_DIVISOR]
            .map(|limit| Pool::new(limit, client_share(limit)));
    }

    /// Updates the usage totals after a command has opened a session, cached a reply or ended a session.
    pub(super) fn record(&mut self, state: &State, command: &Command, applied: &Applied) {
        match (applied.ended_session, &command.origin, &applied.outcome) {
            (Some(session), ..) => drop(self.sessions.remove(&session)),
            (None, Origin::Session { session, .. }, CommandOutcome::Reply(_)) => {
                self.charge(*session, &command.identities, state.cached_reply_bytes(*session));
            }
            (
                None,
                _,
                CommandOutcome::Reply(WriteReply { result: Ok(WriteResult::SessionOpened(opened)), .. }),
            ) => self.charge(opened.session, &command.identities, 0),
            (
                None,
                _,
                CommandOutcome::Reply(WriteReply { result: Ok(WriteResult::Attached(resumed)), .. }),
            ) => {
                if let Some(owned) = self.sessions.get_mut(&resumed.session) {
                    owned.identities.clone_from(&command.identities);
                }
            }
            _ => {}
        }
    }

    /// Forgets the sessions that an installed snapshot does not have.
    pub(super) fn release_ended(&mut self, state: &State) {
        self.sessions.retain(|session, _| state.session(*session).is_some());
    }

    /// Checks that a session may submit write `number`, which adds a reply to its cache.
    pub(super) fn check_write(
        &self,
        session: SessionId,
        number: WriteNumber,
        acknowledged: WriteNumber,
    ) -> Result<(), Error> {
        if number.0.saturating_sub(acknowledged.0) <= UNACKNOWLEDGED_MAX {
            return Ok(());
        }
        self.sessions.get(&session).map_or(Ok(()), |owned| self.check_replies(owned.slot.owner()))
    }

    fn check_open(&self, client: IpAddr, sessions: usize) -> Result<(), Error> {
        // Sessions without an owner hold no slot, but count towards the total.
        let limit = self.slots.capacity();
        let total = if sessions < limit { Ok(()) } else { Err(Exhausted { owner: None, limit }) };
        let Err(full) = self.slots.check(Some(client), 1).and(total) else {
            return self.check_replies(Some(client));
        };
        let detail = format!(
            "the sessions and leases of {full} have reached the limit of {}; \
             close some, wait until they expire, or raise client_memory_mb",
            full.limit
        );
        Err(Error::new(ErrorKind::Overloaded, detail))
    }

    fn check_replies(&self, client: Option<IpAddr>) -> Result<(), Error> {
        let Err(full) = self.reply_bytes.check(client, 0) else { return Ok(()) };
        let detail = format!(
            "the unacknowledged responses of {full} exceed {} bytes; \
             acknowledge responses, close sessions, or raise client_memory_mb",
            full.limit
        );
        Err(Error::new(ErrorKind::Overloaded, detail))
    }

    /// Records that a session has `reply_bytes` of cached replies. If the session has no owner yet, the IP
    /// address in `caller` becomes its owner.
    fn charge(&mut self, session: SessionId, caller: &[Identity], reply_bytes: usize) {
        let reply_bytes = reply_bytes - reply_bytes % REPLY_STEP_BYTES;
        if let Some(owned) = self.sessions.get_mut(&session) {
            owned.reply_bytes.set(reply_bytes);
            if caller.len() > owned.identities.len() {
                owned.identities = caller.to_vec();
            }
        } else if let client @ Some(_) = client_of(caller) {
            let mut owned = Owned {
                slot: self.slots.reservation(client),
                reply_bytes: self.reply_bytes.reservation(client),
                identities: caller.to_vec(),
            };
            owned.slot.set(1);
            owned.reply_bytes.set(reply_bytes);
            self.sessions.insert(session, owned);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::{AttachEpoch, MemberId};
    use quorate_core::operations::command::{CloseReason, EntryHeader, Operation};

    use super::*;

    /// Returns the state of a member that allows at most 8 sessions, and 8 KiB of cached replies in total.
    fn member() -> LocalState {
        LocalState::new(MemberId(1), State::new(), 0).with_client_memory(32 << 10)
    }

    fn host(number: u8) -> Vec<Identity> {
        vec![Identity { scheme: "ip".into(), id: format!("10.0.0.{number}") }]
    }

    fn apply(local: &LocalState, origin: Origin, identities: Vec<Identity>, operation: Operation) {
        local.apply(1, &EntryHeader::default(), &[Command { origin, identities, operation }]);
    }

    /// Opens a session if `local` admits the caller. The session is attached to another member (member 2), so
    /// `local` only applies the command.
    fn open(local: &LocalState, identities: Vec<Identity>) -> Result<(), Error> {
        local.admit_session(&identities)?;
        let (member, request) = (MemberId(2), None);
        let operation = Operation::OpenSession { timeout_ms: 40_000, member };
        apply(local, Origin::Call { member, ticket: 1, request }, identities, operation);
        Ok(())
    }

    #[test]
    fn one_client_leaves_sessions_for_others_and_admins_are_exempt() {
        let local = member();
        let opened = |number| (0..20).take_while(|_| open(&local, host(number)).is_ok()).count();
        assert_eq!(opened(1), 6);
        assert!(open(&local, host(1)).expect_err("beyond the share").detail.contains("10.0.0.1"));
        assert_eq!(opened(2), 2);
        assert!(open(&local, host(2)).expect_err("beyond the total").detail.contains("all clients"));
        assert!(local.admit_session(&[host(1), vec![Identity::superuser()]].concat()).is_ok());

        let reason = CloseReason::Expired { epoch: AttachEpoch(1) };
        let expiry = Operation::CloseSession { session: SessionId(1), reason };
        apply(&local, Origin::Internal, Vec::new(), expiry);
        assert_eq!(opened(1), 1, "an expired session is released");
        local.install(State::new(), 2);
        assert_eq!(opened(1), 6, "the sessions that a snapshot lacks are released");
    }

    #[test]
    fn unacknowledged_replies_are_limited_per_client() {
        let (local, session, epoch) = (member(), SessionId(1), AttachEpoch(1));
        open(&local, host(1)).expect("the first session");
        let write = |number, acknowledged| {
            let (number, acknowledged) = (WriteNumber(number), WriteNumber(acknowledged));
            let admitted = local.lock().owners.check_write(session, number, acknowledged).is_ok();
            if admitted {
                let operation = Operation::Rejected(Error::new(ErrorKind::BadArguments, "x".repeat(100)));
                apply(&local, Origin::Session { session, epoch, number, acknowledged }, host(1), operation);
            }
            admitted
        };
        let rejected = (1..100).find(|number| !write(*number, 0)).expect("the replies exceed 6 KiB");
        assert!(open(&local, host(1)).expect_err("beyond the share").detail.contains("unacknowledged"));
        open(&local, host(2)).expect("other clients are not affected");
        assert!(write(rejected, rejected - 1), "a client that acknowledges its replies continues");
        open(&local, host(1)).expect("acknowledged replies are released");
    }
}
