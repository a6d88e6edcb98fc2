//! Tracks the sessions attached to this member, their in-flight writes, and pending unary calls.
//!
//! A request is registered here before it is proposed, and completed when it is applied. If the connection to
//! the leader is lost, the registered requests are proposed again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, MemberId, Position, SessionId, WriteNumber};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_core::operations::command::{Command, Operation, Origin};
use quorate_core::operations::reply::{Attachment, WriteReply, WriteResult};
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::{Applied, CommandOutcome, State};
use quorate_core::watches::WatcherId;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::wakes::Wake;
use super::{Inner, LocalState};
use crate::proposal::Proposal;
use crate::sessions::in_flight::InFlight;
use crate::sessions::outbox::{Outbox, Outgoing, Pushed};

/// Ends an `OutcomeUnknown` message that a client without request ids, such as Consul's, may get.
const RETRY_ADVICE: &str =
    "the write may have taken effect, so retry only if it is idempotent, or with the same request_id";

/// A request that takes this long is logged.
pub const SLOW_REQUEST: Duration = Duration::from_millis(500);

/// The result of a unary call, or of attaching a session.
pub type CallResult = Result<WriteReply, Error>;

/// The parameters for attaching a connection once its Attach or OpenSession command is applied.
#[derive(Debug)]
pub struct AttachParams {
    /// The queue for the connection's replies and events.
    pub outbox: Outbox,
    /// The identities that the connection has authenticated so far.
    pub identities: Vec<Identity>,
    /// The client has received the replies to all writes up to this number.
    pub acknowledged: WriteNumber,
    /// Notified when one of the session's writes is applied, or the session is detached from this member.
    pub progress: Arc<Notify>,
    /// Updated each time that the leader confirms one of the session's heartbeats. The value is the time at
    /// which that heartbeat was sent to the leader.
    pub confirmed_at: watch::Sender<Instant>,
}

/// A connection that owns a session on this member.
#[derive(Debug)]
pub(super) struct Attached {
    pub(super) epoch: AttachEpoch,
    pub(super) watcher: WatcherId,
    pub(super) outbox: Outbox,
    pub(super) in_flight: InFlight,
    /// The requests whose replies wait until earlier writes are applied, in request order.
    pub(super) deferred: VecDeque<Deferred>,
    pub(super) progress: Arc<Notify>,
    pub(super) confirmed_at: watch::Sender<Instant>,
}

/// A request that is not in the log. It is served right after the session's preceding write is applied, before any
/// other command.
#[derive(Debug)]
pub(super) struct Deferred {
    pub(super) after_write: WriteNumber,
    pub(super) request: Unlogged,
}

#[derive(Debug)]
pub(super) enum Unlogged {
    Read { xid: u64, request: ReadRequest },
    RejectedWrite { number: WriteNumber, error: Error },
}

/// A unary call that waits for its result.
#[derive(Debug)]
pub(super) struct PendingCall {
    pub(super) responder: oneshot::Sender<CallResult>,
    pub(super) attaching: Option<AttachParams>,
    /// The encoded command, kept so that it can be proposed again. Only set if apply detects a second copy.
    pub(super) command: Option<Proposal>,
    /// Whether more than one copy of the command may reach the log.
    pub(super) was_resent: bool,
}

/// The maximum number of errors that a resumed session receives for replies that were evicted from the reply
/// cache. Each unacknowledged write without a cached reply causes one error. Beyond this limit, only the
/// newest writes are reported.
const EVICTED_REPORTED_MAX: u64 = 64 << 10;

impl LocalState {
    /// Registers a call before it is proposed. The receiver yields the result once this member applies the
    /// call.
    pub fn expect_call(
        &self,
        ticket: u64,
        attaching: Option<AttachParams>,
        resend: Option<Proposal>,
    ) -> oneshot::Receiver<CallResult> {
        let (responder, receiver) = oneshot::channel();
        self.lock()
            .calls
            .insert(ticket, PendingCall { responder, attaching, command: resend, was_resent: false });
        receiver
    }

    /// Unregisters a call whose caller has stopped waiting.
    pub fn forget_call(&self, ticket: u64) {
        self.lock().calls.remove(&ticket);
    }

    /// Unregisters a call that could not be proposed, and returns the error to report to its caller. This is
    /// normally `rejection`. It is `OutcomeUnknown` if another thread has meanwhile proposed the call again,
    /// because the call may then still take effect.
    pub fn withdraw_call(&self, ticket: u64, rejection: Error) -> Error {
        match self.lock().calls.remove(&ticket) {
            Some(call) if !call.was_resent => rejection,
            _ => Error::new(
                ErrorKind::OutcomeUnknown,
                format!("{}; retry with the same request_id", rejection.detail),
            ),
        }
    }

    /// Registers a session's next write before it is proposed, and returns whether the write was accepted.
    ///
    /// A write is rejected if its connection no longer owns the session. It is also rejected if cached
    /// replies have reached their limit, in which case the connection is closed.
    pub fn expect_write(&self, write: &Command, encoded: Bytes) -> bool {
        let Origin::Session { session, epoch, number, acknowledged } = write.origin else { return false };
        let is_reply_cache_full = self.state().is_reply_cache_full(session, acknowledged);
        let mut inner = self.lock();
        let admitted = inner.owners.check_write(session, number, acknowledged);
        let attached = inner.attached.get_mut(&session).filter(|attached| attached.epoch == epoch);
        let Some(attached) = attached else { return false };
        if is_reply_cache_full {
            // Close the connection instead of waiting: the acknowledgement that would free the cache may be
            // queued behind this write. After reconnecting, the client sends its acknowledgement first.
            let detail = format!(
                "acknowledged: the session has too many unacknowledged replies after write {}; \
                 reconnect and acknowledge them",
                acknowledged.0
            );
            attached.outbox.close(Error::new(ErrorKind::Overloaded, detail));
            return false;
        }
        if let Err(error) = admitted {
            attached.outbox.close(error);
            return false;
        }
        let operations = match &write.operation {
            Operation::Multi(operations) => operations.len(),
            _ => 1,
        };
        attached.in_flight.push(number, encoded, operations);
        true
    }

    /// Rejects a session's write outside the log. Its reply follows those of the earlier requests.
    ///
    /// Returns false if the caller must try again, because `waiting_max` replies already wait for earlier writes.
    pub fn reject_write(
        &self,
        (session, epoch): (SessionId, AttachEpoch),
        number: WriteNumber,
        error: Error,
        waiting_max: usize,
    ) -> bool {
        let state = self.state();
        let mut inner = self.lock();
        let attached = inner.attached.get_mut(&session).filter(|attached| attached.epoch == epoch);
        let Some(attached) = attached else { return true };
        match attached.in_flight.newest() {
            Some(_) if attached.deferred.len() >= waiting_max => return false,
            Some(after_write) => {
                attached
                    .deferred
                    .push_back(Deferred { after_write, request: Unlogged::RejectedWrite { number, error } });
            }
            None => _ = attached.outbox.push(rejection(&state, number, error)),
        }
        true
    }

    /// Returns the count and estimated bytes of a session's unapplied writes, or `None` if the session is not
    /// attached to this member with this `epoch`.
    pub fn in_flight(&self, session: SessionId, epoch: AttachEpoch) -> Option<(usize, usize)> {
        let inner = self.lock();
        let attached = inner.attached.get(&session).filter(|attached| attached.epoch == epoch)?;
        Some((attached.in_flight.len(), attached.in_flight.weight()))
    }

    /// Returns whether any write or call of this member's clients is waiting to be applied.
    pub fn has_unapplied(&self) -> bool {
        let inner = self.lock();
        !inner.calls.is_empty() || inner.attached.values().any(|attached| !attached.in_flight.is_empty())
    }

    /// Returns the unapplied commands that are safe to propose again, in case they were lost on the way to
    /// the leader. Each session's writes are in order.
    pub fn unapplied(&self) -> Vec<Proposal> {
        let mut inner = self.lock();
        inner.gap_seen = false;
        inner.calls.values_mut().for_each(|call| call.was_resent = call.command.is_some());
        let mut sessions: Vec<_> =
            inner.attached.iter().filter(|(_, attached)| !attached.in_flight.is_empty()).collect();
        sessions.sort_by_key(|(session, _)| **session);
        let writes = sessions.into_iter().flat_map(|(_, attached)| attached.in_flight.commands());
        // A write for a claim fails if one with a higher ticket overtakes it.
        let mut calls = Vec::from_iter(&inner.calls);
        calls.sort_unstable_by_key(|(ticket, _)| **ticket);
        let calls = calls.into_iter().filter_map(|(_, call)| call.command.clone());
        writes.map(Proposal::from).chain(calls).collect()
    }

    /// Returns an encoded write of a session that took [long](SLOW_REQUEST) since the last call, and its duration.
    pub fn take_slow_write(&self) -> Option<(Bytes, Duration)> {
        self.lock().slow_write.take()
    }

    /// Returns whether a session's write has reached the log before its predecessor, which means that the
    /// predecessor was lost. Only gaps since the last call to [`LocalState::unapplied`] count.
    pub fn gap_seen(&self) -> bool {
        self.lock().gap_seen
    }

    /// Waits for an entry after which [`LocalState::gap_seen`] is true. Only one task may wait.
    pub async fn next_gap(&self) {
        self.gap.notified().await;
    }

    /// Fails the pending requests to open or resume a session, so that their clients reconnect. Requests that
    /// can safely be proposed again are kept. Each request has an increasing ticket number, and only those
    /// below `ticket` are failed.
    pub fn fail_connects_before(&self, ticket: u64) {
        let error = Error::new(ErrorKind::Unavailable, "lost the connection to the leader; reconnect");
        self.lock().fail_calls(&error, |number, call| {
            number < ticket && call.attaching.is_some() && call.command.is_none()
        });
    }

    /// Fails the pending calls that have no request id with `OutcomeUnknown`. They cannot be deduplicated, so
    /// it is not safe to propose them again. Calls are numbered in order, and only those with a number below
    /// `ticket` are failed.
    pub fn fail_calls_before(&self, ticket: u64) {
        let error = Error::new(
            ErrorKind::OutcomeUnknown,
            format!("lost the connection to the leader while the write was in flight; {RETRY_ADVICE}"),
        );
        self.lock().fail_calls(&error, |number, call| number < ticket && call.command.is_none());
    }

    /// Records that the leader has confirmed the heartbeats of these sessions. `sent_at` is the time at which
    /// the heartbeats were sent to the leader.
    pub fn confirm_sessions(&self, sessions: &[(SessionId, AttachEpoch)], sent_at: Instant) {
        let inner = self.lock();
        for (session, epoch) in sessions {
            if let Some(attached) = inner.attached.get(session).filter(|attached| attached.epoch == *epoch) {
                attached.confirmed_at.send_replace(sent_at);
            }
        }
    }

    /// Releases the clients that are waiting for updates, when this member can no longer keep its state
    /// current. Fails all pending calls with `reason`, and detaches every session that has a write in flight
    /// or a watch. The other sessions stay attached and can still read with session consistency.
    pub fn end_waiting_clients(&self, reason: &Error) {
        let mut inner = self.lock();
        let is_waiting = |attached: &Attached| {
            !attached.in_flight.is_empty() || inner.watches.count_of(attached.watcher) > 0
        };
        let waiting = inner.attached.iter().filter(|(_, attached)| is_waiting(attached));
        for session in waiting.map(|(session, _)| *session).collect::<Vec<_>>() {
            inner.detach(session, Some(reason.clone()));
        }
        inner.fail_all_calls(reason);
    }

    /// Queues a heartbeat response after all events queued so far.
    pub fn queue_heartbeat_response(&self, session: SessionId, epoch: AttachEpoch, sequence: u64) {
        let state = self.state();
        let inner = self.lock();
        if let Some(attached) = inner.attached.get(&session).filter(|attached| attached.epoch == epoch) {
            let zxid = state.zxid();
            let delivered_through = Position::after(zxid);
            attached.outbox.push(Outgoing::Heartbeat { sequence, zxid, delivered_through });
        }
    }

    /// Detaches a connection and removes its watches. The session can still be resumed.
    pub fn detach(&self, session: SessionId, epoch: AttachEpoch) {
        let mut inner = self.lock();
        if inner.attached.get(&session).is_some_and(|attached| attached.epoch == epoch) {
            inner.detach(session, None);
        }
    }
}

impl Inner {
    /// Delivers a command's outcome to its client, if that client is connected to this member. Returns the
    /// client's session if it has deferred reads that can now run.
    pub(super) fn respond(
        &mut self,
        state: &State,
        member: MemberId,
        command: &Command,
        applied: Applied,
    ) -> Option<SessionId> {
        let reader = match &command.origin {
            Origin::Session { session, epoch, number, .. } => {
                self.complete_write(*session, *epoch, *number, applied.outcome).then_some(*session)
            }
            Origin::Call { member: origin, ticket, .. } | Origin::Claim { member: origin, ticket, .. } => {
                self.detach_if_moved(&applied.outcome);
                if *origin == member {
                    self.completed_writes += 1;
                    self.complete_call(state, *ticket, applied.outcome);
                }
                None
            }
            Origin::Internal => None,
        };
        if let Some(session) = applied.ended_session {
            self.detach(session, Some(Error::new(ErrorKind::SessionExpired, "the session has ended")));
        }
        reader
    }

    /// Delivers the outcome of a session's write. Returns whether a deferred read was waiting for this write.
    fn complete_write(
        &mut self,
        session: SessionId,
        epoch: AttachEpoch,
        number: WriteNumber,
        outcome: CommandOutcome,
    ) -> bool {
        let Some(attached) = self.attached.get_mut(&session).filter(|attached| attached.epoch == epoch)
        else {
            return false;
        };
        self.completed_writes += 1;
        // Consecutive writes of a session share one wake-up, and the first of them has waited longest.
        let is_first =
            !matches!(self.wakes.last(), Some(Wake::Session(last)) if Arc::ptr_eq(last, &attached.progress));
        match outcome {
            CommandOutcome::Reply(reply) | CommandOutcome::Repeat(reply) => {
                if is_first && self.slow_write.is_none() {
                    self.slow_write = attached.in_flight.older_than(SLOW_REQUEST);
                }
                if attached.in_flight.applied(number)
                    && attached.outbox.push_quietly(Outgoing::Write { number, reply }) == Pushed::First
                {
                    self.wakes.push(Wake::Outbox(attached.outbox.clone()));
                }
            }
            // The reply is no longer cached, so there is nothing to send.
            CommandOutcome::Forgotten => {
                attached.in_flight.applied(number);
            }
            CommandOutcome::Gap { .. } => self.gap_seen = true,
            CommandOutcome::Stale(error) => attached.outbox.close(error),
        }
        if is_first {
            self.wakes.push(Wake::Session(attached.progress.clone()));
        }
        attached.deferred.front().is_some_and(|deferred| deferred.after_write <= number)
    }

    fn complete_call(&mut self, state: &State, ticket: u64, outcome: CommandOutcome) {
        let Some(call) = self.calls.remove(&ticket) else { return };
        // The epoch in a repeated reply belongs to the connection of the first attempt.
        let attaching = call.attaching.filter(|_| !matches!(outcome, CommandOutcome::Repeat(_)));
        let result = match outcome {
            CommandOutcome::Reply(reply) | CommandOutcome::Repeat(reply) => Ok(reply),
            // A retryable error would promise that the write has no effect. But this rejection is not
            // recorded under the request id, so another copy of the resent command can still execute. Report
            // the outcome as unknown instead.
            CommandOutcome::Stale(error) if call.was_resent && error.kind.is_retryable() => Err(Error::new(
                ErrorKind::OutcomeUnknown,
                format!(
                    "the write may have taken effect: it was sent to the leader more than once, and one \
                     attempt was rejected ({}); retry with the same request_id",
                    error.detail
                ),
            )),
            CommandOutcome::Stale(error) => Err(error),
            CommandOutcome::Forgotten | CommandOutcome::Gap { .. } => Err(Error::new(
                ErrorKind::OutcomeUnknown,
                "the write's outcome is unknown: its original reply is no longer cached",
            )),
        };
        let mut attached = None;
        if let (Some(attaching), Ok(WriteReply { result: Ok(done), .. })) = (attaching, &result)
            && let WriteResult::SessionOpened(attachment) | WriteResult::Attached(attachment) = done
        {
            self.attach(state, attachment, attaching);
            attached = Some((attachment.session, attachment.epoch));
        }
        self.wakes.push(Wake::Call(call.responder, result, attached));
    }

    fn attach(&mut self, state: &State, attachment: &Attachment, attaching: AttachParams) {
        let AttachParams { outbox, identities, acknowledged, progress, confirmed_at } = attaching;
        self.detach(attachment.session, Some(moved()));
        let watcher = self.add_watcher(state, outbox.clone(), identities, Some(attachment.session));
        let mut replies = state.replies_after(attachment.session, acknowledged);
        // Notify the client of unacknowledged writes whose replies were evicted from the cache.
        let kept_from = replies.first().map_or(attachment.last_applied.0 + 1, |(number, _)| number.0);
        let forgotten_from =
            acknowledged.0.saturating_add(1).max(kept_from.saturating_sub(EVICTED_REPORTED_MAX));
        for number in (forgotten_from..kept_from).map(WriteNumber) {
            let detail = "the write has taken effect; its reply is no longer cached";
            outbox.push(rejection(state, number, Error::new(ErrorKind::OutcomeUnknown, detail)));
        }
        if is_injected(InjectedBug::MissedResponsesNotResent) {
            replies.clear();
        } else if is_injected(InjectedBug::ResponsesReversed) {
            replies.reverse();
        }
        for (number, reply) in replies {
            outbox.push(Outgoing::Write { number, reply });
        }
        let epoch = attachment.epoch;
        let in_flight = InFlight::new(outbox.backlog());
        let attached =
            Attached { epoch, watcher, outbox, in_flight, deferred: VecDeque::new(), progress, confirmed_at };
        self.attached.insert(attachment.session, attached);
        self.attached_count.store(self.attached.len(), Ordering::Relaxed);
    }

    /// Closes a session's old connection to this member if `outcome` shows that the session was resumed on a
    /// new connection, on any member. Heartbeats on the old connection no longer keep the session alive, so
    /// they must not be acknowledged.
    fn detach_if_moved(&mut self, outcome: &CommandOutcome) {
        if let CommandOutcome::Reply(WriteReply { result: Ok(WriteResult::Attached(attachment)), .. }) =
            outcome
            && self.attached.get(&attachment.session).is_some_and(|here| here.epoch < attachment.epoch)
        {
            self.detach(attachment.session, Some(moved()));
        }
    }

    pub(super) fn detach(&mut self, session: SessionId, reason: Option<Error>) {
        if let Some(attached) = self.attached.remove(&session) {
            self.attached_count.store(self.attached.len(), Ordering::Relaxed);
            if let Some(reason) = reason {
                attached.outbox.close(reason);
            }
            self.watches.remove_watcher(attached.watcher);
            self.watchers.remove(&attached.watcher);
            attached.progress.notify_one();
        }
    }

    pub(super) fn disconnect_all(&mut self, reason: &Error) {
        let sessions: Vec<SessionId> = self.attached.keys().copied().collect();
        for session in sessions {
            self.detach(session, Some(reason.clone()));
        }
        self.fail_all_calls(reason);
        for (watcher, removed) in self.watchers.drain() {
            removed.outbox.close(reason.clone());
            self.watches.remove_watcher(watcher);
        }
    }

    fn fail_all_calls(&mut self, reason: &Error) {
        // A failed connection attempt can always be retried, even if it took effect, so it gets `reason`
        // unchanged. All other calls get `OutcomeUnknown`.
        self.fail_calls(reason, |_, call| call.attaching.is_some());
        let detail = format!("{}; {RETRY_ADVICE}", reason.detail);
        self.fail_calls(&Error::new(ErrorKind::OutcomeUnknown, detail), |_, _| true);
    }

    fn fail_calls(&mut self, error: &Error, is_lost: impl Fn(u64, &PendingCall) -> bool) {
        for (_, call) in self.calls.extract_if(|number, call| is_lost(*number, call)) {
            let _ = call.responder.send(Err(error.clone()));
        }
    }
}

pub(super) fn rejection(state: &State, number: WriteNumber, error: Error) -> Outgoing {
    Outgoing::Write { number, reply: WriteReply { zxid: state.zxid(), result: Err(error) } }
}

fn moved() -> Error {
    Error::new(ErrorKind::SessionMoved, "the session was attached to another connection")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_withdrawn_call_is_never_resent_and_a_resent_one_has_an_unknown_outcome() {
        let local = LocalState::new(MemberId(1), State::new(), 0);
        let withdraw = |ticket| local.withdraw_call(ticket, Error::from(ErrorKind::Overloaded)).kind;
        let _responses = [(1, Some("first")), (2, Some("second")), (3, None)].map(|(ticket, command)| {
            local.expect_call(ticket, None, command.map(Bytes::from).map(Proposal::from))
        });
        assert_eq!(withdraw(1), ErrorKind::Overloaded);
        let resent: Vec<_> = local.unapplied().into_iter().map(|proposal| proposal.command).collect();
        assert_eq!(resent, [Bytes::from("second")]);
        assert_eq!(withdraw(2), ErrorKind::OutcomeUnknown);
        assert_eq!(withdraw(3), ErrorKind::Overloaded, "a call without a request id is not resent");
    }
}
