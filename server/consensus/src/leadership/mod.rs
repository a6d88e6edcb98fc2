//! Leadership: heartbeats, elections and hand-overs.
//!
//! openraft's timers are fixed at startup, so they are switched off. A pure state `machine` takes their place.
//! The other parts report events to it through the `elector`, and one task, the `driver`, executes its actions.
//! The `monitor` and the `probes` measure what heartbeats do not show. [`timing`] turns the measured `delays`
//! into [`timeouts`].

mod delays;
pub(crate) mod driver;
pub(crate) mod elector;
pub(crate) mod machine;
pub(crate) mod monitor;
mod pauses;
pub(crate) mod probes;
mod reason;
pub mod timeouts;
pub mod timing;

use quorate_core::id::MemberId;

pub use self::reason::Reason;

/// The current leader and term, as known to this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// The current term.
    pub term: u64,
}

/// An election that this member has seen won.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Election {
    /// The winner.
    pub leader: MemberId,
    /// Its term.
    pub term: u64,
    /// Why there was an election.
    pub reason: Reason,
}
