//! Turns a request into a command, and proposes it until it has applied here or no longer can.
//!
//! The local state keeps a session's writes until they apply. [`Coordinator::run_resends`] proposes them
//! again, in order, after a leader change, a refused gap or a silence. That is safe because apply checks each
//! write's number. A write without a session is proposed again only if it has a request id; otherwise a
//! leader change makes its outcome unknown, and the answer says so. A write through a fenced handle (`leader`) is
//! neither forwarded nor resent.
//!
//! replica/proposer passes the commands on.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_core::acl::Identity;
use quorate_core::breaks::{Break, is_broken};
use quorate_core::command::{Command, Operation, Origin, RequestId};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId, WriteNumber};
use quorate_core::roles::{self, Role};
use tokio::time::{Instant, sleep, timeout};
use tracing::{Instrument, trace_span};

use crate::Coordinator;
use quorate_runtime::traces::TARGET;
use quorate_state::local_state::{Attaching, CallResult};

/// The longest that a unary write waits for its answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long after a leader change calls without a request id may still be answered.
const CALL_GRACE: Duration = Duration::from_secs(2);
/// Unapplied writes are proposed again when nothing has applied or been in flight for this long.
const SILENCE: Duration = Duration::from_secs(2);
/// How often the above is looked at, until nothing has applied for that long.
const RESEND_TICK: Duration = Duration::from_millis(100);

impl Coordinator {
    /// A write without a session.
    ///
    /// # Errors
    /// The rules' refusals inside the reply; `Overloaded` or `Unavailable` if nothing happened;
    /// `OutcomeUnknown` if it may have happened.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the write's outcome unknown.
    pub async fn write(
        &self,
        identities: Vec<Identity>,
        operation: Operation,
        request: Option<RequestId>,
    ) -> CallResult {
        self.admit(&operation, &identities).await?;
        self.call(self.next_ticket(), identities, operation, request, None).await
    }

    /// Refuses a write that must not reach the log.
    async fn admit(&self, operation: &Operation, identities: &[Identity]) -> Result<(), Error> {
        self.shared.limits.check(operation)?;
        if roles::touches_guarded(operation) {
            // Boxed, as it is rare and would enlarge every write's future.
            Box::pin(self.guard_roles(identities)).await?;
        }
        if roles::touches_quotas(operation) {
            self.check_admin(identities, "quotas")?;
        }
        Ok(())
    }

    /// Refuses a caller without the role `admin`, on a member where administration needs a role.
    pub(super) fn check_admin(&self, identities: &[Identity], changed: &str) -> Result<(), Error> {
        let is_admin = || self.shared.local.with_state(|state| state.has_role(identities, Role::Admin));
        if self.shared.limits.needs_roles && !is_admin() {
            return Err(Error::new(ErrorKind::NoAuth, format!("only the role admin changes {changed}")));
        }
        Ok(())
    }

    /// Proposes a call and waits until it has applied here.
    pub async fn call(
        &self,
        ticket: u64,
        identities: Vec<Identity>,
        operation: Operation,
        request: Option<RequestId>,
        attaching: Option<Attaching>,
    ) -> CallResult {
        let fence = self.fence.filter(|_| !is_broken(Break::UnfencedLeaderWrites));
        let is_resent = request.is_some() && fence.is_none();
        let origin = Origin::Call { member: self.shared.member, ticket, request };
        let command = Command { origin, identities, operation }.encoded();
        self.shared.limits.check_encoded(command.len())?;
        self.ensure_serving().await?;
        if let Some(why) = self.shared.replica.refusal() {
            return Err(Error::new(ErrorKind::Overloaded, why));
        }
        let _started = self.shared.metrics.proposal.start_timer();
        let answer = self.shared.local.expect_call(ticket, attaching, is_resent.then(|| command.clone()));
        let _forget = ForgetCall { coordinator: self, ticket };
        if let Some(term) = fence {
            self.shared.replica.try_propose_as_leader(term, command)?;
            // No timeout: while the term lasts the write may still commit, and the caller's next one must not pass it.
            return tokio::select! {
                biased;
                Ok(result) = answer => result,
                error = self.term_ended(term) => Err(error),
            };
        }
        self.shared.replica.try_propose(command)?;
        let committed =
            timeout(CALL_TIMEOUT, answer).instrument(trace_span!(target: TARGET, "commit and apply"));
        match committed.await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(Error::new(
                ErrorKind::OutcomeUnknown,
                format!("no answer within {} s: is there a quorum?", CALL_TIMEOUT.as_secs()),
            )),
        }
    }

    /// Proposes a command of the cluster itself, without waiting. The command names the state that it is
    /// based on, so it is harmless later. It is proposed only in the term in which this member judged it,
    /// because another leader may know more.
    pub(super) fn propose_for_house(&self, term: u64, operation: Operation) -> Result<(), Error> {
        let command = Command { origin: Origin::House, identities: Vec::new(), operation };
        if is_broken(Break::ExpireByLocalClock) {
            return self.shared.replica.try_propose(command.encoded());
        }
        self.shared.replica.try_propose_as_leader(term, command.encoded())
    }

    /// Proposes a command without waiting for its answer.
    pub fn propose_for_nobody(&self, operation: Operation) -> Result<(), Error> {
        let origin = Origin::Call { member: self.shared.member, ticket: self.next_ticket(), request: None };
        self.shared.replica.try_propose(Command { origin, identities: Vec::new(), operation }.encoded())
    }

    /// A session's next write, refused ones included: they fill their number with the refusal.
    /// False once the connection has lost the session.
    pub(super) async fn write_for_session(
        &self,
        (session, epoch): (SessionId, AttachEpoch),
        identities: &[Identity],
        number: WriteNumber,
        acknowledged: WriteNumber,
        operation: Operation,
    ) -> bool {
        let operation = match self.admit(&operation, identities).await {
            Ok(()) => operation,
            Err(refusal) => Operation::Refused(refusal),
        };
        let origin = Origin::Session { session, epoch, number, acknowledged };
        let mut command = Command { origin, identities: identities.to_vec(), operation };
        let mut encoded = command.encoded();
        if let Err(refusal) = self.shared.limits.check_encoded(encoded.len()) {
            // What is too large may be who the caller is.
            (command.identities, command.operation) = (Vec::new(), Operation::Refused(refusal));
            encoded = command.encoded();
        }
        self.shared.local.expect_write(&command, encoded.clone())
            && self.shared.replica.propose(vec![encoded]).await.is_ok()
    }

    /// Proposes again what may have been lost, for as long as the member lives.
    pub async fn run_resends(self) {
        let mut leadership = self.shared.replica.leadership();
        let mut lost = self.shared.replica.lost();
        let mut known = *leadership.borrow_and_update();
        let mut applied = self.shared.local.progress();
        let mut progress_seen = *applied.borrow_and_update();
        let (mut moved, mut silent_since) = (Instant::now(), Instant::now());
        let mut calls_lost: VecDeque<(Instant, u64)> = VecDeque::new();
        loop {
            let is_quiet = moved.elapsed() > SILENCE && calls_lost.is_empty();
            let pause = if is_quiet { SILENCE } else { RESEND_TICK };
            let (changed, broken) = tokio::select! {
                changed = leadership.changed() => match changed {
                    Ok(()) => (true, false),
                    Err(_) => return,
                },
                broken = lost.changed() => (false, broken.is_ok()),
                _ = applied.changed(), if is_quiet => (false, false),
                () = sleep(pause) => (false, false),
            };
            let now = Instant::now();
            let progress = *applied.borrow_and_update();
            if progress != progress_seen {
                (progress_seen, moved, silent_since) = (progress, now, now);
            }
            let mut resend = self.shared.local.gap_seen() || broken;
            let mut may_be_lost = broken;
            if changed {
                let current = *leadership.borrow_and_update();
                if current.leader.is_some() && current != known {
                    known = current;
                    resend = true;
                    may_be_lost = true;
                }
            }
            if may_be_lost {
                // Every loss counts the calls before it, also those made since the last one.
                let ticket = self.next_ticket();
                self.shared.local.fail_connects_before(ticket);
                calls_lost.push_back((now + CALL_GRACE, ticket));
            }
            if self.shared.replica.has_commands_in_flight() {
                // They are not lost, only slow. Proposing them again would add copies to a link that is busy already.
                silent_since = now;
            } else if now.duration_since(silent_since) > SILENCE {
                (silent_since, resend) = (now, true);
            }
            while let Some((when, ticket)) = calls_lost.front().copied()
                && now >= when
            {
                self.shared.local.fail_calls_before(ticket);
                calls_lost.pop_front();
            }
            if resend && known.leader.is_some() && !is_broken(Break::LostWritesStayLost) {
                let commands = self.shared.local.unapplied();
                if !commands.is_empty() && self.shared.replica.propose(commands).await.is_err() {
                    return;
                }
            }
        }
    }
}

struct ForgetCall<'a> {
    coordinator: &'a Coordinator,
    ticket: u64,
}

impl Drop for ForgetCall<'_> {
    fn drop(&mut self) {
        self.coordinator.shared.local.forget_call(self.ticket);
    }
}
