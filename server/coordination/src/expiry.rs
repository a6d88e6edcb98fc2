//! Expires sessions.
//!
//! A timer only *proposes* an expiry. The state machine validates the proposal again when it applies it.
//! Timers use the leader's monotonic clock. A new leader restarts all of them once it has confirmed its
//! leadership, because it cannot know which heartbeats its predecessor acknowledged. Within a term,
//! [outages](crate::outages) postpone them.

use std::time::Duration;

use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_core::operations::command::{CloseReason, Operation};
use quorate_core::state::State;
use quorate_state::load::client_name;
use tokio::time::{Instant, sleep, timeout};

use crate::Sessions;
use crate::deadlines::Expiry;
use crate::outages::{Contact, OutageDetector};

/// How often the leader checks for timed-out sessions.
const SESSION_TICK: Duration = Duration::from_millis(200);
/// How often the leader enforces the health checks of Consul's sessions.
const CHECKS_TICK: Duration = Duration::from_secs(1);

impl Sessions {
    /// Runs the expiry timers until the member stops. Every member tracks node ages, but only the leader
    /// expires sessions and nodes.
    pub async fn run_expiry(&self) {
        tokio::join!(self.run_session_expiry(), self.run_node_expiry());
    }

    async fn run_session_expiry(&self) {
        let mut leadership = self.replica.leadership();
        leadership.mark_changed();
        let (mut term_served, mut checks_next) = (None, Instant::now());
        let (mut leads, mut outages) = (false, OutageDetector::start());
        loop {
            tokio::select! {
                Ok(()) = leadership.changed() => {}
                () = sleep(SESSION_TICK), if leads => {}
                else => return,
            }
            let current = *leadership.borrow_and_update();
            leads = current.leader == Some(self.member) || is_injected(InjectedBug::ExpireByLocalClock);
            if !leads {
                term_served = None;
            } else if term_served != Some(current.term) {
                // Start the timers only after a read barrier has confirmed this leader. From then on, no
                // earlier leader can acknowledge a heartbeat.
                if self.replica.read_barrier().await.is_err() {
                    continue;
                }
                (term_served, outages) = (Some(current.term), OutageDetector::start());
                if !is_injected(InjectedBug::OldDeadlines) {
                    self.deadlines.clear();
                }
            } else {
                self.expire_sessions(current.term, &mut outages).await;
            }
            if leads && Instant::now() >= checks_next {
                checks_next = Instant::now() + CHECKS_TICK;
                self.enforce_session_checks(current.term);
            }
        }
    }

    /// Proposes the expiry of timed-out sessions, provided that a quorum currently responds.
    async fn expire_sessions(&self, term: u64, outages: &mut OutageDetector) {
        let (local, deadlines) = (&self.local, &self.deadlines);
        let replica = &self.replica;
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
            deadlines.clear();
            return;
        }
        if !local.with_applied_state(|index, state| deadlines.any_timed_out(index, state.sessions())) {
            return;
        }
        if !self.has_quorum().await {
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
