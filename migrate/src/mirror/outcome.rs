//! What a copy reports: what it cannot copy, the changes of a dry run, and the result.

use quorate_backup::Report;
use quorate_core::text::escape;
use serde::Serialize;

use super::copy::CopyStats;

/// The number of items that a list of warnings shows. The others are only counted.
const LISTED_MAX: usize = 1_000;

/// The heading of the missing ancestors that a copy cannot take from its source.
pub(super) const PLACEHOLDERS: &str =
    "these ancestors cannot be read in the source, so they are created empty and with an open ACL";

/// What a copy does to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Create,
    Change,
    Delete,
}

/// One node that a copy writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    pub action: Action,
    pub path: String,
}

impl CopyStats {
    /// Adds `changes` to the counts.
    pub fn count(&mut self, changes: &[Change]) {
        for change in changes {
            match change.action {
                Action::Create => self.created += 1,
                Action::Change => self.changed += 1,
                Action::Delete => self.deleted += 1,
            }
        }
    }
}

/// How a copy has ended.
#[derive(Debug)]
pub enum Copied {
    /// A dry run has found these changes.
    Planned(Vec<Change>),
    /// The copy was written and compared with its source.
    Compared(Summary),
}

/// The comparison of a finished copy with its source. Its JSON form is released output of the CLI.
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    pub path: String,
    pub nodes: u64,
    #[serde(flatten)]
    pub copied: CopyStats,
    pub digest_source: String,
    pub digest_target: String,
    pub equal: bool,
    pub differing: Vec<String>,
    /// Whether the nodes' metadata (`Stat`, sequence counter and node kind) was also copied and compared.
    pub with_metadata: bool,
    /// The number of nodes whose version, sequence counter or zxid is higher in the target than in the
    /// source. A copy never lowers these values on an existing node.
    pub raised: u64,
    /// What to do if the trees differ.
    #[serde(skip)]
    pub hint: String,
}

/// Reports a heading and its items as warnings, unless there are no items.
pub(super) fn list(report: &dyn Report, heading: &str, items: &[String]) {
    if items.is_empty() {
        return;
    }
    report.warn(&format!("{heading}:"));
    for item in items.iter().take(LISTED_MAX) {
        report.warn(&format!("  {}", escape(item)));
    }
    if items.len() > LISTED_MAX {
        report.warn(&format!("  and {} more", items.len() - LISTED_MAX));
    }
}
