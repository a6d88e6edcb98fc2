//! The actions that a member takes by itself to improve matters, and a switch for each.
//!
//! The simulator runs a seed with and without an action, to show that it beats doing nothing. Like the
//! [injected bugs](crate::injected_bugs), the switches exist only in a build with debug assertions. Apply reads none.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use serde::{Deserialize, Serialize};

use crate::injected_bugs::HAS_INJECTED_BUGS;

/// An action that neither Raft nor an operator requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AutomaticAction {
    /// A leader hands over to a voter with a much shorter round trip to a quorum.
    YieldToFaster,
    /// That former leader disconnects its clients, so that they move to faster members.
    ShedClients,
    /// A leader that is marked to avoid the leadership hands over.
    YieldToPreferred,
    /// A leader that is low on disk space or memory hands over.
    YieldInShortage,
    /// A leader whose entries are held up stops sending heartbeats.
    Suspend,
    /// Followers campaign against a leader that reports stalled commits.
    DeposeStalled,
    /// Followers campaign against a leader that sends heartbeats, but confirms no reads.
    DeposeUnconfirmed,
    /// A follower whose writes do not reach the leader asks to take over.
    RequestTakeover,
    /// A member whose writes do not reach the leader stops serving.
    StopServing,
    /// A snapshot waits, so that it does not fill the queue of a link.
    PaceSnapshot,
    /// A new leader records in the log how long sessions have been silent.
    RecordSilence,
}

/// Every action, with its name.
pub const AUTOMATIC_ACTIONS: &[(AutomaticAction, &str)] = &[
    (AutomaticAction::YieldToFaster, "yield_to_faster"),
    (AutomaticAction::ShedClients, "shed_clients"),
    (AutomaticAction::YieldToPreferred, "yield_to_preferred"),
    (AutomaticAction::YieldInShortage, "yield_in_shortage"),
    (AutomaticAction::Suspend, "suspend"),
    (AutomaticAction::DeposeStalled, "depose_stalled"),
    (AutomaticAction::DeposeUnconfirmed, "depose_unconfirmed"),
    (AutomaticAction::RequestTakeover, "request_takeover"),
    (AutomaticAction::StopServing, "stop_serving"),
    (AutomaticAction::PaceSnapshot, "pace_snapshot"),
    (AutomaticAction::RecordSilence, "record_silence"),
];

static DISABLED: OnceLock<AutomaticAction> = OnceLock::new();
/// One bit for each action that has been due.
static ATTEMPTED: AtomicU32 = AtomicU32::new(0);

impl AutomaticAction {
    /// Notes that the action is due, and returns whether to take it. Call this after all other conditions.
    #[inline]
    pub fn attempt(self) -> bool {
        if !HAS_INJECTED_BUGS {
            return true;
        }
        ATTEMPTED.fetch_or(1 << self as u32, Ordering::Relaxed);
        DISABLED.get() != Some(&self)
    }

    /// Returns whether the action has been due in this process.
    pub fn was_attempted(self) -> bool {
        ATTEMPTED.load(Ordering::Relaxed) & (1 << self as u32) != 0
    }

    /// Switches the action off for the rest of this process. Later calls have no effect.
    pub fn disable(self) {
        DISABLED.get_or_init(|| self);
    }
}
