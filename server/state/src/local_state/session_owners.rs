//! Limits the number of sessions and the bytes of their cached replies, for each client and in total.
//! Connection limits are not enough, because sessions and cached replies outlive their connections.
//!
//! A session's owner is its team, or else the address that opened it. Both are in the Raft log, so every member
//! counts them across the whole cluster. A checkpoint has only the team: another session that was loaded has no owner
//! until its next write, and counts only towards the total number.
//!
//! The limits are checked before a command is proposed, so the commands in flight can exceed them.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_core::access::acl::Identity;
use quorate_core::access::teams::{Payer, Resource};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Timestamp, WriteNumber};
use quorate_core::operations::command::{CloseReason, Command, Operation, Origin};
use quorate_core::operations::reply::{WriteReply, WriteResult};
use quorate_core::state::{Applied, CommandOutcome, State};
use quorate_runtime::pool::{Exhausted, Pool, Reservation};
use rustc_hash::FxHashMap;

use super::LocalState;
use crate::client_memory::client_share;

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

/// The length of each of the two lists of ended sessions. Those that expired or that an operator closed have their own
/// list, because a busy cluster's ordinary closes would displace them within seconds.
const ENDED_MAX: usize = 2_048;

/// Tracks the number of sessions and the bytes of cached replies for each owner. The default value enforces no limits.
#[derive(Debug, Default)]
pub(super) struct SessionOwners {
    sessions: FxHashMap<SessionId, Owned>,
    pub(super) slots: Pool,
    pub(super) reply_bytes: Pool,
    closed: VecDeque<(SessionId, SessionRecord)>,
    lost: VecDeque<(SessionId, SessionRecord)>,
}

#[derive(Debug)]
struct Owned {
    slot: Reservation,
    reply_bytes: Reservation,
    record: SessionRecord,
}

/// What this member can tell operators about a session.
#[derive(Clone, Debug, Default)]
pub struct SessionRecord {
    /// The identities of the latest connection.
    pub identities: Vec<Identity>,
    /// The source port of that connection, if it was to this member.
    pub port: Option<u16>,
    /// The label that the client sent on that connection, if it was to this member.
    pub label: String,
    /// The team that the session is charged to.
    pub team: Option<Arc<str>>,
    /// How the session has ended.
    pub ending: Option<Ending>,
}

/// The end of a session.
#[derive(Clone, Copy, Debug)]
pub struct Ending {
    /// When it ended.
    pub time: Timestamp,
    /// Why, in words.
    pub reason: &'static str,
}

impl LocalState {
    /// Checks that a caller may open another session. Admins always may.
    ///
    /// # Errors
    /// `Overloaded` if the caller's team, its address or the cluster has reached a limit.
    pub fn admit_session(&self, identities: &[Identity]) -> Result<(), Error> {
        let state = self.state();
        state.check_session_budget(identities)?;
        self.check_session_memory(&state, identities)
    }

    /// Like [`LocalState::admit_session`] for a session with claims, which does not count in the budget of sessions
    /// yet. Its client needs a connection, so the team's budget of connections on all `members` bounds such sessions.
    pub fn admit_session_with_claims(&self, identities: &[Identity], members: usize) -> Result<(), Error> {
        let state = self.state();
        if let Some(team) = state.access().team_of(identities)
            && let Some(limit) = state.access().teams().limit(team, Resource::Connections)
        {
            let all = self.lock().owners.slots.held_by(&Payer::Team(team.clone())) as u64;
            let uncounted = all.saturating_sub(state.team_usage(team).sessions.unsigned_abs());
            if uncounted >= limit.saturating_mul(members as u64) {
                return Err(Resource::Connections.exceeded(team, limit));
            }
        }
        self.check_session_memory(&state, identities)
    }

    fn check_session_memory(&self, state: &State, identities: &[Identity]) -> Result<(), Error> {
        let sessions = usize::try_from(state.counts().sessions).unwrap_or(usize::MAX);
        match state.access().payer_of(identities) {
            None | Some(Payer::Admin(_)) => Ok(()),
            Some(payer) => self.lock().owners.check_open(&payer, sessions),
        }
    }

    /// Returns the identities with which a session last connected or wrote, on any member. Empty if that was before
    /// this member's checkpoint.
    pub fn last_identities(&self, session: SessionId) -> Vec<Identity> {
        self.lock()
            .owners
            .sessions
            .get(&session)
            .map(|owned| owned.record.identities.clone())
            .unwrap_or_default()
    }

    /// Returns a session's team. A session that is older than its team's budget is charged to no team, but its client's
    /// identities may show one.
    pub fn team_of(&self, state: &State, session: SessionId) -> Option<Arc<str>> {
        state
            .team_of_session(session)
            .or_else(|| state.access().team_of(&self.last_identities(session)))
            .cloned()
    }

    /// Returns what this member knows of a session that lives, or has ended recently.
    pub fn session_record(&self, session: SessionId) -> Option<SessionRecord> {
        let owners = &self.lock().owners;
        let ended = || {
            owners.lost.iter().chain(&owners.closed).find(|(id, _)| *id == session).map(|(_, record)| record)
        };
        owners.sessions.get(&session).map(|owned| &owned.record).or_else(ended).cloned()
    }

    /// Records the source port and the label of a session's connection to this member.
    pub fn describe_connection(&self, session: SessionId, port: Option<u16>, label: String) {
        if let Some(owned) = self.lock().owners.sessions.get_mut(&session) {
            owned.record.port = port;
            owned.record.label = label;
        }
    }

    /// Returns the label of a live session that has last connected to this member. Otherwise it is empty.
    pub fn label_of(&self, session: SessionId) -> String {
        self.lock().owners.sessions.get(&session).map(|owned| owned.record.label.clone()).unwrap_or_default()
    }
}

impl SessionOwners {
    /// Sets the limits on sessions and cached replies. `bytes` is the `client_memory_mb` setting, in bytes.
    pub(super) fn limit(&mut self, state: &State, bytes: usize) {
        let pool = |limit| Pool::new(limit, client_share(limit));
        self.slots = pool(bytes / MEMORY_PER_SESSION);
        self.reply_bytes = pool(bytes / REPLY_MEMORY_DIVISOR);
        self.reload(state);
    }

    /// Updates the usage totals after a command has opened a session, cached a reply or ended a session.
    pub(super) fn record(&mut self, state: &State, command: &Command, applied: &Applied) {
        let Command { origin, identities, operation } = command;
        let CommandOutcome::Reply(WriteReply { result, .. }) = &applied.outcome else { return };
        if let Some(session) = applied.ended_session {
            return self.end(session, operation, state.time());
        }
        match (origin, operation, result) {
            (Origin::Session { session, .. }, ..) => self.charge_replies(state, *session, identities),
            (_, Operation::ChargeSession { session }, _) => self.identify(state, *session, identities),
            (.., Ok(WriteResult::SessionOpened(attached) | WriteResult::Attached(attached))) => {
                self.identify(state, attached.session, identities);
                if let Some(owned) = self.sessions.get_mut(&attached.session) {
                    owned.record.port = None;
                    owned.record.label = String::new();
                }
            }
            _ => {}
        }
    }

    /// Adopts the sessions of a state that was loaded, and forgets those that it lacks.
    pub(super) fn reload(&mut self, state: &State) {
        self.sessions.retain(|session, _| state.session(*session).is_some());
        for kv in state.kv_sessions() {
            self.identify(state, kv.id.session, &kv.creator);
        }
        for view in state.sessions() {
            self.identify(state, view.session, &[]);
        }
    }

    fn end(&mut self, session: SessionId, operation: &Operation, time: Timestamp) {
        let (reason, list) = match operation {
            Operation::CloseSession { reason: CloseReason::Expired { .. }, .. } => {
                ("expired", &mut self.lost)
            }
            Operation::CloseSession { reason: CloseReason::ByOperator, .. } => {
                ("closed by an operator", &mut self.lost)
            }
            Operation::CloseSession { reason: CloseReason::OverBudget, .. } => {
                ("exceeded its team's limit on sessions or connections", &mut self.closed)
            }
            _ => ("closed by its client", &mut self.closed),
        };
        let Some(owned) = self.sessions.remove(&session) else { return };
        if list.len() == ENDED_MAX {
            list.pop_front();
        }
        list.push_back((session, SessionRecord { ending: Some(Ending { time, reason }), ..owned.record }));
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

    fn check_open(&self, client: &Payer, sessions: usize) -> Result<(), Error> {
        // Sessions that were imported hold no slot, but count towards the total.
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

    fn check_replies(&self, client: Option<&Payer>) -> Result<(), Error> {
        let Err(full) = self.reply_bytes.check(client, 0) else { return Ok(()) };
        let detail = format!(
            "the unacknowledged responses of {full} exceed {} bytes; \
             acknowledge responses, close sessions, or raise client_memory_mb",
            full.limit
        );
        Err(Error::new(ErrorKind::Overloaded, detail))
    }

    /// Counts the cached replies of a session that has just written.
    fn charge_replies(&mut self, state: &State, session: SessionId, caller: &[Identity]) {
        let bytes = state.cached_reply_bytes(session);
        if let Some(owned) = self.sessions.get_mut(&session) {
            owned.reply_bytes.set(bytes - bytes % REPLY_STEP_BYTES);
            // A connection only ever gains identities.
            if caller.len() <= owned.record.identities.len() {
                return;
            }
        }
        self.identify(state, session, caller);
    }

    /// Records a session's client, unless `caller` is empty, and its owner.
    fn identify(&mut self, state: &State, session: SessionId, caller: &[Identity]) {
        if state.session(session).is_none() {
            return;
        }
        let owned = self.sessions.entry(session).or_insert_with(|| Owned {
            slot: self.slots.reservation(None),
            reply_bytes: self.reply_bytes.reservation(None),
            record: SessionRecord::default(),
        });
        if !caller.is_empty() {
            owned.record.identities = caller.to_vec();
        }
        owned.record.team = state.team_of_session(session).cloned();
        let team = owned.record.team.clone().map(Payer::Team);
        // A team takes the session over. Otherwise it keeps its first known owner, also if it moves to another address.
        let owner = team.or_else(|| owned.slot.owner().cloned()).or_else(|| state.access().payer_of(caller));
        owned.slot.transfer(owner.clone());
        owned.slot.set(1);
        owned.reply_bytes.transfer(owner);
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::{AttachEpoch, MemberId};
    use quorate_core::operations::command::EntryHeader;

    use super::*;

    /// Returns the state of a member that allows at most 8 sessions, and 8 KiB of cached replies in total.
    fn member() -> LocalState {
        LocalState::new(MemberId(1), State::new(), 0).with_client_memory(32 << 10)
    }

    fn host(number: u8) -> Vec<Identity> {
        vec![Identity { scheme: "ip".into(), id: format!("10.0.0.{number}") }]
    }

    fn apply(local: &LocalState, origin: Origin, identities: Vec<Identity>, operation: Operation) {
        local.apply(
            1,
            &EntryHeader::default(),
            &[Command { origin, identities: identities.into(), operation }],
        );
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
