//! Carries the timers of silent sessions from one leader to the next.
//!
//! A new leader cannot know which heartbeats its predecessor acknowledged, but if each leader restarted all timers,
//! frequent elections would keep a dead client's session alive. So a leader records in the log how long the sessions
//! that it has inherited stay silent, and its successor continues from there.
//!
//! - Once a record may be in the log, no heartbeat of that session is acknowledged until its withdrawal is applied.
//! - A session that a leader has heard from gets no record in that term. A stable cluster thus writes none, and the
//!   first election after a heartbeat restarts the timer, as the first [outage](crate::outages) does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::automatic_actions::AutomaticAction;
use quorate_core::id::{AttachEpoch, SessionId};
use quorate_core::operations::command::Silence;
use quorate_core::state::SessionView;

/// One leader's records. Times count from the start of its term, without outages.
#[derive(Debug, Default)]
pub(super) struct Silences {
    unheard: BTreeMap<(SessionId, AttachEpoch), Unheard>,
    withdrawing: BTreeSet<(SessionId, AttachEpoch)>,
}

/// An inherited session without a heartbeat in this term.
#[derive(Debug)]
struct Unheard {
    /// The silence that earlier leaders have recorded.
    inherited: Duration,
    timeout: Duration,
    record_at: Duration,
    may_be_recorded: bool,
}

impl Silences {
    /// Adds a session at the start of a term.
    pub fn inherit(&mut self, session: &SessionView) {
        let timeout = Duration::from_millis(session.timeout_ms.into());
        let inherited = Duration::from_millis(session.silent_ms.into());
        let unheard = Unheard {
            inherited,
            timeout,
            // Live clients send a heartbeat within a third of their timeout, so they get no record. Withdrawing one
            // takes a write, which a leader with a full disk cannot make.
            record_at: (timeout / 2).saturating_sub(inherited),
            may_be_recorded: session.silent_ms > 0,
        };
        self.unheard.insert((session.session, session.epoch), unheard);
    }

    /// Returns whether nothing is left to record or withdraw in this term.
    pub fn is_empty(&self) -> bool {
        self.unheard.is_empty() && self.withdrawing.is_empty()
    }

    /// Records a heartbeat. Returns whether its acknowledgement must wait for a withdrawal.
    pub fn hear(&mut self, session: (SessionId, AttachEpoch)) -> bool {
        if self.unheard.remove(&session).is_some_and(|unheard| unheard.may_be_recorded) {
            self.withdrawing.insert(session);
        }
        self.withdrawing.contains(&session)
    }

    /// Treats every session as if it had sent a heartbeat.
    pub fn hear_all(&mut self) {
        while let Some(session) = self.unheard.keys().next() {
            self.hear(*session);
        }
    }

    /// Returns the next batch of withdrawals. They stay pending until they are [applied](Self::applied).
    pub fn withdrawals(&self, count_max: usize) -> Vec<Silence> {
        let pending = self.withdrawing.iter().take(count_max);
        pending.map(|&(session, epoch)| Silence { session, epoch, silent_ms: 0 }).collect()
    }

    /// Returns whether [`Silences::take_due`] would return a record.
    pub fn has_due(&self, now: Duration, epoch_of: impl Fn(SessionId) -> Option<AttachEpoch>) -> bool {
        let mut due = self.unheard.iter().filter(|(_, unheard)| now >= unheard.record_at);
        due.any(|(&(session, epoch), _)| epoch_of(session) == Some(epoch))
            && AutomaticAction::RecordSilence.attempt()
    }

    /// Returns the next batch of records that are due at `now`. `epoch_of` looks a session up in the state.
    pub fn take_due(
        &mut self,
        now: Duration,
        count_max: usize,
        epoch_of: impl Fn(SessionId) -> Option<AttachEpoch>,
    ) -> Vec<Silence> {
        let mut due = Vec::new();
        self.unheard.retain(|&(session, epoch), unheard| {
            if now < unheard.record_at || due.len() == count_max {
                return true;
            }
            // Closing or resuming a session has removed its record.
            if epoch_of(session) != Some(epoch) || !AutomaticAction::RecordSilence.attempt() {
                return false;
            }
            // The next leader continues from the last record, and so misses the silence after it. This interval limits
            // that error to half of the term, and to an eighth of the timeout.
            unheard.record_at = now + now.min(unheard.timeout / 8);
            unheard.may_be_recorded = true;
            let silent = (unheard.inherited + now).min(unheard.timeout);
            due.push(Silence { session, epoch, silent_ms: silent.as_millis() as u32 });
            true
        });
        due
    }

    /// Notes that a batch has been applied.
    pub fn applied(&mut self, batch: &[Silence]) {
        for withdrawal in batch.iter().filter(|silence| silence.silent_ms == 0) {
            self.withdrawing.remove(&(withdrawal.session, withdrawal.epoch));
        }
    }
}
