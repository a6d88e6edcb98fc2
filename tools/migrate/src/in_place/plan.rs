//! Chooses whose files are imported.
//!
//! A committed transaction is in the files of a quorum, so the newest of a majority of intact files has it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::files::History;
use crate::replica::is_transaction;
use crate::{Error, Finding, Result};

/// What a voter has found in ZooKeeper's directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// No files, or those of a server that never had data.
    Empty,
    Intact {
        history: History,
        /// The last zxid in the logs.
        logged: u64,
        accepted_epoch: u64,
        /// The nodes that the member cannot store.
        rejected: Option<Finding>,
    },
    Damaged {
        history: History,
        problem: Finding,
    },
}

/// The files to import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The member that has them.
    pub member: u64,
    pub history: History,
    /// The highest epoch that any server has heard of.
    pub accepted_epoch: u64,
}

impl Condition {
    pub fn history(&self) -> History {
        match self {
            Condition::Empty => History::default(),
            Condition::Intact { history, .. } | Condition::Damaged { history, .. } => *history,
        }
    }

    /// Returns whether the newest snapshot is ahead of the logs, so that another voter's log must confirm it.
    pub fn lacks_log(&self) -> bool {
        matches!(self, Condition::Intact { history, logged, .. } if is_ahead(*history, *logged))
    }

    /// Returns why these files cannot be imported.
    pub fn problem(&self) -> Option<&Finding> {
        match self {
            Condition::Empty => None,
            Condition::Intact { rejected, .. } => rejected.as_ref(),
            Condition::Damaged { problem, .. } => Some(problem),
        }
    }
}

/// Chooses among the files of all voters. Returns `None` if none has any.
///
/// # Errors
/// Fails if the newest files are unusable, or if too few are intact to rule out newer ones.
pub fn choose(voters: &BTreeMap<u64, Condition>, is_hierarchical: bool) -> Result<Option<Plan>> {
    let with_files = voters.iter().filter(|(_, condition)| **condition != Condition::Empty);
    let newest = with_files.max_by_key(|(_, condition)| (condition.history(), condition.problem().is_none()));
    let Some((&member, newest)) = newest else { return Ok(None) };
    let history = newest.history();
    let unusable = |problem: &str| {
        Error::other(format!(
            "cannot import the newest files, those of member {member} ({history}): {problem}"
        ))
    };
    if let Some(finding) = newest.problem() {
        return Err(unusable(&finding.problem).with_hint(&finding.remedy));
    }
    let (mut plan, mut logged_max, mut others) =
        (Plan { member, history, accepted_epoch: history.epoch }, 0, Vec::new());
    for (id, condition) in voters {
        match condition {
            Condition::Empty => others.push(format!("member {id} has none")),
            Condition::Damaged { problem, .. } => others.push(format!("member {id}: {}", problem.problem)),
            Condition::Intact { logged, accepted_epoch, .. } => {
                logged_max = logged_max.max(*logged);
                plan.accepted_epoch = plan.accepted_epoch.max(*accepted_epoch);
            }
        }
    }
    let needed = if is_hierarchical { voters.len() } else { voters.len() / 2 + 1 };
    if voters.len() - others.len() < needed {
        let message = format!("the import needs intact files on {needed} voters ({})", others.join("; "));
        return Err(Error::conflict(message).with_hint(
            "check dataDir and dataLogDir, or import one server's files with `quorate migrate files`",
        ));
    }
    if is_ahead(history, logged_max) {
        return Err(unusable("no server's log reaches this snapshot, so later transactions may be missing")
            .with_hint("check dataLogDir, or use `quorate migrate files --snapshot-only`"));
    }
    Ok(Some(plan))
}

fn is_ahead(history: History, logged: u64) -> bool {
    is_transaction(history.zxid) && logged < history.zxid
}
