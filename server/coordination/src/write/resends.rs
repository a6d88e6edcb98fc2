//! Decides when pending writes are proposed again, and when those that cannot be repeated fail. Performs no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_consensus::Leadership;
use tokio::time::Instant;

/// What has woken the member's resend task.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Tick,
    /// The stream that forwards commands to the leader has broken.
    StreamBroken,
    Leadership(Leadership),
}

/// The member's state at an [`Event`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Observed {
    pub applied_index: u64,
    /// Whether a session's write was applied out of order, so that an earlier one is lost.
    pub has_gap: bool,
    /// Whether writes are pending although no command is on its way to the log.
    pub is_waiting: bool,
    /// How long a write may show no progress before it counts as lost.
    pub stall: Duration,
    pub now: Instant,
}

/// What the task must do.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Actions {
    /// Propose all pending writes again.
    pub resend: bool,
    /// Fail the attempts to connect that have a lower ticket.
    pub fail_connects_before: Option<u64>,
    /// Fail the calls without a request id that have a lower ticket.
    pub fail_calls_before: Option<u64>,
}

/// The state machine.
#[derive(Debug)]
pub(super) struct Resends {
    /// The last known leader. An election without a result does not change it.
    leadership: Leadership,
    applied_index: u64,
    stalled_since: Option<Instant>,
    /// The times at which calls may have been lost, oldest first, each with the ticket that follows those calls.
    losses: VecDeque<(Instant, u64)>,
}

impl Resends {
    pub(super) fn new(leadership: Leadership) -> Resends {
        Resends { leadership, applied_index: 0, stalled_since: None, losses: VecDeque::new() }
    }

    /// Returns whether no timeout runs, so that ticks may be rare.
    pub(super) fn is_quiet(&self) -> bool {
        self.losses.is_empty() && self.stalled_since.is_none()
    }

    /// Handles an event. `next_ticket` returns a ticket above those of all calls so far.
    pub(super) fn step(
        &mut self,
        event: Event,
        observed: Observed,
        next_ticket: impl FnOnce() -> u64,
    ) -> Actions {
        let may_be_lost = match event {
            Event::Leadership(current) if current.leader.is_some() && current != self.leadership => {
                self.leadership = current;
                // Restart the timeout: the new leader may still commit calls that were queued or replicated.
                self.losses.clear();
                true
            }
            Event::StreamBroken => true,
            Event::Leadership(_) | Event::Tick => false,
        };
        let lost_before = may_be_lost.then(next_ticket);
        self.losses.extend(lost_before.map(|ticket| (observed.now, ticket)));
        let has_stalled = self.has_stalled(observed);
        let overdue = self.losses.partition_point(|(lost_at, _)| *lost_at + observed.stall <= observed.now);
        Actions {
            resend: self.leadership.leader.is_some() && (may_be_lost || observed.has_gap || has_stalled),
            fail_connects_before: lost_before,
            fail_calls_before: self.losses.drain(..overdue).next_back().map(|(_, ticket)| ticket),
        }
    }

    /// Returns true once for each period in which writes have waited and nothing was applied.
    fn has_stalled(&mut self, Observed { applied_index, is_waiting, stall, now, .. }: Observed) -> bool {
        if applied_index != self.applied_index {
            self.applied_index = applied_index;
            self.stalled_since = None;
        }
        // Commands in flight are slow, not lost, and an idle period is no stall. A needless resend adds load, and turns
        // the definite rejection of a call into an unknown outcome.
        if !is_waiting {
            self.stalled_since = None;
            return false;
        }
        let since = self.stalled_since.get_or_insert(now);
        if now - *since <= stall {
            return false;
        }
        *since = now;
        true
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::MemberId;

    use super::*;

    fn term(term: u64) -> Leadership {
        Leadership { leader: Some(MemberId(1)), term }
    }

    /// Returns a function that steps a machine with a timeout of 10 s. A step's ticket is its second.
    fn machine(is_waiting: bool) -> impl FnMut(u64, Event, u64) -> Actions {
        let start = Instant::now();
        let mut resends = Resends::new(term(1));
        move |second, event, applied_index| {
            let now = start + Duration::from_secs(second);
            let observed =
                Observed { applied_index, has_gap: false, is_waiting, stall: Duration::from_secs(10), now };
            resends.step(event, observed, || second)
        }
    }

    #[test]
    fn waiting_writes_are_resent_once_per_period_without_progress() {
        let mut step = machine(true);
        let resends = (0..40).filter(|second| step(*second, Event::Tick, (*second).min(5)).resend);
        assert_eq!(Vec::from_iter(resends), [16, 27, 38]);
    }

    #[test]
    fn a_new_leader_gets_a_full_timeout_to_commit_lost_calls() {
        let mut step = machine(false);
        let lost =
            |ticket| Actions { resend: true, fail_connects_before: Some(ticket), fail_calls_before: None };
        assert_eq!(step(1, Event::StreamBroken, 0), lost(1));
        assert_eq!(step(2, Event::Leadership(Leadership { leader: None, term: 2 }), 0), Actions::default());
        assert_eq!(step(8, Event::Leadership(term(2)), 0), lost(8));
        assert_eq!(step(17, Event::Tick, 0), Actions::default());
        assert_eq!(step(18, Event::Tick, 0).fail_calls_before, Some(8));
    }
}
