//! The reference model of command execution. It checks a command's session and its sequence number within
//! that session, and deduplicates retries.

use quorate_core::cluster::settings::Setting;
use quorate_core::error::Error;
use quorate_core::id::{AttachEpoch, MemberId, SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::{CloseReason, Command, EntryHeader, Operation, Origin};
use quorate_core::operations::reply::{Attachment, WriteReply, WriteResult};
use quorate_core::state::{Applied, CommandOutcome};

use super::{Kind, Model, Rejection, Session, Transaction};

/// The result of executing an operation.
struct Executed {
    reply: WriteReply,
    changes: Vec<quorate_core::watches::change::Change>,
    ended: Option<u64>,
}

impl Model {
    /// Applies a command and returns the result that the core must produce, except for error details and
    /// passwords.
    pub fn apply(&mut self, header: &EntryHeader, command: &Command) -> Applied {
        self.time = self.time.max(header.time.0);
        self.forgotten_before = self.forgotten_before.max(self.time - self.settings.request_window_ms);
        let floor = self.forgotten_before;
        self.requests.retain(|id, _| id.issued.0 >= floor);
        let (outcome, executed) = match &command.origin {
            Origin::Session { session, epoch, number, acknowledged } => {
                self.apply_session_write(command, session.0, epoch.0, number.0, acknowledged.0)
            }
            Origin::Call { request: Some(id), .. } => {
                if let Some(reply) = self.requests.get(id) {
                    (CommandOutcome::Repeat(reply.clone()), None)
                } else if id.issued.0 < floor {
                    (CommandOutcome::Stale(Rejection::OutcomeUnknown.into()), None)
                } else if id.issued.0 > self.time + self.settings.request_window_ms {
                    (CommandOutcome::Stale(Rejection::BadArguments.into()), None)
                } else if matches!(&command.operation, Operation::Rejected(error) if error.kind == Rejection::Overloaded)
                {
                    (CommandOutcome::Stale(Rejection::Overloaded.into()), None)
                } else {
                    let executed = self.execute(command);
                    self.requests.insert(id.clone(), executed.reply.clone());
                    (CommandOutcome::Reply(executed.reply.clone()), Some(executed))
                }
            }
            Origin::Claim { .. } => unreachable!("the generated steps contain no claims"),
            Origin::Call { request: None, .. } | Origin::Internal => {
                let executed = self.execute(command);
                (CommandOutcome::Reply(executed.reply.clone()), Some(executed))
            }
        };
        let (changes, ended) =
            executed.map_or((Vec::new(), None), |executed| (executed.changes, executed.ended));
        self.changes += changes.len() as u64;
        Applied { zxid: Zxid(self.zxid), outcome, changes, ended_session: ended.map(SessionId) }
    }

    fn apply_session_write(
        &mut self,
        command: &Command,
        id: u64,
        epoch: u64,
        number: u64,
        acknowledged: u64,
    ) -> (CommandOutcome, Option<Executed>) {
        let Some(session) = self.sessions.get(&id) else {
            return (CommandOutcome::Stale(Rejection::SessionExpired.into()), None);
        };
        if session.epoch != epoch {
            return (CommandOutcome::Stale(Rejection::SessionMoved.into()), None);
        }
        if number <= session.last_applied {
            let first = session.replies.get(&number).cloned();
            return (first.map_or(CommandOutcome::Forgotten, CommandOutcome::Repeat), None);
        }
        if number > session.last_applied + 1 {
            return (CommandOutcome::Gap { expected: WriteNumber(session.last_applied + 1) }, None);
        }
        let executed = self.execute(command);
        if let Some(session) = self.sessions.get_mut(&id) {
            session.last_applied = number;
            session.replies.retain(|number, _| *number > acknowledged);
            session.replies.insert(number, executed.reply.clone());
        }
        (CommandOutcome::Reply(executed.reply.clone()), Some(executed))
    }

    fn execute(&mut self, command: &Command) -> Executed {
        let session = match command.origin {
            Origin::Session { session, .. } => Some(session.0),
            _ => None,
        };
        if let Some(result) = self.without_transaction(&command.operation) {
            let result = result.map_err(Error::from);
            let reply = WriteReply { zxid: Zxid(self.zxid), result };
            return Executed { reply, changes: Vec::new(), ended: None };
        }
        self.zxid += 1;
        let (zxid, identities) = (self.zxid, &command.identities[..]);
        let mut transaction = Transaction { zxid, session, identities, changes: Vec::new() };
        let mut ended = None;
        let result = self.transact(&mut transaction, &command.operation, &mut ended);
        let result = result.map_err(|(kind, index)| Error { kind, detail: String::new(), operation: index });
        let reply = WriteReply { zxid: Zxid(zxid), result };
        Executed { reply, changes: transaction.changes, ended }
    }

    /// Executes `operation` if it needs no transaction, and so consumes no zxid. Examples are a reconnect to
    /// a session, and an expiry that has no effect because the session has already ended. Returns `None` if
    /// the operation needs a transaction.
    fn without_transaction(&mut self, operation: &Operation) -> Option<Result<WriteResult, Rejection>> {
        let is_idle = match operation {
            Operation::Attach { session, password, member, timeout_ms } => {
                let known = self.sessions.get_mut(&session.0);
                let Some(known) = known.filter(|session| session.password == *password) else {
                    return Some(Err(Rejection::SessionExpired));
                };
                known.epoch += 1;
                (known.member, known.timeout_ms) = (member.0, *timeout_ms);
                let attachment = attachment(session.0, known);
                return Some(Ok(WriteResult::Attached(attachment)));
            }
            Operation::CloseSession { session, reason: CloseReason::Expired { epoch } } => {
                self.sessions.get(&session.0).is_none_or(|session| session.epoch != epoch.0)
            }
            Operation::ExpireNode { path, czxid, mzxid, pzxid } => {
                !self.nodes.get(path).is_some_and(|node| {
                    matches!(node.kind, Kind::Ttl | Kind::Container)
                        && [node.czxid, node.mzxid, node.pzxid] == [czxid.0, mzxid.0, pzxid.0]
                        && self.children(path).is_empty()
                })
            }
            Operation::PublishConfig { text } => self.nodes["/zookeeper/config"].data.as_ref() == Some(text),
            Operation::DigestMark | Operation::Upgrade { .. } | Operation::Started { .. } => true,
            _ => false,
        };
        is_idle.then_some(Ok(WriteResult::Done))
    }

    fn transact(
        &mut self,
        transaction: &mut Transaction<'_>,
        operation: &Operation,
        ended: &mut Option<u64>,
    ) -> Result<WriteResult, (Rejection, Option<u32>)> {
        let result = match operation {
            Operation::Create(create) => self.create(transaction, create),
            Operation::Delete { path, version } => self.delete(transaction, path, *version),
            Operation::DeleteRecursive { path, version, limit } => {
                self.delete_recursive(transaction, path, *version, *limit)
            }
            Operation::SetData { path, data, version } => {
                self.set_data(transaction, path, data.clone(), *version)
            }
            Operation::SetAcl { path, acl, version } => self.set_acl(transaction, path, acl, *version),
            Operation::Multi(operations) => return self.multi(transaction, operations),
            Operation::Rejected(error) => Err(error.kind),
            Operation::OpenSession { timeout_ms, member } => Ok(self.open(*timeout_ms, *member)),
            Operation::CloseSession { session, reason } => self.close(transaction, session.0, reason, ended),
            Operation::ExpireNode { path, .. } => {
                self.remove(transaction, path);
                Ok(WriteResult::Deleted)
            }
            Operation::Set(setting) => Ok(self.set(setting)),
            Operation::PublishConfig { text } => {
                self.put_data(transaction, "/zookeeper/config", Some(text.clone()));
                Ok(WriteResult::DataSet(self.stat("/zookeeper/config")))
            }
            Operation::ChargeSession { .. } | Operation::Denied { .. } | Operation::SkipWrites { .. } => {
                unreachable!("only a member issues these")
            }
            Operation::OpenSessionWithClaims { .. } => unreachable!("the generated steps contain no claims"),
            Operation::RecordSilence(_) => unreachable!("the generated steps record no silence"),
            Operation::Bulk(_) => unreachable!("the generated steps contain no bulk writes"),
            Operation::Kv(_) | Operation::OpenKvSession { .. } => {
                unreachable!("the generated steps contain no KV writes")
            }
            Operation::Attach { .. }
            | Operation::DigestMark
            | Operation::Upgrade { .. }
            | Operation::Started { .. } => {
                unreachable!("without_transaction has already handled this operation")
            }
        };
        result.map_err(|kind| (kind, None))
    }

    fn open(&mut self, timeout_ms: u32, member: MemberId) -> WriteResult {
        self.last_session += 1;
        let session = Session {
            password: [0; 16],
            member: member.0,
            epoch: 1,
            timeout_ms,
            last_applied: 0,
            replies: Default::default(),
        };
        let attachment = attachment(self.last_session, &session);
        self.sessions.insert(self.last_session, session);
        WriteResult::SessionOpened(attachment)
    }

    /// Closes a session and deletes all of its ephemeral nodes under one zxid, in path order.
    fn close(
        &mut self,
        transaction: &mut Transaction<'_>,
        id: u64,
        reason: &CloseReason,
        ended: &mut Option<u64>,
    ) -> Result<WriteResult, Rejection> {
        let session = self.sessions.get(&id).ok_or(Rejection::SessionExpired)?;
        if matches!(reason, CloseReason::ByPassword(password) if *password != session.password) {
            return Err(Rejection::SessionExpired);
        }
        let owned = self.nodes.iter().filter(|(_, node)| node.kind == Kind::Ephemeral(id));
        let owned: Vec<String> = owned.map(|(path, _)| path.clone()).collect();
        for path in owned {
            self.remove(transaction, &path);
        }
        self.sessions.remove(&id);
        *ended = Some(id);
        Ok(WriteResult::SessionClosed)
    }

    fn set(&mut self, setting: &Setting) -> WriteResult {
        match *setting {
            Setting::ChangeValueBytes(bytes) => self.settings.change_value_bytes = bytes,
            Setting::RequestWindowMs(window) => self.settings.request_window_ms = window,
            Setting::RulesVersion(version) => {
                self.settings.rules_version = version.max(self.settings.rules_version);
            }
            ref other => panic!("the model does not implement the setting {other:?}"),
        }
        WriteResult::Done
    }
}

fn attachment(id: u64, session: &Session) -> Attachment {
    Attachment {
        session: SessionId(id),
        password: session.password,
        timeout_ms: session.timeout_ms,
        epoch: AttachEpoch(session.epoch),
        last_applied: WriteNumber(session.last_applied),
    }
}
