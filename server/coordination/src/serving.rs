//! Applies the [serving state](quorate_consensus::reads::serving) to clients. A stale member fails their pending
//! requests and watches with a retryable error, so that they move to another member.

use std::time::Duration;

use quorate_core::error::{Error, ErrorKind};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::Availability;
pub use quorate_consensus::leadership::timeouts::QUORUM_SILENCE_MAX;
pub use quorate_consensus::reads::serving::{Serving, StaleReason};
use quorate_runtime::log_throttle::StateLog;

/// How long a stale member (one that cannot confirm that it is up to date) waits to recover before it rejects
/// a request. The wait lets requests succeed at the end of an outage, and slows down clients that retry
/// without backoff.
const RECOVERY_GRACE: Duration = Duration::from_millis(300);
/// How often this member recomputes whether it is ready for clients. If the member is stale (possibly out of
/// date), each recomputation also disconnects the sessions that have a watch or an in-flight write.
const REFRESH: Duration = Duration::from_secs(1);

impl Availability {
    /// Returns whether this member is up to date and serves clients, or else the reason why it is stale.
    pub fn serving(&self) -> Serving {
        self.replica.serving_now()
    }

    /// Returns an upper bound on the age of this member's data, or `None` if the member has not been up to
    /// date since it started.
    pub fn data_age(&self) -> Option<Duration> {
        self.replica.data_age()
    }

    /// Returns immediately if this member is up to date. Waits while the member is starting, and briefly if
    /// it is stale.
    ///
    /// # Errors
    /// `Unavailable`, with the reason why this member is stale.
    pub async fn ensure_serving(&self) -> Result<(), Error> {
        if self.serving() == Serving::Current {
            return Ok(());
        }
        // Box this rarely used future, because it would otherwise enlarge the future of every request.
        Box::pin(async {
            self.wait_serving(|state| state != Serving::Stale(StaleReason::Starting)).await;
            let _ = timeout(RECOVERY_GRACE, self.until_current()).await;
        })
        .await;
        match self.serving() {
            Serving::Current => Ok(()),
            Serving::Stale(reason) => Err(reason.into()),
        }
    }

    /// Resolves when this member is up to date.
    pub async fn until_current(&self) {
        self.wait_serving(|state| state == Serving::Current).await;
    }

    /// Waits for at most `limit` while this member is stale and may still recover.
    pub async fn wait_for_recovery(&self, limit: Duration) {
        let is_settled = |state| {
            matches!(state, Serving::Current | Serving::Stale(StaleReason::Stopping | StaleReason::Removed))
        };
        let _ = timeout(limit, self.wait_serving(is_settled)).await;
    }

    /// Resolves when this member is stale, with the reason.
    pub async fn until_stale(&self) -> StaleReason {
        match self.wait_serving(|state| state != Serving::Current).await {
            Serving::Stale(reason) => reason,
            Serving::Current => {
                unreachable!("`wait_serving` returns only a state that satisfies the condition")
            }
        }
    }

    async fn wait_serving(&self, condition: impl Fn(Serving) -> bool) -> Serving {
        let mut serving = self.replica.serving();
        *serving.wait_for(|state| condition(*state)).await.expect("the replica owns the sender")
    }

    /// Returns whether a load balancer should send clients to this member.
    ///
    /// # Errors
    /// This member is stale, its disk has stalled, the cluster is retired, the leader's disk is full, or writes do
    /// not complete for another reason.
    pub fn check_ready(&self) -> Result<(), Error> {
        if let Serving::Stale(reason) = self.serving() {
            return Err(reason.into());
        }
        self.local.cluster().check_active()?;
        let timing = self.replica.timing();
        if timing.disk_stall() >= Some(timing.of_quorum().stale()) {
            return Err(Error::new(ErrorKind::Unavailable, StaleReason::DiskStalled.to_string()));
        }
        if let Some(why) = self.replica.write_rejection() {
            return Err(Error::new(ErrorKind::Overloaded, why));
        }
        if *self.write_stall.lock() >= timing.of_quorum().catch_up() {
            let detail = "writes through this member do not complete; run: quorate cluster check";
            return Err(Error::new(ErrorKind::Unavailable, detail));
        }
        Ok(())
    }

    /// Subscribes to the result of [`Availability::check_ready`].
    pub fn readiness(&self) -> watch::Receiver<bool> {
        self.is_ready.subscribe()
    }

    /// Like [`Availability::readiness`], but full disks do not count. Sessions still read and renew then, and no other
    /// member would serve them better.
    pub fn session_readiness(&self) -> watch::Receiver<bool> {
        self.serves_sessions.subscribe()
    }

    /// Runs the background task that publishes and logs whether this member is ready for clients. While the
    /// member is stale (possibly out of date), the task also fails pending writes, and disconnects the
    /// sessions that have a watch or a write in flight.
    pub async fn run_serving(&self) {
        let mut serving = self.replica.serving();
        let mut log = StateLog::default();
        let mut applied = 0;
        let mut progress_at = Instant::now();
        loop {
            let state = *serving.borrow_and_update();
            let index = self.local.progress_now().index;
            let is_pending = self.replica.has_commands_in_flight() || self.local.has_unapplied();
            // A stale member is not ready in any case, and its writes get their full time once it has recovered.
            if index != applied || !is_pending || state != Serving::Current {
                applied = index;
                progress_at = Instant::now();
            }
            *self.write_stall.lock() = progress_at.elapsed();
            let ready = self.check_ready();
            self.metrics.gauges.has_leader.set(ready.is_ok().into());
            self.is_ready.send_if_modified(|was| std::mem::replace(was, ready.is_ok()) != ready.is_ok());
            // `Overloaded` means that the disks are full, which does not keep sessions from reading and renewing.
            let serves = ready.as_ref().err().is_none_or(|error| error.kind == ErrorKind::Overloaded);
            self.serves_sessions.send_if_modified(|was| std::mem::replace(was, serves) != serves);
            if let Serving::Stale(reason) = state {
                self.local.end_waiting_clients(&reason.into());
            }
            if !matches!(state, Serving::Stale(StaleReason::Starting | StaleReason::Stopping)) {
                log.note(ready.as_ref().copied().map_err(|error| &*error.detail));
            }
            tokio::select! {
                biased;
                Ok(()) = serving.changed() => {}
                () = self.replica.ticker().next(REFRESH) => {}
            }
        }
    }
}
