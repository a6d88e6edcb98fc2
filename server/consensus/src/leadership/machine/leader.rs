//! The state of a leader, and the one rule by which it yields: only if another voter has shown that it would do
//! better. Work that the leader causes itself is never such evidence.
//!
//! | the leader | a voter shows that it | the leader then |
//! |---|---|---|
//! | cannot commit | reaches a quorum without the leader | suspends itself |
//! | has too little bandwidth for its entries | has several times as much | suspends itself |
//! | avoids the leadership | has caught up, can lead, and does not avoid that | hands over |
//! | has a slow round trip | has caught up, is several times as near, and could carry the load | hands over |
//!
//! In the first two rows the leader's log would not reach a successor in time, so it cannot hand over.

use std::time::Duration;

use quorate_core::automatic_actions::AutomaticAction;
use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};

use super::links::Links;
use super::replication::{Obstacle, Replication};
use super::types::{Action, Test, Time, View};
use crate::leadership::Reason;
use crate::leadership::timeouts::{ROUND_TRIP_SLOW, SPEEDUP_MIN};
use crate::reads::serving::StaleReason;

/// Fewer bytes per second cannot be what fills a link's queue.
const LOAD_MIN: u64 = 8 << 10;
/// A leader that sends more bytes per second has enough bandwidth. The test messages are too small to show more.
const BANDWIDTH_MAX: u64 = 256 << 10;

/// The state of a member while it leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    /// Why this leader was elected.
    pub reason: Reason,
    pub heartbeat_at: Time,
    pub probe_at: Time,
    /// Whether this leader, which has been removed, has tried to hand over.
    pub is_leaving: bool,
    pub links: Links,
    pub replication: Replication,
    /// The latest test of a voter, while its cause lasts.
    trial: Option<Trial>,
}

/// How and why a leader yields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Yield {
    Suspend(StaleReason),
    HandOver(Reason),
}

/// What the rule needs to know of the member beyond this term.
#[derive(Clone, Copy, Debug)]
pub(super) struct Circumstances {
    pub member: MemberId,
    pub avoids_leadership: bool,
    /// Whether a leader that commits may hand over now.
    pub may_hand_over: bool,
}

/// A cause to yield, and the evidence that it still needs.
struct Cause {
    outcome: Yield,
    action: AutomaticAction,
    /// The voters that might do better, best first.
    candidates: Vec<MemberId>,
    test: Option<Test>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Trial {
    outcome: Yield,
    voter: MemberId,
    sent_at: Time,
    /// `None` while the test runs.
    has_passed: Option<bool>,
    /// The number of tests for this cause before this one.
    attempt: usize,
}

impl Leader {
    pub fn new(reason: Reason) -> Leader {
        Leader { reason, ..Leader::default() }
    }

    /// Applies the rule. Returns how to yield and the voter that would do better, or requests the missing evidence.
    pub fn decide(
        &mut self,
        now: Time,
        view: &View,
        circumstances: Circumstances,
        actions: &mut Vec<Action>,
    ) -> Option<(Yield, MemberId)> {
        // Evidence counts only for the cause for which it was gathered, and only while that cause lasts.
        let earlier = self.trial.take();
        let cause = self.cause(view, circumstances)?;
        self.trial = earlier.filter(|trial| trial.outcome == cause.outcome);
        if cause.candidates.is_empty() || !cause.action.attempt() {
            return None;
        }
        let Some(test) = cause.test else { return Some((cause.outcome, cause.candidates[0])) };
        let attempt = match self.trial {
            None => 0,
            Some(Trial { has_passed: None, .. }) => return None,
            Some(Trial { has_passed: Some(true), voter, .. }) if cause.candidates.contains(&voter) => {
                self.trial = None;
                return Some((cause.outcome, voter));
            }
            Some(trial) if now < trial.sent_at + test_interval(test, trial.attempt, view) => return None,
            Some(trial) => trial.attempt + 1,
        };
        // The best candidate may have a fault of its own, so they take turns.
        let voter = cause.candidates[attempt % cause.candidates.len()];
        self.trial = Some(Trial { outcome: cause.outcome, voter, sent_at: now, has_passed: None, attempt });
        actions.push(Action::Test { voter, test, sent_at: now });
        None
    }

    pub fn record_test(&mut self, sent_at: Time, has_passed: bool) {
        if let Some(trial) = self.trial.as_mut().filter(|trial| trial.sent_at == sent_at) {
            trial.has_passed = Some(has_passed);
        }
    }

    fn cause(&self, view: &View, circumstances: Circumstances) -> Option<Cause> {
        let (reason, test) = match self.replication.obstacle {
            Some(Obstacle::LostEntries) => (StaleReason::CannotReplicate, Test::Reach),
            Some(Obstacle::Disk) => (StaleReason::DiskStalled, Test::Reach),
            // All links may be this slow, so a voter must show that it has much more bandwidth.
            Some(Obstacle::Bandwidth(rate @ 1..=BANDWIDTH_MAX)) => {
                (StaleReason::SlowNetwork, much_more_than(rate))
            }
            // A successor would wait for the entries in transit, and all writes with it.
            Some(Obstacle::Bandwidth(_)) => return None,
            None if circumstances.may_hand_over => return self.cause_to_hand_over(view, circumstances),
            None => return None,
        };
        Some(Cause {
            outcome: Yield::Suspend(reason),
            action: AutomaticAction::Suspend,
            candidates: self.replication.responding_voters(view),
            test: Some(test),
        })
    }

    fn cause_to_hand_over(&self, view: &View, circumstances: Circumstances) -> Option<Cause> {
        let faster = self.links.faster_voters(circumstances.member, view);
        let mut cause = if !faster.is_empty() {
            // This leader's own entries may fill its link, and would fill the successor's too.
            let is_loaded = self.replication.load >= LOAD_MIN && !is_injected(InjectedBug::OwnWorkIsFault);
            Cause {
                outcome: Yield::HandOver(Reason::SlowNetwork),
                action: AutomaticAction::YieldToFaster,
                candidates: faster,
                test: is_loaded.then(|| much_more_than(self.replication.load)),
            }
        } else if circumstances.avoids_leadership {
            // A preference does not justify a leader so distant that it endangers sessions.
            let mut candidates = self.links.nearest_voters();
            candidates.retain(|voter| self.links.round_trip(*voter) <= ROUND_TRIP_SLOW);
            Cause {
                // Releases up to 0.5.0 could not decode a new reason, and the operator has asked for this transfer.
                outcome: Yield::HandOver(Reason::Requested),
                action: AutomaticAction::YieldToPreferred,
                candidates,
                test: Some(Test::Preferred),
            }
        } else {
            return None;
        };
        // Writes wait until the successor has the whole log.
        cause.candidates.retain(|voter| self.replication.is_caught_up(*voter));
        Some(cause)
    }
}

fn much_more_than(bytes_per_second: u64) -> Test {
    Test::Bandwidth(u64::from(SPEEDUP_MIN) * bytes_per_second)
}

/// Returns the time between the start of a failed test and the next.
fn test_interval(test: Test, attempt: usize, view: &View) -> Duration {
    match test {
        Test::Reach | Test::Preferred => view.without_leader.request(),
        // This test loads links that may be full already, so the interval doubles from 4 to 32 stall timeouts.
        Test::Bandwidth(_) => view.without_leader.stall() * (4 << attempt.min(3)),
    }
}
