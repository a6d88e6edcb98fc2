//! The leader's session timers: when each session's last heartbeat arrived, and which sessions have timed
//! out.
//!
//! [`crate::heartbeat`] delivers the heartbeats, and [`crate::expiry`] closes the sessions that have timed
//! out.
//!
//! After an outage, members that are short of CPU time can need longer than a timeout to take all clients back. While
//! many clients are still returning late, silence is no evidence of death, so the deadlines are later, up to a ceiling.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_consensus::SessionTouches;
use quorate_core::id::{AttachEpoch, SessionId};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_core::state::SessionView;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::next_due::NextDue;
use crate::outages::{OnOutage, Outage};
use crate::silences::Silences;

/// The delay before a session expiry is proposed again if it has not been applied, for example because there
/// was no quorum.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Clients count as queueing while this many have returned late within [`QUEUE_WINDOW`]. A few clients with bad links
/// thus delay no expiry.
const QUEUE_RETURNS: usize = 10;
const QUEUE_WINDOW: Duration = Duration::from_secs(3);

/// The expiry deadline of every session. Only the leader's copy is meaningful.
#[derive(Debug, Default)]
pub struct Deadlines {
    timers: Mutex<Timers>,
    /// Notified when a heartbeat waits for the withdrawal of a record.
    pub(super) withdrawal_due: Notify,
}

#[derive(Debug, Default)]
struct Timers {
    by_session: BTreeMap<SessionId, Timer>,
    /// The earliest session deadline that the last scan found. It lets the leader skip scans until then. A
    /// heartbeat need not update this value, because a heartbeat can only move a deadline later.
    next_due: NextDue,
    silences: Silences,
    late_returns: LateReturns,
}

/// The latest times at which a client has returned after half of its timeout, oldest first.
#[derive(Debug, Default)]
struct LateReturns(VecDeque<Instant>);

impl LateReturns {
    /// Records that the client of `timer` has been heard from on the connection with `epoch`.
    fn note(&mut self, timer: &Timer, epoch: AttachEpoch, now: Instant) {
        let Some(session) = timer.session else { return };
        // The holder of a lease may choose to renew it late. A session with claims is renewed four times in a timeout.
        let is_due_earlier = session.has_claims || epoch > timer.epoch;
        if is_due_earlier && now > timer.since + session.timeout / 2 {
            if self.0.len() == QUEUE_RETURNS {
                self.0.pop_front();
            }
            self.0.push_back(now);
        }
    }

    fn are_clients_queueing(&self, now: Instant) -> bool {
        self.0.len() == QUEUE_RETURNS && self.0.front().is_some_and(|oldest| now < *oldest + QUEUE_WINDOW)
    }
}

/// A timed-out session whose expiry the leader must propose.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    pub session: SessionId,
    pub epoch: AttachEpoch,
    /// Whether this is the first proposal rather than a retry.
    pub is_new: bool,
}

/// The leader's timer for one session.
#[derive(Clone, Copy, Debug)]
struct Timer {
    epoch: AttachEpoch,
    since: Instant,
    /// When the session's expiry was last proposed. Once this is set, heartbeats no longer renew the session.
    ending: Option<Instant>,
    on_outage: OnOutage,
    /// `None` until the first scan.
    session: Option<Terms>,
}

/// What a timer needs to know of its session between two scans.
#[derive(Clone, Copy, Debug)]
struct Terms {
    timeout: Duration,
    has_claims: bool,
}

impl Timer {
    fn start(epoch: AttachEpoch, now: Instant) -> Timer {
        Timer { epoch, since: now, ending: None, on_outage: OnOutage::default(), session: None }
    }
}

impl SessionTouches for Deadlines {
    fn touch(&self, sessions: &[(SessionId, AttachEpoch)]) -> Vec<(SessionId, AttachEpoch)> {
        let now = Instant::now();
        let timers = &mut *self.timers.lock();
        let mut withheld = Vec::new();
        for &(session, epoch) in sessions {
            // A session without a timer gets a full timeout when the next scan finds it. A heartbeat with an older
            // epoch comes from a replaced connection, and renews nothing.
            if let Some(timer) = timers.by_session.get_mut(&session)
                && timer.epoch <= epoch
            {
                // The proposed expiry may still commit. It has no effect on a session that was attached again.
                if timer.ending.is_some() && timer.epoch == epoch {
                    withheld.push((session, epoch));
                    continue;
                }
                timers.late_returns.note(timer, epoch, now);
                *timer = Timer { session: timer.session, ..Timer::start(epoch, now) };
            }
            if !is_injected(InjectedBug::SilenceNotWithdrawn) && timers.silences.hear((session, epoch)) {
                withheld.push((session, epoch));
                self.withdrawal_due.notify_one();
            }
        }
        withheld
    }
}

impl Deadlines {
    /// Returns the time since the session's last heartbeat.
    pub(super) fn idle_time(&self, session: SessionId) -> Option<Duration> {
        self.timers.lock().by_session.get(&session).map(|timer| timer.since.elapsed())
    }

    /// Returns whether any session has timed out. `sessions` must be all sessions at log index `index`, in id
    /// order.
    pub(super) fn any_timed_out(&self, index: u64, sessions: impl Iterator<Item = SessionView>) -> bool {
        let mut any = false;
        self.timers.lock().visit_timed_out(index, sessions, |_, _| any = true);
        any
    }

    /// Marks the timed-out sessions as expiring and returns them. Their heartbeats get no response from now
    /// on.
    pub(super) fn mark_timed_out(
        &self,
        index: u64,
        sessions: impl Iterator<Item = SessionView>,
    ) -> Vec<Expiry> {
        let now = Instant::now();
        let mut expiries = Vec::new();
        self.timers.lock().visit_timed_out(index, sessions, |session, timer| {
            let is_new = timer.ending.replace(now).is_none();
            expiries.push(Expiry { session, epoch: timer.epoch, is_new });
        });
        expiries
    }

    /// Postpones the deadlines after an outage. A session whose expiry was already proposed is not renewed,
    /// because that proposal may still commit.
    pub(super) fn postpone(&self, outage: Outage) {
        for timer in self.timers.lock().by_session.values_mut().filter(|timer| timer.ending.is_none()) {
            timer.since = timer.on_outage.postpone(timer.since, outage.end, outage);
        }
    }

    /// Starts the timers of a new term, each at its session's recorded silence.
    pub(super) fn begin_term(&self, sessions: impl Iterator<Item = SessionView>) {
        // Read the time under the lock, so that each heartbeat either precedes the timers' start or renews them.
        let mut timers = self.timers.lock();
        let now = Instant::now();
        *timers = Timers::default();
        for session in sessions {
            timers.silences.inherit(&session);
            if session.silent_ms > 0 {
                let since = now.checked_sub(Duration::from_millis(session.silent_ms.into())).unwrap_or(now);
                // An election has restarted this timer once already.
                let timer = Timer { on_outage: OnOutage::Pause, ..Timer::start(session.epoch, since) };
                timers.by_session.insert(session.session, timer);
            }
        }
    }

    /// Gives every session its full timeout from the next scan on.
    pub(super) fn restart_all(&self) {
        let mut timers = self.timers.lock();
        timers.by_session.clear();
        timers.next_due = NextDue::default();
        timers.silences.hear_all();
    }

    pub(super) fn with_silences<T>(&self, access: impl FnOnce(&mut Silences) -> T) -> T {
        access(&mut self.timers.lock().silences)
    }
}

impl Timers {
    /// Calls `visit` for each timed-out session, unless its expiry was proposed recently. Also starts timers
    /// for new sessions and drops the timers of closed ones.
    fn visit_timed_out(
        &mut self,
        index: u64,
        sessions: impl Iterator<Item = SessionView>,
        mut visit: impl FnMut(SessionId, &mut Timer),
    ) {
        let now = Instant::now();
        if self.next_due.can_skip_scan(index, now) {
            return;
        }
        self.next_due = NextDue::at(index);
        let are_clients_queueing = self.late_returns.are_clients_queueing(now);
        let mut check = |session: &SessionView, timer: &mut Timer| {
            let timeout = timeout_of(session);
            timer.session = Some(Terms { timeout, has_claims: session.has_claims });
            self.next_due.add_deadline(timer.since + timeout);
            let is_due = match timer.ending {
                Some(proposed_at) => now >= proposed_at + RETRY_INTERVAL,
                // The ceiling lets a dead client's locks pass on within two timeouts.
                None if are_clients_queueing => now > timer.since + timeout * 7 / 4,
                None => true,
            };
            if is_due && now > timer.since + timeout {
                visit(session.session, timer);
            }
        };
        // The timers and the sessions are both sorted by id, so they can be merged in one pass.
        let mut sessions = sessions.peekable();
        let mut new = Vec::new();
        self.by_session.retain(|id, timer| {
            new.extend(std::iter::from_fn(|| sessions.next_if(|next| next.session < *id)));
            // A session that was attached again loses its timer here, and gets a new one below.
            if let Some(resumed) =
                sessions.peek().filter(|next| next.session == *id && next.epoch > timer.epoch)
            {
                self.late_returns.note(timer, resumed.epoch, now);
            }
            let same = sessions.next_if(|next| next.session == *id && next.epoch <= timer.epoch);
            same.inspect(|session| check(session, timer)).is_some()
        });
        for session in new.into_iter().chain(sessions) {
            let mut timer = Timer::start(session.epoch, now);
            if is_injected(InjectedBug::NewLeaderExpiresAll) {
                timer.since = now.checked_sub(2 * timeout_of(&session)).unwrap_or(now);
            }
            check(&session, &mut timer);
            self.by_session.insert(session.session, timer);
        }
    }
}

fn timeout_of(session: &SessionView) -> Duration {
    let timeout = Duration::from_millis(session.timeout_ms.into());
    // A client with claims gives them up at 39/40 of the timeout, and is promised a tenth of it to stop.
    let timeout = if session.has_claims { timeout * 43 / 40 } else { timeout };
    if is_injected(InjectedBug::HalfTheTimeout) { timeout / 2 } else { timeout }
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
            silent_ms: 0,
            last_applied: WriteNumber(0),
            ephemerals: 0,
            has_claims: false,
        })
    }

    fn ids(expiries: &[Expiry]) -> Vec<u64> {
        expiries.iter().filter(|ending| ending.is_new).map(|ending| ending.session.0).collect()
    }

    fn outage(seconds: u64) -> Outage {
        Outage { end: Instant::now(), length: Duration::from_secs(seconds) }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_session_with_claims_gets_time_to_stop_after_its_timeout() {
        let deadlines = Deadlines::default();
        let all = || {
            sessions(&[(1, 1), (2, 1)]).map(|view| SessionView { has_claims: view.session.0 == 2, ..view })
        };
        assert!(!deadlines.any_timed_out(1, all()));
        sleep(Duration::from_millis(10_700)).await;
        assert_eq!(ids(&deadlines.mark_timed_out(1, all())), [1]);
        sleep(Duration::from_millis(100)).await;
        assert_eq!(ids(&deadlines.mark_timed_out(1, all())), [2]);
    }

    /// Resumes `per_second` sessions in each second, and returns the second in which the silent session 0 times out.
    async fn expiry_while_resuming(per_second: u64, seconds: u64) -> u64 {
        let deadlines = Deadlines::default();
        for second in 0.. {
            let resumed = 1..=per_second * second.min(seconds);
            let all = (0..=per_second * seconds).map(|id| (id, 1 + u64::from(resumed.contains(&id))));
            let expiries = deadlines.mark_timed_out(second, sessions(&Vec::from_iter(all)));
            if ids(&expiries).contains(&0) {
                return second;
            }
            assert_eq!(ids(&expiries), [0; 0], "a live session has timed out first");
            sleep(Duration::from_secs(1)).await;
        }
        unreachable!("the range has no end")
    }

    #[tokio::test(start_paused = true)]
    async fn expiry_waits_while_many_clients_return_late_but_only_up_to_a_ceiling() {
        assert_eq!(expiry_while_resuming(20, 4).await, 11, "all have returned early");
        assert_eq!(expiry_while_resuming(1, 30).await, 11, "few return late");
        assert_eq!(expiry_while_resuming(20, 10).await, 13, "the queue has ended");
        assert_eq!(expiry_while_resuming(20, 30).await, 18, "the queue goes on");
    }

    #[tokio::test(start_paused = true)]
    async fn late_renewals_postpone_expiry_only_if_their_sessions_have_claims() {
        for has_claims in [false, true] {
            let deadlines = Deadlines::default();
            let ids = Vec::from_iter((0..=20).map(|id| (id, 1)));
            let all = || sessions(&ids).map(|view| SessionView { has_claims, ..view });
            assert!(!deadlines.any_timed_out(1, all()));
            sleep(Duration::from_secs(9)).await;
            deadlines.touch(&Vec::from_iter((1..=20).map(|id| (SessionId(id), AttachEpoch(1)))));
            sleep(Duration::from_secs(2)).await;
            assert_eq!(deadlines.any_timed_out(1, all()), !has_claims);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_outages_neither_count_nor_keep_an_abandoned_session_alive() {
        let (deadlines, all) = (Deadlines::default(), [(1, 1), (2, 1)]);
        assert!(!deadlines.any_timed_out(1, sessions(&all)));
        // The quorum is available for 4 s in each minute. The first outage restarts the timers.
        for expected in [&[][..], &[], &[], &[1]] {
            deadlines.touch(&[(SessionId(2), AttachEpoch(1))]);
            sleep(Duration::from_secs(60)).await;
            deadlines.postpone(outage(56));
            assert_eq!(ids(&deadlines.mark_timed_out(1, sessions(&all))), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_renews_sessions_unless_their_expiry_was_proposed() {
        let deadlines = Deadlines::default();
        let is_timed_out = || deadlines.any_timed_out(1, sessions(&[(1, 1)]));
        assert!(!is_timed_out());
        sleep(Duration::from_secs(11)).await;
        assert!(is_timed_out());
        deadlines.postpone(outage(2));
        assert!(!is_timed_out());
        sleep(Duration::from_secs(11)).await;

        assert_eq!(ids(&deadlines.mark_timed_out(1, sessions(&[(1, 1)]))), [1]);
        deadlines.postpone(outage(2));
        let touch = (SessionId(1), AttachEpoch(1));
        assert_eq!(deadlines.touch(&[touch]), [touch], "an expiring session is not renewed");
        assert!(!is_timed_out(), "the expiry was just proposed");
        sleep(RETRY_INTERVAL).await;
        assert!(is_timed_out());
    }

    #[tokio::test(start_paused = true)]
    async fn a_timer_starts_when_a_session_opens_moves_or_is_touched() {
        let deadlines = Deadlines::default();
        assert!(!deadlines.any_timed_out(1, sessions(&[(2, 1), (3, 1), (4, 1), (6, 1), (7, 1)])));
        sleep(Duration::from_secs(6)).await;
        deadlines.touch(&[(SessionId(7), AttachEpoch(1))]);
        let later = [(1, 1), (2, 1), (4, 2), (5, 1), (6, 1), (7, 1), (8, 1)];
        assert!(!deadlines.any_timed_out(2, sessions(&later)));
        assert_eq!(deadlines.idle_time(SessionId(3)), None, "a closed session has no timer");
        sleep(Duration::from_secs(6)).await;
        assert_eq!(ids(&deadlines.mark_timed_out(2, sessions(&later))), [2, 6]);
        sleep(Duration::from_secs(6)).await;
        assert_eq!(ids(&deadlines.mark_timed_out(2, sessions(&later))), [1, 4, 5, 7, 8]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_continues_a_recorded_timer_until_a_heartbeat_withdraws_it() {
        let deadlines = Deadlines::default();
        let silent =
            || sessions(&[(1, 1), (2, 1)]).map(|session| SessionView { silent_ms: 7_000, ..session });
        deadlines.begin_term(silent());
        let touch = (SessionId(2), AttachEpoch(1));
        assert_eq!(deadlines.touch(&[touch]), [touch]);
        let withdrawals = deadlines.with_silences(|silences| silences.withdrawals(10));
        assert_eq!(deadlines.touch(&[touch]), [touch], "the withdrawal is only proposed");
        deadlines.with_silences(|silences| silences.applied(&withdrawals));
        assert_eq!(deadlines.touch(&[touch]), []);
        sleep(Duration::from_secs(4)).await;
        assert_eq!(ids(&deadlines.mark_timed_out(1, silent())), [1]);
    }

    #[test]
    fn a_single_failover_records_only_sessions_that_have_missed_a_heartbeat() {
        let deadlines = Deadlines::default();
        deadlines.begin_term(sessions(&[(1, 1), (2, 1)]));
        let due = |seconds| {
            let now = Duration::from_secs(seconds);
            deadlines.with_silences(|silences| silences.take_due(now, 10, |_| Some(AttachEpoch(1))))
        };
        let [late, live] = [1, 2].map(|id| (SessionId(id), AttachEpoch(1)));
        assert_eq!(due(4), []);
        assert_eq!(deadlines.touch(&[live]), []);
        let records = due(5);
        assert_eq!(deadlines.touch(&[late, live]), [late], "the record may commit");
        deadlines.with_silences(|silences| silences.applied(&records));
        assert_eq!(deadlines.touch(&[late, live]), [late], "the record has committed");
    }

    #[tokio::test(start_paused = true)]
    async fn sessions_are_scanned_only_after_a_change_or_at_a_deadline() {
        let deadlines = Deadlines::default();
        let scans = |index| {
            let mut has_scanned = false;
            deadlines.any_timed_out(index, sessions(&[(1, 1)]).inspect(|_| has_scanned = true));
            has_scanned
        };
        assert!(scans(1));
        sleep(Duration::from_secs(9)).await;
        assert!(!scans(1));
        assert!(scans(2));
        sleep(Duration::from_secs(1)).await;
        assert!(scans(2));
    }
}
