//! Session heartbeats. Each member batches them and forwards them to the leader. It responds to the client
//! only after the leader has received the batch *and then* completed a quorum round.
//!
//! A heartbeat response therefore proves that the leader recorded the heartbeat and was still the leader
//! afterwards. The client counts its timeout from when it *sent* its last acknowledged heartbeat, so the
//! client's deadline always comes before the leader's.

use std::collections::HashSet;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_consensus::peers::messages::TouchResponse;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId};
use quorate_runtime::backoff::Backoff;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::Sessions;

/// How long heartbeats are collected into one batch.
const BATCH_DELAY: Duration = Duration::from_millis(25);
/// Maximum number of heartbeats awaiting a response. Further heartbeats still renew their sessions but get no
/// response, so their clients send new ones.
const WAITING_MAX: usize = 200_000;

/// The session renewals and client heartbeats that are queued for the next batch to the leader.
#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    waiting: Mutex<Batch>,
    ready: Notify,
}

#[derive(Debug, Default)]
struct Batch {
    touched: HashSet<(SessionId, AttachEpoch)>,
    awaiting_response: Vec<(SessionId, AttachEpoch, u64)>,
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
            waiting.awaiting_response.push((session, epoch, sequence));
        }
        drop(waiting);
        self.ready.notify_one();
    }

    fn take(&self) -> Batch {
        std::mem::take(&mut *self.waiting.lock())
    }
}

impl Sessions {
    /// Returns the time since the session's last heartbeat. Only the leader knows it.
    pub fn idle_time(&self, session: SessionId) -> Option<Duration> {
        let leads = self.replica.leadership().borrow().leader == Some(self.member);
        self.deadlines.idle_time(session).filter(|_| leads)
    }

    /// Sends heartbeats to the leader and catches up with it, so that any session it has already closed is detached
    /// here too.
    async fn touch_and_catch_up(
        &self,
        sessions: Vec<(SessionId, AttachEpoch)>,
    ) -> Result<TouchResponse, Error> {
        let mut leadership = self.replica.leadership();
        leadership.mark_unchanged();
        let touched = self.replica.touch(sessions).await?;
        tokio::select! {
            biased;
            applied = self.local.wait_applied(touched.index) => applied.map(|()| touched),
            // The index may be that of an uncommitted entry, which the next leader may not have.
            Ok(()) = leadership.changed() => Err(Error::new(ErrorKind::Unavailable, "the leader changed")),
        }
    }

    /// Forwards batches of heartbeats to the leader until the member stops.
    pub async fn run_heartbeats(&self) {
        let mut backoff = Backoff::default();
        loop {
            self.heartbeats.ready.notified().await;
            sleep(BATCH_DELAY).await;
            let waiting = self.heartbeats.take();
            let mut sessions: Vec<_> = waiting.touched.into_iter().collect();
            sessions.sort_unstable();
            let sent_at = Instant::now();
            match self.touch_and_catch_up(sessions.clone()).await {
                Ok(touched) => {
                    backoff.reset();
                    // Another system now decides when these sessions expire.
                    if let Err(retired) = self.local.cluster().check_active() {
                        self.local.disconnect_all(&retired);
                        continue;
                    }
                    sessions.retain(|session| touched.ending.binary_search(session).is_err());
                    self.local.confirm_sessions(&sessions, sent_at);
                    for (session, epoch, sequence) in waiting.awaiting_response {
                        // An expiring session gets no response. If the session survives, its client sends
                        // another heartbeat.
                        if touched.ending.binary_search(&(session, epoch)).is_err() {
                            self.local.queue_heartbeat_response(session, epoch, sequence);
                        }
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "the leader did not confirm a batch of session heartbeats; will retry");
                    let is_attached = |session, epoch| self.local.in_flight(session, epoch).is_some();
                    for (session, epoch) in sessions {
                        if is_attached(session, epoch) {
                            self.heartbeats.touch(session, epoch);
                        }
                    }
                    for (session, epoch, sequence) in waiting.awaiting_response {
                        if is_attached(session, epoch) {
                            self.heartbeats.queue_heartbeat(session, epoch, sequence);
                        }
                    }
                    backoff.wait().await;
                }
            }
        }
    }
}
