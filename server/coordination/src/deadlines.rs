//! The leader's session timers: when each session was last touched, and which sessions have timed out.
//!
//! [`crate::heartbeat`] delivers the touches, and [`crate::expiry`] closes the sessions that have timed out.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::breaks::{Break, is_broken};
use quorate_core::id::{AttachEpoch, SessionId};
use quorate_core::state::SessionView;
use tokio::time::Instant;

use crate::next_due::Calm;
use quorate_consensus::SessionTouches;

/// An expiry that has not been applied after this time, for example without a quorum, is proposed again.
const PROPOSE_AGAIN: Duration = Duration::from_secs(1);

/// The expiry deadline of every session. Only the leader's copy is meaningful.
#[derive(Debug, Default)]
pub struct Deadlines {
    timers: Mutex<Timers>,
}

#[derive(Debug, Default)]
struct Timers {
    heard: BTreeMap<SessionId, Heard>,
    /// Heartbeats do not invalidate this, because they only postpone deadlines.
    calm: Calm,
}

/// A timed-out session whose expiry the leader must propose.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ending {
    pub session: SessionId,
    pub epoch: AttachEpoch,
    /// Whether this is the first proposal rather than a retry.
    pub is_new: bool,
}

/// The leader's timer for one session.
#[derive(Clone, Copy, Debug)]
struct Heard {
    epoch: AttachEpoch,
    since: Instant,
    /// When the session's expiry was last proposed. Once this is set, heartbeats no longer renew the session.
    ending: Option<Instant>,
}

impl SessionTouches for Deadlines {
    fn touch(&self, sessions: &[(SessionId, AttachEpoch)]) -> Vec<(SessionId, AttachEpoch)> {
        let now = Instant::now();
        let heard = &mut self.lock().heard;
        let mut ending = Vec::new();
        for (session, epoch) in sessions {
            // Skip sessions without a timer: they get a full timeout when the next scan finds them.
            if let Some(entry) = heard.get_mut(session)
                && entry.epoch <= *epoch
            {
                if entry.ending.is_some() && entry.epoch == *epoch {
                    ending.push((*session, *epoch));
                } else {
                    *entry = Heard { epoch: *epoch, since: now, ending: None };
                }
            }
        }
        ending
    }

    fn silence(&self, session: SessionId) -> Option<Duration> {
        self.lock().heard.get(&session).map(|heard| heard.since.elapsed())
    }
}

impl Deadlines {
    /// Returns whether any session has timed out. `sessions` must be all sessions at log index `index`, in id
    /// order.
    pub(super) fn any_silent(&self, index: u64, sessions: impl Iterator<Item = SessionView>) -> bool {
        let mut any = false;
        self.lock().visit_silent(index, sessions, |_, _| any = true);
        any
    }

    /// Marks the timed-out sessions as expiring and returns them. Their heartbeats get no response from now
    /// on.
    pub(super) fn end_silent(&self, index: u64, sessions: impl Iterator<Item = SessionView>) -> Vec<Ending> {
        let (now, mut endings) = (Instant::now(), Vec::new());
        self.lock().visit_silent(index, sessions, |session, heard| {
            let is_new = heard.ending.replace(now).is_none();
            endings.push(Ending { session, epoch: heard.epoch, is_new });
        });
        endings
    }

    /// Restarts all timers within the same term. Sessions whose expiry was already proposed may still expire,
    /// so their heartbeats continue to get no response.
    pub(super) fn restart(&self) {
        let mut timers = self.lock();
        timers.heard.retain(|_, heard| heard.ending.is_some());
        timers.calm = Calm::default();
    }

    /// Discards all timers at the start of a new term.
    pub(super) fn clear(&self) {
        *self.lock() = Timers::default();
    }

    fn lock(&self) -> MutexGuard<'_, Timers> {
        self.timers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Timers {
    /// Calls `visit` for each timed-out session, unless its expiry was proposed recently. Also starts timers
    /// for new sessions and drops the timers of closed ones.
    fn visit_silent(
        &mut self,
        index: u64,
        sessions: impl Iterator<Item = SessionView>,
        mut visit: impl FnMut(SessionId, &mut Heard),
    ) {
        let now = Instant::now();
        if self.calm.lasts(index, now) {
            return;
        }
        self.calm = Calm::at(index);
        let mut judge = |session: &SessionView, heard: &mut Heard| {
            let deadline = heard.since + timeout_of(session);
            self.calm.end_by(deadline);
            if now > deadline && heard.ending.is_none_or(|at| now >= at + PROPOSE_AGAIN) {
                visit(session.session, heard);
            }
        };
        // The timers and the sessions are both sorted by id, so they can be merged in one pass.
        let (mut sessions, mut new) = (sessions.peekable(), Vec::new());
        self.heard.retain(|id, heard| {
            new.extend(std::iter::from_fn(|| sessions.next_if(|next| next.session < *id)));
            let same = sessions.next_if(|next| next.session == *id && next.epoch <= heard.epoch);
            same.inspect(|session| judge(session, heard)).is_some()
        });
        for session in new.into_iter().chain(sessions) {
            let mut heard = Heard { epoch: session.epoch, since: now, ending: None };
            if is_broken(Break::NewLeaderExpiresAll) {
                heard.since = now.checked_sub(2 * timeout_of(&session)).unwrap_or(now);
            }
            judge(&session, &mut heard);
            self.heard.insert(session.session, heard);
        }
    }
}

fn timeout_of(session: &SessionView) -> Duration {
    let timeout = Duration::from_millis(session.timeout_ms.into());
    if is_broken(Break::HalfTheTimeout) { timeout / 2 } else { timeout }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::{MemberId, WriteNumber};
    use tokio::time::sleep;

    use super::*;

    /// Builds sessions with a 10 s timeout from `(id, epoch)` pairs.
    fn sessions(all: &[(u64, u64)]) -> impl Iterator<Item = SessionView> {
        all.iter().map(|(id, epoch)| SessionView {
            session: SessionId(*id),
            member: MemberId(1),
            epoch: AttachEpoch(*epoch),
            timeout_ms: 10_000,
            last_applied: WriteNumber(0),
            ephemerals: 0,
        })
    }

    fn ids(endings: &[Ending]) -> Vec<u64> {
        endings.iter().filter(|ending| ending.is_new).map(|ending| ending.session.0).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn behind_a_lost_quorum_a_session_has_its_whole_time_again_unless_its_end_may_come() {
        let deadlines = Deadlines::default();
        let silent = || deadlines.any_silent(1, sessions(&[(1, 1)]));
        assert!(!silent());
        sleep(Duration::from_secs(11)).await;
        assert!(silent());
        deadlines.restart();
        assert!(!silent());
        sleep(Duration::from_secs(11)).await;

        assert_eq!(ids(&deadlines.end_silent(1, sessions(&[(1, 1)]))), [1]);
        deadlines.restart();
        let heard = (SessionId(1), AttachEpoch(1));
        assert_eq!(deadlines.touch(&[heard]), [heard], "an expiring session is not renewed");
        assert!(!silent(), "the expiry was just proposed");
        sleep(PROPOSE_AGAIN).await;
        assert!(silent());
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_is_counted_from_when_it_came_moved_or_was_heard() {
        let deadlines = Deadlines::default();
        assert!(!deadlines.any_silent(1, sessions(&[(2, 1), (3, 1), (4, 1), (6, 1), (7, 1)])));
        sleep(Duration::from_secs(6)).await;
        deadlines.touch(&[(SessionId(7), AttachEpoch(1))]);
        let later = [(1, 1), (2, 1), (4, 2), (5, 1), (6, 1), (7, 1), (8, 1)];
        assert!(!deadlines.any_silent(2, sessions(&later)));
        assert_eq!(deadlines.silence(SessionId(3)), None, "a closed session has no timer");
        sleep(Duration::from_secs(6)).await;
        assert_eq!(ids(&deadlines.end_silent(2, sessions(&later))), [2, 6]);
        sleep(Duration::from_secs(6)).await;
        assert_eq!(ids(&deadlines.end_silent(2, sessions(&later))), [1, 4, 5, 7, 8]);
    }

    #[tokio::test(start_paused = true)]
    async fn sessions_are_looked_through_only_after_a_change_or_at_a_deadline() {
        let deadlines = Deadlines::default();
        let looks = |index| {
            let mut has_looked = false;
            deadlines.any_silent(index, sessions(&[(1, 1)]).inspect(|_| has_looked = true));
            has_looked
        };
        assert!(looks(1));
        sleep(Duration::from_secs(9)).await;
        assert!(!looks(1));
        assert!(looks(2));
        sleep(Duration::from_secs(1)).await;
        assert!(looks(2));
    }
}
