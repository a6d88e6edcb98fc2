//! Turns a client's write request into a command for the Raft log, and proposes the command until this member
//! has applied it or it has failed.
//!
//! Each write of a session has a sequence number, and the member keeps the write until it is applied.
//! [`Writes::run_resends`] proposes the pending writes again, in order, after a leader change, a gap in
//! the sequence numbers or a period without progress. This is safe because the state machine deduplicates by
//! sequence number. A write without a session is proposed again only if it has a request id; otherwise a
//! lost one fails with `OutcomeUnknown`. A write that is tied to one leader's term (see the `leader`
//! module) is neither forwarded nor resent.
//!
//! The proposer in [`quorate_consensus`] sends the commands to the leader.

mod claimant;
mod resends;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_consensus::Leadership;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::{self, Role};
use quorate_core::access::validation;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId, WriteNumber};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_core::operations::command::{Command, Operation, Origin, RequestId};
use quorate_core::operations::description::Feature;
use quorate_core::operations::reply::WriteReply;
use quorate_core::operations::request::Consistency;
use quorate_core::operations::step::{Rights, Step};
use quorate_core::registry::layout::{self, RegistryPath};
use quorate_core::registry::{Instance, plain_writes, shards};
use quorate_core::state::Caller;
use quorate_core::text::HostPort;
use quorate_runtime::traces::TARGET;
use quorate_state::load::Usage;
use quorate_state::local_state::{AttachParams, CallResult};
use quorate_state::proposal::Proposal;
use quorate_transport::security::identity;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{Instrument, trace_span};

pub(crate) use self::claimant::Claimant;
use self::resends::{Event, Observed, Resends};
use crate::Writes;
use crate::access::how_to_grant;

/// How long a write without a session waits for its result. Afterwards, a linearizable read settles its outcome.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long such a write may take to reach the leader's log. The margin allows for clocks of different rates.
const APPEND_TIMEOUT: Duration = Duration::from_secs(28);
/// How often the member checks whether pending writes must be proposed again, once it suspects a loss.
const RESEND_TICK: Duration = Duration::from_millis(100);
/// How often it checks for stalled writes otherwise.
const QUIET_TICK: Duration = Duration::from_secs(1);

impl Writes {
    /// Executes a write without a session.
    ///
    /// # Errors
    /// `Overloaded` or `Unavailable` if the write had no effect; `OutcomeUnknown` if it may have been
    /// applied. Errors of the state machine, such as `NodeExists`, are inside the reply.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the write's outcome unknown.
    pub async fn write(
        &self,
        identities: Vec<Identity>,
        operation: Operation,
        request: Option<RequestId>,
    ) -> CallResult {
        let session = self.claimant.as_ref().map(|claimant| claimant.session);
        let admitted = self.admit(&operation, &identities, session);
        admitted.inspect_err(|rejection| {
            self.authorizer.audit_rejected_write(&operation, &identities, rejection)
        })?;
        let operation = if self.foresees_denial(&operation, &identities) {
            Box::pin(self.confirm_denial(operation, &identities)).await?
        } else {
            operation
        };
        match &self.claimant {
            None => self.call(self.next_ticket(), identities, operation, request, None).await,
            Some(claimant) => Box::pin(claimant.write(self, identities, operation)).await,
        }
    }

    /// Returns the error for a command with which this member's clients alone exceed a rate quota.
    pub(super) fn throttled(&self, command: &Command) -> Option<Error> {
        let error = {
            let mut throttle = self.throttle.lock();
            let quotas = throttle.reload()?;
            throttle.check(&quotas, command).err()?
        };
        // A denial is left to the leader, because this member may not have applied a new right yet.
        (error.kind == ErrorKind::Overloaded).then_some(error)
    }

    /// Returns whether an earlier attempt of a call has taken effect, or its request id is too old to tell.
    async fn is_repeated(&self, origin: &Origin) -> Result<bool, Error> {
        let Origin::Call { request: Some(request), .. } = origin else { return Ok(false) };
        self.reads.wait_fresh(Consistency::Linearizable).await?;
        Ok(self.local.with_state(|state| state.has_request(request) || state.is_request_expired(request)))
    }

    /// Returns whether this member's state denies a write that carries values. Those should stay out of the log.
    pub(super) fn foresees_denial(&self, operation: &Operation, identities: &[Identity]) -> bool {
        self.local.with_state(|state| state.without_denied_values(operation, identities)).is_some()
    }

    /// Catches up with the leader, which may just have granted the right. If the write is still denied, returns it
    /// without its values. A session's earlier writes must have been applied.
    async fn confirm_denial(
        &self,
        operation: Operation,
        identities: &[Identity],
    ) -> Result<Operation, Error> {
        self.reads.wait_fresh(Consistency::Linearizable).await?;
        let Some(denied) = self.local.with_state(|state| state.without_denied_values(&operation, identities))
        else {
            return Ok(operation);
        };
        // The log does not have the paths of a rejected operation.
        if let Operation::Rejected(error) = &denied {
            self.authorizer.audit_rejected_write(&operation, identities, error);
        }
        Ok(denied)
    }

    /// Rejects a write that exceeds a limit, is invalid or lacks a required role, before it reaches the log.
    fn admit(
        &self,
        operation: &Operation,
        identities: &[Identity],
        session: Option<SessionId>,
    ) -> Result<(), Error> {
        if self.local.load().is_counting() {
            let usage = |step: &Step<'_>| Usage {
                writes: 1,
                bytes: step.data.map_or(0, <[u8]>::len) as u64,
                ..Usage::default()
            };
            let mut parts = operation
                .steps()
                .filter(|step| step.rights != Rights::Precondition)
                .map(|step| (step.path, usage(&step)));
            self.local.load().count_parts(Caller { identities, session }, &mut parts);
        }
        if operation.describe().feature == Feature::Bulk {
            self.local.with_state(|state| state.authorize_bulk_write(identities))?;
        }
        self.limits.check(operation)?;
        self.authorizer.authorize_export_changes(operation, identities)?;
        if roles::touches_admin_only(operation) {
            self.validate_role_write(operation, identities)?;
        }
        self.check_probes(operation, identities)?;
        // The leader's own writes come from the API, and must go on if an earlier release has stored a bad record.
        if self.fence.is_none() && plain_writes::needs_check(operation) {
            self.local.with_state(|state| plain_writes::check(state, operation, identities))?;
        }
        if shards::needs_check(operation) {
            self.local.with_state(|state| shards::check_write(state, operation, identities))?;
        }
        if roles::touches_quotas(operation) {
            self.check_admin(identities, "quotas")?;
            self.local.with_state(|state| validation::check_quota_paths(state, operation))?;
        }
        Ok(())
    }

    /// Keeps a client from using the members' place in the network through the checks of an instance that it writes.
    fn check_probes(&self, operation: &Operation, identities: &[Identity]) -> Result<(), Error> {
        for (path, data) in operation.written_data().filter(|(path, _)| path.starts_with(layout::ROOT)) {
            let RegistryPath::Instance(..) = layout::classify(path) else { continue };
            let Ok(instance) = Instance::decode(data) else { continue };
            let stored = || self.local.with_state(|state| Instance::decode(state.peek(path)?.1?).ok());
            let is_own_host = |host: &str| {
                let own = self.replica.members().into_iter().find(|member| member.id == self.member);
                own.is_some_and(|own| {
                    HostPort::split(&own.address.peer).is_some_and(|peer| peer.bare_host() == host)
                })
            };
            let checked =
                self.limits.check_targets.check_requests(&instance, stored, is_own_host, identities);
            if checked.is_err() && !self.authorizer.acts_as(Role::Operator, identities) {
                return checked;
            }
        }
        Ok(())
    }

    /// Validates a write to the nodes that define roles, accounts or links.
    fn validate_role_write(&self, operation: &Operation, identities: &[Identity]) -> Result<(), Error> {
        self.local.with_state(|state| {
            // Apply denies every other caller.
            if state.has_role(identities, Role::Admin) {
                validation::check_deletions(state, operation)?;
            }
            validation::check_write(state, operation, identity::check_exact)
        })
    }

    /// Rejects a caller without the `admin` role, if this member requires roles for administration.
    pub(super) fn check_admin(&self, identities: &[Identity], resource: &str) -> Result<(), Error> {
        let is_admin = || self.local.with_state(|state| state.has_role(identities, Role::Admin));
        if self.authorizer.requires_roles() && !is_admin() {
            return Err(Error::new(
                ErrorKind::NoAuth,
                format!("only the role admin may change {resource}; {}", how_to_grant(Role::Admin)),
            ));
        }
        Ok(())
    }

    /// Returns a new id for a write without a session. The id is stored in the write's log entry, so that
    /// this member can pass the result to the waiting caller when it applies the entry.
    pub fn next_ticket(&self) -> u64 {
        self.ticket.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Proposes a command without a session, and waits until this member has applied it.
    pub async fn call(
        &self,
        ticket: u64,
        identities: Vec<Identity>,
        operation: Operation,
        request: Option<RequestId>,
        attaching: Option<AttachParams>,
    ) -> CallResult {
        if operation.attaches_session() {
            // Apply makes the same check. This one keeps reconnecting clients from filling the log.
            self.local.with_state(|state| state.check_imports(&operation, &identities))?;
        }
        let fence = self.fence.filter(|_| !is_injected(InjectedBug::UnfencedLeaderWrites));
        // A call is resent only if apply detects its second copy. A fenced one must not reach another leader.
        let is_resent = (request.is_some() || self.claimant.is_some()) && fence.is_none();
        let origin = match &self.claimant {
            None => Origin::Call { member: self.member, ticket, request },
            Some(claimant) => claimant.origin(self.member, ticket),
        };
        let command = {
            let command = Command { origin, identities: identities.into(), operation };
            // The retry of a call that has taken effect must get its first response, not a rejection.
            if let Some(error) = self.throttled(&command)
                && !Box::pin(self.is_repeated(&command.origin)).await?
            {
                self.authorizer.audit_rejected_write(&command.operation, &command.identities, &error);
                return Ok(WriteReply { zxid: self.view.last_zxid(), result: Err(error) });
            }
            command.encoded()
        };
        self.limits.check_encoded(command.len())?;
        self.availability.ensure_serving().await?;
        if let Some(why) = self.replica.write_rejection() {
            return Err(Error::new(ErrorKind::Overloaded, why));
        }
        let _started = self.metrics.proposal.start_timer();
        let submitted = Instant::now();
        // However this call ends, the guard withdraws the copies that still wait on this member.
        let (proposal, _guard) = Proposal::guarded(command.clone(), submitted + APPEND_TIMEOUT);
        let response = self.local.expect_call(ticket, attaching, is_resent.then(|| proposal.clone()));
        let _forget = ForgetCall { writes: self, ticket };
        if let Some(term) = fence {
            self.replica.try_propose_as_leader(term, proposal.command)?;
            // No timeout: the write may commit as long as the term lasts, and the caller's next write must
            // not overtake it.
            return tokio::select! {
                biased;
                Ok(result) = response => result,
                error = self.term_ended(term) => Err(error),
            };
        }
        let queued = match self.replica.try_propose(proposal.clone()) {
            // Most gRPC libraries do not retry `Overloaded`. The request budget limits the calls that wait here.
            Err(full) => {
                let queued = Box::pin(timeout(APPEND_TIMEOUT, self.replica.propose(vec![proposal])));
                queued.await.unwrap_or(Err(full))
            }
            queued => queued,
        };
        queued.map_err(|rejection| self.local.withdraw_call(ticket, rejection))?;
        let committed = timeout_at(submitted + CALL_TIMEOUT, response)
            .instrument(trace_span!(target: TARGET, "commit and apply"));
        match committed.await {
            Ok(Ok(result)) => {
                result.inspect(|_| self.reads.slow.write(&self.replica, &command, submitted.elapsed()))
            }
            Ok(Err(_)) | Err(_) => Err(Error::new(
                ErrorKind::OutcomeUnknown,
                format!(
                    "write timed out after {} s: check that the cluster has a quorum",
                    CALL_TIMEOUT.as_secs()
                ),
            )),
        }
    }

    /// Waits until this member is no longer the leader of `term`. Returns an `OutcomeUnknown` error, for
    /// failing the leader-only writes of that term that are still in flight.
    async fn term_ended(&self, term: u64) -> Error {
        let leading = Leadership { leader: Some(self.member), term };
        // The channel closes when the member stops, which also ends the term.
        let _ = self.replica.leadership().wait_for(|current| *current != leading).await;
        Error::new(ErrorKind::OutcomeUnknown, format!("this member is no longer the leader of term {term}"))
    }

    /// Proposes an internal command, such as an expiry, without waiting. The command includes the version of
    /// the session or node that it is based on, so applying it late is harmless. It is appended only in
    /// `term`, because a later leader may have newer information.
    pub(super) fn propose_internal(&self, term: u64, operation: Operation) -> Result<(), Error> {
        let command = Command { origin: Origin::Internal, identities: [].into(), operation };
        if is_injected(InjectedBug::ExpireByLocalClock) {
            return self.replica.try_propose(command.encoded());
        }
        self.replica.try_propose_as_leader(term, command.encoded())
    }

    /// Proposes a command without waiting for its result.
    pub fn propose_without_waiting(&self, operation: Operation) -> Result<(), Error> {
        let origin = Origin::Call { member: self.member, ticket: self.next_ticket(), request: None };
        self.replica.try_propose(Command { origin, identities: [].into(), operation }.encoded())
    }

    /// Builds the command for a session's next write. If this member rejects the write, the command carries the error
    /// instead, so that the sequence numbers of the session's writes have no gap.
    ///
    /// # Errors
    /// Fails if there is no quorum to confirm a foreseen denial. The client must then reconnect.
    pub(super) async fn command_for_session(
        &self,
        (session, epoch): (SessionId, AttachEpoch),
        identities: &Arc<[Identity]>,
        number: WriteNumber,
        acknowledged: WriteNumber,
        operation: Operation,
        is_denial_foreseen: bool,
    ) -> Result<Command, Error> {
        let operation = match self.admit(&operation, identities, Some(session)) {
            Ok(()) if is_denial_foreseen => Box::pin(self.confirm_denial(operation, identities)).await?,
            Ok(()) => operation,
            Err(rejection) => {
                self.authorizer.audit_rejected_write(&operation, identities, &rejection);
                Operation::Rejected(rejection)
            }
        };
        let origin = Origin::Session { session, epoch, number, acknowledged };
        Ok(Command { origin, identities: identities.clone(), operation })
    }

    /// Proposes a session's command. Returns `false` if nothing was proposed, for example because the session has moved
    /// to another connection.
    pub(super) async fn propose_for_session(&self, mut command: Command) -> bool {
        let mut encoded = command.encoded();
        if let Err(rejection) = self.limits.check_encoded(encoded.len()) {
            // Drop the identities too, because they may be what exceeds the limit.
            command.identities = Arc::default();
            command.operation = Operation::Rejected(rejection);
            encoded = command.encoded();
        }
        self.local.expect_write(&command, encoded.clone())
            && self.replica.propose(vec![encoded.into()]).await.is_ok()
    }

    /// Runs the background task that resends pending writes when they may have been lost, for example after a
    /// leader change. Returns when the member stops.
    pub async fn run_resends(&self) {
        let mut leadership = self.replica.leadership();
        let mut lost = self.replica.lost();
        let mut resends = Resends::new(*leadership.borrow_and_update());
        loop {
            let stall = self.replica.timing().of_quorum().stall();
            let tick =
                if resends.is_quiet() { self.replica.ticker().next(QUIET_TICK) } else { sleep(RESEND_TICK) };
            // Each later write of the session finds the same gap, and one resend serves them all.
            let gap = async {
                self.local.next_gap().await;
                sleep(RESEND_TICK).await;
            };
            let event = tokio::select! {
                changed = leadership.changed() => match changed {
                    Ok(()) => Event::Leadership(*leadership.borrow_and_update()),
                    Err(_) => return,
                },
                Ok(()) = lost.changed() => Event::StreamBroken,
                () = gap => Event::Tick,
                () = tick => Event::Tick,
            };
            if let Some((command, took)) = self.local.take_slow_write() {
                self.reads.slow.write(&self.replica, &command, took);
            }
            let observed = Observed {
                applied_index: self.local.progress_now().index,
                has_gap: self.local.gap_seen(),
                is_waiting: !self.replica.has_commands_in_flight() && self.local.has_unapplied(),
                stall,
                now: Instant::now(),
            };
            let actions = resends.step(event, observed, || self.next_ticket());
            if let Some(ticket) = actions.fail_connects_before {
                self.local.fail_connects_before(ticket);
            }
            if let Some(ticket) = actions.fail_calls_before {
                self.local.fail_calls_before(ticket);
            }
            if actions.resend && !is_injected(InjectedBug::LostWritesNotResent) {
                let commands = self.local.unapplied();
                if !commands.is_empty() && self.replica.propose(commands).await.is_err() {
                    return;
                }
            }
        }
    }
}

struct ForgetCall<'a> {
    writes: &'a Writes,
    ticket: u64,
}

impl Drop for ForgetCall<'_> {
    fn drop(&mut self) {
        self.writes.local.forget_call(self.ticket);
    }
}
