//! Checkers for the history of operations that a test run records. Each verifies one property.
//!
//! - [`linearizable`]: each register behaves as if there were a single copy;
//! - [`set`]: no acknowledged element is lost;
//! - [`sequence`]: sequential nodes get unique, increasing numbers, and no create is lost or repeated;
//! - [`fencing`]: no former holder of a lock can write;
//! - [`watch`]: no event is lost, repeated or out of order;
//! - [`append`]: transactions on lists are strictly serializable; [`cycles`] finds their dependency cycles;
//! - [`bank`]: the sum of all account balances never changes;
//! - [`counter`]: each increment counts once;
//! - [`exactly_once`]: no retry takes effect twice;
//! - [`session_order`]: a session's requests keep their order, and its reads are monotonic;
//! - [`ephemeral`]: ephemeral nodes live as long as their sessions;
//! - [`leadership`]: no client sees an older leader after a newer one;
//! - [`registry`]: all subscribers of a service end up with the same instances;
//! - [`shards`]: a shard has at most one owner, and has one after healing;
//! - [`digest`]: all members hold the same data at the end;
//! - [`availability`]: the cluster works again after each fault;
//! - [`during_fault`]: locks, subscriptions, writes and health reports behave correctly while a fault lasts.
//!
//! A checker with too little data returns [`Verdict::Unknown`]. An operation of unknown outcome may or may
//! not have been applied: a history is rejected only if it is invalid in both cases.

pub mod append;
pub mod availability;
pub mod bank;
pub mod counter;
mod cycles;
pub mod digest;
pub mod during_fault;
pub mod ephemeral;
pub mod exactly_once;
pub mod fencing;
pub mod leadership;
pub mod linearizable;
pub mod mirror;
mod observed;
pub mod registry;
pub mod sequence;
pub mod session_order;
pub mod set;
pub mod shards;
pub mod watch;

use serde::{Deserialize, Serialize};

use crate::history::History;

/// The result of checking one property.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verdict", rename_all = "lowercase")]
pub enum Verdict {
    /// The property holds.
    Valid {
        /// One line of statistics about what was checked.
        summary: String,
    },
    /// The property is violated.
    Invalid {
        /// The violations found.
        anomalies: Vec<Anomaly>,
    },
    /// The history is insufficient to check the property. Never counts as a pass.
    Unknown {
        /// Why the property could not be checked.
        reason: String,
    },
}

impl Verdict {
    /// Returns whether the property holds.
    pub fn is_valid(&self) -> bool {
        matches!(self, Verdict::Valid { .. })
    }

    /// Returns `Invalid` if there are anomalies, otherwise `Valid` with this summary.
    pub fn of(anomalies: Vec<Anomaly>, summary: String) -> Verdict {
        if anomalies.is_empty() { Verdict::Valid { summary } } else { Verdict::Invalid { anomalies } }
    }
}

/// One violation of a property, with the history entries that show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anomaly {
    /// A one-line description of the violation.
    pub what: String,
    /// The indexes of the history entries involved.
    pub entries: Vec<usize>,
}

impl Anomaly {
    /// Creates an anomaly from a description and the indexes of the history entries that show it.
    pub fn new(what: impl Into<String>, entries: impl Into<Vec<usize>>) -> Anomaly {
        Anomaly { what: what.into(), entries: entries.into() }
    }
}

/// Verifies one property of a history.
pub trait Checker {
    /// Returns the checker's name as shown in reports.
    fn name(&self) -> &'static str;
    /// Checks a complete history and returns the verdict.
    fn check(&self, history: &History) -> Verdict;
}

/// A checker's name and verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The checker's name.
    pub checker: String,
    /// The checker's verdict.
    #[serde(flatten)]
    pub verdict: Verdict,
}

/// Runs every checker on the history and returns their verdicts.
pub fn check_all(checkers: &[Box<dyn Checker>], history: &History) -> Vec<Finding> {
    let check = |checker: &dyn Checker| Finding {
        checker: checker.name().to_owned(),
        verdict: checker.check(history),
    };
    checkers.iter().map(|checker| check(checker.as_ref())).collect()
}
