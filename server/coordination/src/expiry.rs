//! Expires sessions.
//!
//! A timer only *proposes* an expiry. The state machine validates the proposal again when it applies it.
//! Timers use the leader's monotonic clock. A new leader starts them once it has confirmed its leadership, each
//! at the silence that its predecessors have recorded in the log. Within a term, [outages](crate::outages) postpone
//! them.

use std::time::Duration;

use quorate_consensus::Leadership;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_core::operations::command::{CloseReason, Operation, Silence};
use quorate_core::state::State;
use quorate_state::load::client_name;
use tokio::time::{Instant, sleep, timeout};

use crate::deadlines::Expiry;
use crate::outages::{Contact, OutageDetector, QuorumClock};
use crate::{Sessions, Writes};

/// How often the leader checks for timed-out sessions.
const SESSION_TICK: Duration = Duration::from_millis(200);
/// How often the leader enforces the health checks of Consul's sessions.
const CHECKS_TICK: Duration = Duration::from_secs(1);
/// The maximum number of records of silence in one command. Further ones follow in the next.
const SILENCES_MAX: usize = 2048;
/// An upper bound of the bytes that each such record adds to a command.
const SILENCE_BYTES_MAX: usize = 64;

impl Sessions {
    /// Runs the expiry timers until the member stops. Every member tracks node ages, but only the leader
    /// expires sessions and nodes.
    pub async fn run_expiry(&self) {
        tokio::join!(self.run_session_expiry(), self.run_node_expiry());
    }

    async fn run_session_expiry(&self) {
        let mut leadership = self.replica.leadership();
        loop {
            let Leadership { leader, term } = *leadership.borrow_and_update();
            let leads = leader == Some(self.member) || is_injected(InjectedBug::ExpireByLocalClock);
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                () = self.run_term(term), if leads => {}
            }
        }
    }

    /// Runs the session timers as the leader of `term`, until it is cancelled.
    async fn run_term(&self, term: u64) {
        // Start the timers only after a read barrier has confirmed this leader. From then on, no earlier leader can
        // acknowledge a heartbeat, and all records of silence are applied.
        while self.replica.read_barrier().await.is_err() {
            sleep(SESSION_TICK).await;
        }
        if !is_injected(InjectedBug::OldDeadlines) {
            self.local.with_state(|state| self.deadlines.begin_term(state.sessions()));
        }
        let expire = async {
            let mut outages = OutageDetector::start();
            let mut checks_next = Instant::now();
            loop {
                if Instant::now() >= checks_next {
                    checks_next = Instant::now() + CHECKS_TICK;
                    self.enforce_session_checks(term);
                }
                sleep(SESSION_TICK).await;
                self.expire_sessions(term, &mut outages).await;
            }
        };
        tokio::join!(biased; expire, self.record_silences(term));
    }

    /// Writes records of silence and their withdrawals, one batch at a time, so that they stay in order. Returns
    /// once every inherited session has been heard from or has ended.
    async fn record_silences(&self, term: u64) {
        let writes = Writes { fence: Some(term), ..Writes::clone(&self.writes) };
        let mut clock = QuorumClock::start(Contact::now(&self.replica));
        while !self.deadlines.with_silences(|silences| silences.is_empty()) {
            let _ = timeout(SESSION_TICK, self.deadlines.withdrawal_due.notified()).await;
            clock.tick(SESSION_TICK, Contact::latest(&self.replica));
            let now = clock.elapsed();
            let mut has_committed = false;
            while let Some(batch) = self.next_silences(now, has_committed) {
                let operation = Operation::RecordSilence(batch.clone());
                let reply = writes.call(writes.next_ticket(), Vec::new(), operation, None, None).await;
                if !reply.is_ok_and(|reply| reply.result.is_ok()) {
                    break;
                }
                self.deadlines.with_silences(|silences| silences.applied(&batch));
                has_committed = true;
            }
        }
    }

    /// Returns the next batch to write, `now` after the start of the term. `has_committed` says whether a batch has just
    /// been applied.
    fn next_silences(&self, now: Duration, has_committed: bool) -> Option<Vec<Silence>> {
        let count_max = (self.limits.request_bytes / SILENCE_BYTES_MAX).clamp(1, SILENCES_MAX);
        // Clients wait for the withdrawals.
        let withdrawals = self.deadlines.with_silences(|silences| silences.withdrawals(count_max));
        if !withdrawals.is_empty() {
            return Some(withdrawals);
        }
        // Write no record unless its withdrawal can be written too. It would block a live client's heartbeats.
        if now < SESSION_TICK || self.availability.check_ready().is_err() {
            return None;
        }
        self.local.with_state(|state| {
            // Expiry also runs while an old cluster waits for its upgrade.
            let is_supported = state.cluster_version().records_silence();
            let epoch_of = |id| state.session(id).filter(|_| is_supported).map(|session| session.epoch);
            self.deadlines.with_silences(|silences| {
                // Readiness lags behind a stall by seconds, so an empty batch first shows that writes commit.
                if !has_committed && silences.has_due(now, epoch_of) {
                    return Some(Vec::new());
                }
                Some(silences.take_due(now, count_max, epoch_of)).filter(|due| !due.is_empty())
            })
        })
    }

    /// Proposes the expiry of timed-out sessions, provided that a quorum currently responds.
    async fn expire_sessions(&self, term: u64, outages: &mut OutageDetector) {
        let local = &self.local;
        let deadlines = &self.deadlines;
        let replica = &self.replica;
        // Expire nothing while writes fail, because a client that has lost its member needs a write to reconnect.
        // Returning before `observe` makes this time count as an outage.
        let write_stall = *self.availability.write_stall.lock();
        if replica.write_rejection().is_some() || write_stall >= replica.timing().of_quorum().stall() {
            return;
        }
        let mut observe = |contact| {
            if let Some(outage) = outages.observe(contact)
                && !is_injected(InjectedBug::ExpireByLocalClock)
            {
                deadlines.postpone(outage);
            }
        };
        observe(Contact::latest(replica));
        if local.with_state(State::is_importing_all) {
            // Clients cannot connect during the import. Every session gets its full timeout afterwards.
            deadlines.restart_all();
            return;
        }
        if !local.with_applied_state(|index, state| deadlines.any_timed_out(index, state.sessions())) {
            return;
        }
        if !self.has_quorum().await {
            // Wait until the quorum is back, and then postpone the deadlines for the outage.
            if replica.read_barrier().await.is_ok() {
                observe(Contact::now(replica));
            }
            return;
        }
        // While there was no quorum, the members could not deliver their clients' heartbeats. Give those
        // heartbeats time to arrive before expiring any session.
        sleep(SESSION_TICK).await;
        observe(Contact::latest(replica));
        observe(Contact::now(replica));
        let expiries =
            local.with_applied_state(|index, state| deadlines.mark_timed_out(index, state.sessions()));
        for Expiry { session, .. } in expiries.iter().filter(|ending| ending.is_new) {
            let client = client_name(&local.last_identities(*session));
            let member = local.with_state(|state| state.session(*session).map(|known| known.member.0));
            let last_heartbeat_ms = deadlines.idle_time(*session).map(|idle| idle.as_millis());
            tracing::info!(%session, client, member, last_heartbeat_ms, "session timed out; expiring it");
            self.metrics.sessions_expired.inc();
        }
        for Expiry { session, epoch, .. } in expiries {
            let reason = CloseReason::Expired { epoch };
            if self.writes.propose_internal(term, Operation::CloseSession { session, reason }).is_err() {
                return; // the proposal queue is full; a later scan retries
            }
        }
    }

    /// Returns whether a quorum currently responds. Nothing may be expired without one.
    pub(super) async fn has_quorum(&self) -> bool {
        is_injected(InjectedBug::ExpireByLocalClock)
            || matches!(
                timeout(self.replica.timing().of_quorum().request(), self.replica.touch(Vec::new())).await,
                Ok(Ok(_))
            )
    }
}
