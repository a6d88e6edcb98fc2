//! What a copy reports: what it cannot copy, the changes of a dry run, and the result.

use quorate_core::error::Error as Rejection;
use quorate_core::text::escape;
use quorate_subtree::{Change, List, Plan, Warning};
use serde::Serialize;

use crate::{Error, Report, Result};

/// Counts of the nodes that a copy created, changed, deleted or skipped as ephemeral.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct CopyStats {
    pub created: u64,
    pub changed: u64,
    pub deleted: u64,
    pub ephemerals: u64,
}

impl CopyStats {
    pub fn summary(&self) -> String {
        format!("{} created, {} changed, {} deleted", self.created, self.changed, self.deleted)
    }

    /// Adds the changes of a plan that was written.
    pub(super) fn add(&mut self, plan: &Plan) {
        self.created += plan.created;
        self.changed += plan.changed;
        self.deleted += plan.deleted;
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

impl Summary {
    /// Reports on a copy of the subtree at `top`. `plan` was made afterwards, so it has the remaining differences.
    pub(super) fn new(top: &str, plan: Plan, copied: CopyStats, with_metadata: bool, hint: &str) -> Summary {
        let [digest_source, digest_target] = plan.digests.map(|digest| format!("{digest:032x}"));
        let mut differing = plan.differing.items;
        differing.sort();
        let (path, nodes, raised, hint) = (top.into(), plan.nodes, plan.raised.count, hint.into());
        let equal = differing.is_empty();
        Summary {
            path,
            nodes,
            copied,
            digest_source,
            digest_target,
            equal,
            differing,
            with_metadata,
            raised,
            hint,
        }
    }
}

/// Reports `problems`, the reasons why some nodes cannot be copied, and fails with the first of them. Does
/// nothing if there are none.
pub(super) fn reject(report: &dyn Report, problems: &List<Rejection>, hint: &str) -> Result {
    let Some(first) = problems.items.first() else { return Ok(()) };
    let items = problems.items.iter().map(|problem| problem.detail.clone()).collect();
    list(report, "these nodes cannot be copied", &List { items, count: problems.count });
    let is_full = first.kind == quorate_core::error::ErrorKind::QuotaExceeded;
    let hint = if is_full { "see `quorate quota list`; an admin can raise the limit" } else { hint };
    Err(Error::rejected(first.kind, format!("cannot copy {}", first.detail)).with_hint(hint))
}

pub(super) fn warn(report: &dyn Report, warning: Warning<'_>) {
    list(report, warning.heading, warning.paths);
}

/// Reports a heading and its items as a warning, unless there are no items.
pub(super) fn list(report: &dyn Report, heading: &str, list: &List) {
    if !list.is_empty() {
        report.warn(&describe(heading, list));
    }
}

/// Returns a heading, and then a line for each item.
pub(super) fn describe(heading: &str, list: &List) -> String {
    let lines = String::from_iter(list.items.iter().map(|item| format!("\n  {}", escape(item))));
    match list.count - list.items.len() as u64 {
        0 => format!("{heading}:{lines}"),
        others => format!("{heading}:{lines}\n  and {others} more"),
    }
}
