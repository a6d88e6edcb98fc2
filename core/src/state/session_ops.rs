//! Applies session operations (open, attach and close), and enforces the order of a session's writes.

use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq;

use super::transaction::Transaction;
use super::{CommandOutcome, Executed, SessionView, State};
use crate::access::acl::Identity;
use crate::codec;
use crate::error::{Error, ErrorKind};
use crate::id::{AttachEpoch, MemberId, SessionId, WriteNumber};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::operations::command::{CloseReason, Command, EntryHeader, Operation, Origin, Silence};
use crate::operations::reply::{Attachment, WriteReply, WriteResult};
use crate::sessions::Session;
use crate::tree::PREFETCH_PATHS;

/// The maximum number of unacknowledged writes in one [`Operation::SkipWrites`].
pub const SKIPPED_REPLIES_MAX: u64 = 4096;

impl State {
    /// Returns the session with this id, if it exists.
    pub fn session(&self, id: SessionId) -> Option<SessionView> {
        self.sessions.get(&id).map(|session| view(id, session))
    }

    /// Returns all sessions in id order.
    pub fn sessions(&self) -> impl Iterator<Item = SessionView> {
        self.sessions.iter().map(|(id, session)| view(*id, session))
    }

    /// Returns whether `password` is the session's password. The comparison takes constant time.
    pub fn check_password(&self, id: SessionId, password: &[u8; 16]) -> bool {
        self.sessions.get(&id).is_some_and(|session| session.password.ct_eq(password).into())
    }

    /// Returns the cached replies to the session's writes whose sequence numbers are greater than `after`. A
    /// client that has just reconnected may have missed these replies.
    pub fn replies_after(&self, id: SessionId, after: WriteNumber) -> Vec<(WriteNumber, WriteReply)> {
        let session = self.sessions.get(&id);
        let replies = session.into_iter().flat_map(|session| session.replies_after(after));
        replies.map(|(number, reply)| (number, codec::reply::decode(reply))).collect()
    }

    /// Returns whether the session has so many unacknowledged replies that it must not submit more writes.
    pub fn is_reply_cache_full(&self, id: SessionId, acknowledged: WriteNumber) -> bool {
        self.sessions.get(&id).is_some_and(|session| session.is_reply_cache_full(acknowledged))
    }

    /// Returns the approximate bytes that the session's cached replies take in memory.
    pub fn cached_reply_bytes(&self, id: SessionId) -> usize {
        self.sessions.get(&id).map_or(0, Session::reply_memory)
    }

    /// Applies a session's write in order, at most once, and only if it comes from the session's latest
    /// connection. Returns `Err` with the outcome to report if the write was not executed, for example
    /// because it is a retry.
    pub(super) fn apply_numbered(
        &mut self,
        header: &EntryHeader,
        command: &Command,
        id: SessionId,
        epoch: AttachEpoch,
        number: WriteNumber,
        acknowledged: WriteNumber,
    ) -> Result<Executed, CommandOutcome> {
        let session = self.attached_session(id, epoch).map_err(CommandOutcome::Stale)?;
        let expected = session.last_applied.next();
        if number < expected && is_injected(InjectedBug::DropReplyTable) {
            return Ok(self.execute(header, command));
        }
        if number < expected {
            return Err(match session.reply(number) {
                Some(reply) => CommandOutcome::Repeat(codec::reply::decode(reply)),
                None => CommandOutcome::Forgotten,
            });
        }
        if number > expected && !is_injected(InjectedBug::WriteGapsAccepted) {
            return Err(CommandOutcome::Gap { expected });
        }
        if let Operation::SkipWrites { through, error } = &command.operation {
            self.skip_writes(id, acknowledged, *through, error);
            // The member has already sent the replies.
            return Err(CommandOutcome::Forgotten);
        }
        let executed = self.execute(header, command);
        let reply = &executed.reply;
        self.edit_session(id, |session, scratch| {
            session.acknowledge(acknowledged);
            session.applied(id, reply.results(), |out| codec::reply::encode(reply, out), scratch);
        });
        Ok(executed)
    }

    /// Applies a member's write for a claim at most once, and only if it comes from the session's latest connection.
    pub(super) fn apply_claimed(
        &mut self,
        header: &EntryHeader,
        command: &Command,
        id: SessionId,
        epoch: AttachEpoch,
        ticket: u64,
    ) -> Result<Executed, CommandOutcome> {
        let session = self.attached_session(id, epoch).map_err(CommandOutcome::Stale)?;
        let last_ticket = match session.last_claim_ticket {
            Some(last_ticket) => last_ticket,
            None if self.cluster_version().lets_any_session_claim() => {
                self.allow_claims(id);
                0
            }
            None => {
                let error = Error::bad_arguments("the session was opened without with_claims");
                return Err(CommandOutcome::Stale(error));
            }
        };
        // The member has applied every earlier copy. If it still waits for this write, no copy has taken effect.
        if ticket <= last_ticket {
            let error = Error::new(ErrorKind::RuntimeInconsistency, "a later write has overtaken this one");
            return Err(CommandOutcome::Repeat(WriteReply { zxid: self.zxid, result: Err(error) }));
        }
        self.edit_session(id, |session, _| session.last_claim_ticket = Some(ticket));
        Ok(self.execute(header, command))
    }

    /// Makes a plain session one with claims, which has a place in its team's budget only while it has a node.
    fn allow_claims(&mut self, id: SessionId) {
        let without_nodes = self.sessions.get(&id).filter(|session| session.ephemerals.is_empty());
        if let Some(usage) =
            without_nodes.and_then(Session::counted_team).and_then(|team| self.ledger.get_mut(team))
        {
            usage.sessions -= 1;
        }
        self.edit_session(id, |session, _| session.last_claim_ticket = Some(0));
    }

    fn attached_session(&self, id: SessionId, epoch: AttachEpoch) -> Result<&Session, Error> {
        let session = self.sessions.get(&id).ok_or_else(expired)?;
        if session.epoch != epoch && !is_injected(InjectedBug::OldEpochWrites) {
            return Err(Error::new(
                ErrorKind::SessionMoved,
                "the session was attached to another connection",
            ));
        }
        Ok(session)
    }

    /// Advances a session's write number to `through`, and caches the replies that the client may have missed.
    fn skip_writes(&mut self, id: SessionId, acknowledged: WriteNumber, through: WriteNumber, error: &Error) {
        let reply = WriteReply { zxid: self.zxid, result: Err(error.clone()) };
        self.edit_session(id, |session, scratch| {
            // The second bound limits the work for a command that no member would propose.
            let uncached =
                acknowledged.clamp(WriteNumber(through.0.saturating_sub(SKIPPED_REPLIES_MAX)), through);
            if uncached > session.last_applied {
                session.acknowledge(uncached);
                session.last_applied = uncached;
            }
            while session.last_applied < through {
                session.applied(id, reply.results(), |out| codec::reply::encode(&reply, out), scratch);
            }
        });
    }

    pub(super) fn open_session(
        &mut self,
        entropy: &[u8; 16],
        timeout_ms: u32,
        member: MemberId,
        identities: &[Identity],
    ) -> Result<Attachment, Error> {
        self.check_session_budget(identities)?;
        let attachment = self.create_session(entropy, timeout_ms, member);
        self.charge_session(attachment.session, identities);
        Ok(attachment)
    }

    pub(super) fn create_session(
        &mut self,
        entropy: &[u8; 16],
        timeout_ms: u32,
        member: MemberId,
    ) -> Attachment {
        self.session_last += 1;
        // Skip the ids of imported sessions.
        while self.sessions.contains_key(&SessionId(self.session_last))
            && self.cluster_version().supports_session_import()
        {
            self.session_last += 1;
        }
        if is_injected(InjectedBug::SessionIdsRepeat) {
            self.session_last = self.sessions.len() as u64 + 1;
        }
        let id = SessionId(self.session_last);
        let session = Session::new(password(entropy, id), member, timeout_ms);
        let attachment = attachment(id, &session);
        self.add_session(id, session);
        attachment
    }

    pub(super) fn attach(
        &mut self,
        id: SessionId,
        password: &[u8; 16],
        member: MemberId,
        timeout_ms: u32,
    ) -> Result<WriteResult, Error> {
        if !self.check_password(id, password) {
            return Err(expired());
        }
        self.edit_session(id, |session, _| {
            if !is_injected(InjectedBug::AttachKeepsEpoch) {
                session.epoch = AttachEpoch(session.epoch.0 + 1);
            }
            session.member = member;
            session.timeout_ms = timeout_ms;
            session.silent_ms = 0;
            // Each member counts its own tickets.
            session.last_claim_ticket = session.last_claim_ticket.map(|_| 0);
        });
        let session = self.sessions.get(&id).ok_or_else(expired)?;
        Ok(WriteResult::Attached(attachment(id, session)))
    }

    pub(super) fn record_silence(&mut self, silences: &[Silence]) {
        if !self.cluster_version().records_silence() {
            return;
        }
        for silence in silences {
            if self.sessions.get(&silence.session).is_some_and(|session| session.epoch == silence.epoch) {
                self.edit_session(silence.session, |session, _| session.silent_ms = silence.silent_ms);
            }
        }
    }

    pub(super) fn close_session(
        &mut self,
        transaction: &mut Transaction<'_>,
        origin: &Origin,
        id: SessionId,
        reason: CloseReason,
    ) -> Result<WriteResult, Error> {
        let is_allowed = match (reason, origin) {
            (CloseReason::ByOwner, Origin::Session { session, .. }) => *session == id,
            (CloseReason::ByOwner, _) | (_, Origin::Session { .. }) => false,
            (CloseReason::Expired { .. }, origin) => *origin == Origin::Internal,
            (CloseReason::ByPassword(password), _) => {
                if !self.check_password(id, &password) {
                    return Err(expired());
                }
                true
            }
            (CloseReason::ByOperator | CloseReason::OverBudget, _) => true,
        };
        if !is_allowed {
            return Err(Error::bad_arguments("the caller may not close this session"));
        }
        let Some(session) = self.sessions.get(&id) else {
            return Err(expired());
        };
        let kv = session.kv.clone();
        // Delete the ephemeral nodes in path order, so that watchers receive the events sorted by path.
        let slots = self.edit_ephemerals(id, std::mem::take).into_iter().flatten();
        let mut to_delete: Vec<_> = slots.map(|slot| (self.tree.path(slot), slot)).collect();
        to_delete.sort_unstable();
        if is_injected(InjectedBug::EphemeralsNotDeleted) {
            to_delete.clear();
        }
        transaction.changes.reserve(to_delete.len());
        for batch in to_delete.chunks(PREFETCH_PATHS) {
            self.tree.prefetch(&batch.iter().map(|(path, _)| path.as_str()).collect::<Vec<_>>());
            for (path, slot) in batch {
                self.remove_node(transaction, *slot, path);
            }
        }
        if let Some(kv) = kv {
            self.release_keys(transaction, &kv.options, &to_delete);
        }
        self.remove_session(id);
        transaction.ended_session = Some(id);
        Ok(WriteResult::SessionClosed)
    }

    /// Returns whether the operation would change nothing, in which case it takes no zxid.
    pub(super) fn is_noop(&self, operation: &Operation) -> bool {
        match operation {
            // The session has ended, or has attached again, since the leader decided to expire it.
            Operation::CloseSession { session, reason: CloseReason::Expired { epoch } } => {
                self.sessions.get(session).is_none_or(|session| session.epoch != *epoch)
            }
            Operation::ExpireNode { path, czxid, mzxid, pzxid } => {
                !self.is_expired(path, *czxid, *mzxid, *pzxid)
            }
            Operation::PublishConfig { text } => self.is_published(text),
            Operation::DigestMark => true,
            _ => false,
        }
    }
}

fn view(id: SessionId, session: &Session) -> SessionView {
    SessionView {
        session: id,
        member: session.member,
        epoch: session.epoch,
        timeout_ms: session.timeout_ms,
        silent_ms: session.silent_ms,
        last_applied: session.last_applied,
        ephemerals: session.ephemerals.len() as u32,
        has_claims: session.last_claim_ticket.is_some(),
    }
}

fn attachment(id: SessionId, session: &Session) -> Attachment {
    let is_forgetful = is_injected(InjectedBug::LastWriteForgotten) && session.last_applied.0 > 0;
    Attachment {
        session: id,
        password: session.password,
        timeout_ms: session.timeout_ms,
        epoch: session.epoch,
        last_applied: WriteNumber(session.last_applied.0 - u64::from(is_forgetful)),
    }
}

/// Returns the error for both a wrong password and an unknown session id, so that a caller cannot distinguish
/// them.
fn expired() -> Error {
    Error::new(ErrorKind::SessionExpired, "the session does not exist, or the session password is wrong")
}

/// Derives a session's password from the random bytes in the log entry's header. The session id is hashed in
/// too, so that sessions opened by the same log entry get different passwords.
fn password(entropy: &[u8; 16], id: SessionId) -> [u8; 16] {
    let hash = Sha256::new().chain_update(entropy).chain_update(id.0.to_be_bytes()).finalize();
    let mut password = [0; 16];
    password.copy_from_slice(&hash[..16]);
    password
}
