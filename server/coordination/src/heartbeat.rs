//! Session heartbeats. Each member batches them and forwards them to the leader. It responds to the client
//! only after the leader has received the batch, and a quorum has confirmed that leader since the batch was formed.
//!
//! A heartbeat response therefore proves that the leader recorded the heartbeat and had no successor when
//! it arrived. The client counts its timeout from when it *sent* its last acknowledged heartbeat, so the
//! client's deadline always comes before the leader's.

use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::backoff::Backoff;
use tokio::sync::{Notify, OnceCell};
use tokio::time::{Instant, sleep, timeout};

use crate::Sessions;

/// How long heartbeats are collected into one batch.
const BATCH_DELAY: Duration = Duration::from_millis(25);
/// A starved member may run for less than [`BATCH_DELAY`] at a time, and its pauses collect the heartbeats anyway.
const STARVED_BATCH_DELAY: Duration = Duration::from_millis(2);
/// Batches overlap, so that a heartbeat waits for one slow confirmation instead of two.
const BATCHES_MAX: usize = 4;
/// Maximum number of heartbeats awaiting a response. Further heartbeats still renew their sessions but get no
/// response, so their clients send new ones.
const WAITING_MAX: usize = 200_000;

/// The session renewals and client heartbeats that are queued for the next batch to the leader.
#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    waiting: Mutex<Batch>,
    ready: Notify,
    /// The group that further renewals join. It ends with its last caller, so that no cancelled renewal is sent later.
    renewals: Mutex<Weak<Renewals>>,
}

/// Renewals that have arrived together. Their callers wait, so unlike a [`Batch`] they are sent at once.
#[derive(Debug, Default)]
struct Renewals {
    sessions: Mutex<BTreeSet<(SessionId, AttachEpoch)>>,
    confirmed: OnceCell<Vec<(SessionId, AttachEpoch)>>,
}

#[derive(Debug, Default)]
struct Batch {
    touched: HashSet<(SessionId, AttachEpoch)>,
    awaiting_response: Vec<Heartbeat>,
}

#[derive(Debug)]
struct Heartbeat {
    session: SessionId,
    epoch: AttachEpoch,
    sequence: u64,
}

impl Heartbeats {
    /// Records that a session's client is alive. Any request counts as a sign of life.
    pub(super) fn touch(&self, session: SessionId, epoch: AttachEpoch) {
        self.waiting.lock().touched.insert((session, epoch));
        self.ready.notify_one();
    }

    /// Queues a heartbeat whose response is sent after the leader has confirmed the batch.
    pub(super) fn queue_heartbeat(&self, session: SessionId, epoch: AttachEpoch, sequence: u64) {
        let mut waiting = self.waiting.lock();
        waiting.touched.insert((session, epoch));
        if waiting.awaiting_response.len() < WAITING_MAX {
            waiting.awaiting_response.push(Heartbeat { session, epoch, sequence });
        }
        drop(waiting);
        self.ready.notify_one();
    }
}

impl Sessions {
    /// Returns the time since the session's last heartbeat. Only the leader knows it.
    pub fn idle_time(&self, session: SessionId) -> Option<Duration> {
        if self.replica.leadership().borrow().leader != Some(self.member) {
            return None;
        }
        // After an election, or for a new session, the timer does not exist until the next scan.
        self.deadlines.idle_time(session).or_else(|| {
            let known = self.local.with_state(|state| state.session(session))?;
            Some(Duration::from_millis(known.silent_ms.into()))
        })
    }

    /// Restarts a session's timer, and returns its timeout in milliseconds once the leader has confirmed that.
    /// The caller must have authorized the client, and this member must have applied the session's opening.
    ///
    /// # Errors
    /// `SessionExpired` if the session has ended; `Unavailable` if no leader confirms the renewal in time.
    pub async fn renew(&self, session: SessionId) -> Result<u32, Error> {
        let current = || {
            let known = self.local.with_state(|state| state.session(session));
            known
                .ok_or_else(|| Error::new(ErrorKind::SessionExpired, "the session has expired or was closed"))
        };
        let attempts = async {
            let mut backoff = Backoff::default();
            let mut leadership = self.replica.leadership();
            loop {
                leadership.mark_unchanged();
                self.availability.ensure_serving().await?;
                let epoch = current()?.epoch;
                let is_confirmed = self.confirm_renewal(session, epoch).await;
                self.local.cluster().check_active()?;
                // The leader ignores an outdated epoch, which this member may have had before it caught up.
                if is_confirmed && current()?.epoch == epoch {
                    return Ok(current()?.timeout_ms);
                }
                // A client that has lost its member waits for this renewal before it moves.
                tokio::select! {
                    biased;
                    Ok(()) = leadership.changed() => backoff.reset(),
                    () = backoff.wait() => {}
                }
            }
        };
        let renewed = timeout(self.replica.timing().of_quorum().new_leader(), attempts).await;
        renewed.map_err(|_| {
            Error::new(ErrorKind::Unavailable, "no leader confirmed the renewal in time; retry")
        })?
    }

    /// Returns whether the leader has confirmed a renewal. One caller sends its whole group, and another takes over if
    /// that call is cancelled.
    async fn confirm_renewal(&self, session: SessionId, epoch: AttachEpoch) -> bool {
        let group = {
            let mut open = self.heartbeats.renewals.lock();
            let group = open.upgrade().unwrap_or_default();
            group.sessions.lock().insert((session, epoch));
            *open = Arc::downgrade(&group);
            group
        };
        let send = || async {
            // Let the other requests that have arrived join. None may join later, because the leader would not have
            // seen that renewal.
            tokio::task::yield_now().await;
            *self.heartbeats.renewals.lock() = Weak::new();
            let sessions = Vec::from_iter(group.sessions.lock().iter().copied());
            self.confirm_heartbeats(&sessions).await.unwrap_or_default()
        };
        group.confirmed.get_or_init(send).await.binary_search(&(session, epoch)).is_ok()
    }

    /// Sends the heartbeats of the sorted `sessions` to the leader, and returns those that may be acknowledged. It
    /// catches up with the leader, so that any session that it has already closed is detached here too.
    async fn confirm_heartbeats(
        &self,
        sessions: &[(SessionId, AttachEpoch)],
    ) -> Result<Vec<(SessionId, AttachEpoch)>, Error> {
        let mut leadership = self.replica.leadership();
        leadership.mark_unchanged();
        let touched = self.replica.touch(sessions.to_vec()).await?;
        tokio::select! {
            biased;
            applied = self.local.wait_applied(touched.index) => applied?,
            // The index may be that of an uncommitted entry, which the next leader may not have.
            Ok(()) = leadership.changed() => return Err(Error::new(ErrorKind::Unavailable, "the leader changed")),
        }
        let mut confirmed = sessions.to_vec();
        confirmed.retain(|session| touched.withheld.binary_search(session).is_err());
        // A leader that has not started its timers yet does not know its predecessors' records of silence.
        if !is_injected(InjectedBug::SilenceNotWithdrawn) {
            self.local.with_state(|state| {
                confirmed.retain(|(id, _)| state.session(*id).is_some_and(|session| session.silent_ms == 0));
            });
        }
        Ok(confirmed)
    }

    async fn next_batch(&self) -> Batch {
        loop {
            self.heartbeats.ready.notified().await;
            let is_starved = !self.replica.timing().own_pause().is_zero();
            sleep(if is_starved { STARVED_BATCH_DELAY } else { BATCH_DELAY }).await;
            let batch = std::mem::take(&mut *self.heartbeats.waiting.lock());
            // A heartbeat that joined the previous batch has left its notification behind.
            if !batch.touched.is_empty() {
                return batch;
            }
        }
    }

    /// Forwards batches of heartbeats to the leader until the member stops.
    pub async fn run_heartbeats(&self) {
        let mut backoff = Backoff::default();
        let mut resumed_at = Instant::now();
        let send = |batch: Batch| async move {
            let mut sessions = Vec::from_iter(batch.touched);
            sessions.sort_unstable();
            let sent_at = Instant::now();
            let result = self.confirm_heartbeats(&sessions).await;
            (sessions, batch.awaiting_response, sent_at, result)
        };
        let batches = stream::repeat(()).then(|()| self.next_batch());
        let mut results = batches.map(send).buffered(BATCHES_MAX).boxed();
        while let Some((sessions, awaiting_response, sent_at, result)) = results.next().await {
            let has_failed = result.is_err();
            let confirmed = match result {
                Ok(confirmed) => {
                    backoff.reset();
                    // A retired cluster must confirm no session, because another system now decides when they expire.
                    if let Err(retired) = self.local.cluster().check_active() {
                        self.local.disconnect_all(&retired);
                        continue;
                    }
                    self.local.confirm_sessions(&confirmed, sent_at);
                    confirmed
                }
                Err(error) => {
                    tracing::debug!(%error, "the leader did not confirm a batch of session heartbeats; will retry");
                    Vec::new()
                }
            };
            // The other heartbeats join the next batch, for as long as their clients stay connected.
            let is_confirmed = |session, epoch| confirmed.binary_search(&(session, epoch)).is_ok();
            let is_attached = |session, epoch| self.local.in_flight(session, epoch).is_some();
            for (session, epoch) in sessions {
                if !is_confirmed(session, epoch) && is_attached(session, epoch) {
                    self.heartbeats.touch(session, epoch);
                }
            }
            for Heartbeat { session, epoch, sequence } in awaiting_response {
                if is_confirmed(session, epoch) {
                    self.local.queue_heartbeat_response(session, epoch, sequence);
                } else if is_attached(session, epoch) {
                    self.heartbeats.queue_heartbeat(session, epoch, sequence);
                }
            }
            // Batches that were in flight together fail for the same reason, so only the first of them backs off.
            if has_failed && sent_at >= resumed_at {
                backoff.wait().await;
                resumed_at = Instant::now();
            }
        }
    }
}
