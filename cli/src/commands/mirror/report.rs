//! What a copy prints: what it cannot copy, the changes of a dry run, and the result.

use quorate_core::text::escape;
use serde::Serialize;

use super::copy::CopyStats;
use crate::failure::{Failure, Outcome};
use crate::output::Output;

/// The number of items that a list on standard error shows. The others are only counted.
const LISTED_MAX: usize = 1_000;
/// The maximum number of paths that the final report lists as differing between the source and the target.
const DIFFERING_MAX: usize = 20;

/// What a copy does to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Create,
    Change,
    Delete,
}

/// One node that a copy writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Change {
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

/// The result of a copy.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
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
}

impl Report {
    /// Prints the result of the copy.
    ///
    /// # Errors
    /// Fails with a conflict error if the source and the target still differ at any path. The error carries
    /// `hint` as advice for the user.
    pub fn finish(mut self, output: &Output, hint: &str) -> Outcome {
        self.differing.truncate(DIFFERING_MAX);
        output.show(&self, |style| {
            let verdict = match (self.equal, self.differing.is_empty()) {
                (true, _) => "equal",
                (false, true) => "copied, but some metadata differs",
                (false, false) => "NOT EQUAL",
            };
            let mut details = format!("digest {} and {}", self.digest_source, self.digest_target);
            if !self.with_metadata {
                details.push_str("; compared data and ACLs only");
            } else if self.raised > 0 {
                details.push_str(&format!(
                    "; {} nodes have higher versions, counters or zxids than in the source",
                    self.raised
                ));
            }
            let (nodes, summary, ephemerals) = (self.nodes, self.copied.summary(), self.copied.ephemerals);
            format!(
                "{nodes} nodes: {summary}, {ephemerals} ephemeral nodes skipped\n{verdict}  {}",
                style.dim(&details)
            )
        })?;
        match self.differing.first() {
            Some(first) => Err(Failure::conflict(format!(
                "the source and target trees still differ after the copy, for example at {first}"
            ))
            .with_hint(hint)),
            None => Ok(()),
        }
    }
}

#[derive(Debug, Serialize)]
struct DryRunJson<'a> {
    path: &'a str,
    dry_run: bool,
    created: u64,
    changed: u64,
    deleted: u64,
    changes: &'a [Change],
}

/// Prints the changes that a copy of the subtree at `path` would make.
pub(super) fn dry_run(output: &Output, path: &str, changes: &[Change]) -> Outcome {
    let mut counts = CopyStats::default();
    counts.count(changes);
    let CopyStats { created, changed, deleted, .. } = counts;
    output.show(&DryRunJson { path, dry_run: true, created, changed, deleted, changes }, |_| {
        let line = |change: &Change| match change.action {
            Action::Create => format!("create {}\n", escape(&change.path)),
            Action::Change => format!("change {}\n", escape(&change.path)),
            Action::Delete => format!("delete {}\n", escape(&change.path)),
        };
        let lines: String = changes.iter().map(line).collect();
        format!(
            "{lines}would create {created}, change {changed} and delete {deleted} nodes; nothing was written"
        )
    })
}

/// Prints a heading and its items as warnings, unless there are no items.
pub(super) fn list(output: &Output, heading: &str, items: &[String]) {
    if items.is_empty() {
        return;
    }
    output.warn(&format!("{heading}:"));
    for item in items.iter().take(LISTED_MAX) {
        output.warn(&format!("  {}", escape(item)));
    }
    if items.len() > LISTED_MAX {
        output.warn(&format!("  and {} more", items.len() - LISTED_MAX));
    }
}
