//! Prints the changes of a dry run, or the result of a copy.

use quorate_core::text::escape;
use quorate_migrate::mirror::Summary;
use quorate_subtree::{Action, Change};
use serde::Serialize;

use crate::failure::{Failure, Outcome};
use crate::output::Output;

/// The maximum number of paths that the final report lists as differing between the source and the target.
const DIFFERING_MAX: usize = 20;

/// Prints the result of a copy. Fails if the source and the target still differ at any path.
pub(super) fn summary(output: &Output, mut result: Summary) -> Outcome {
    result.differing.truncate(DIFFERING_MAX);
    output.show(&result, |style| {
        let verdict = match (result.equal, result.differing.is_empty()) {
            (true, _) => "equal",
            (false, true) => "copied, but some metadata differs",
            (false, false) => "NOT EQUAL",
        };
        let mut details = format!("digest {} and {}", result.digest_source, result.digest_target);
        if !result.with_metadata {
            details.push_str("; compared data and ACLs only");
        } else if result.raised > 0 {
            details.push_str(&format!(
                "; {} nodes have higher versions, counters or zxids than in the source",
                result.raised
            ));
        }
        let (nodes, summary, ephemerals) = (result.nodes, result.copied.summary(), result.copied.ephemerals);
        format!(
            "{nodes} nodes: {summary}, {ephemerals} ephemeral nodes skipped\n{verdict}  {}",
            style.dim(&details)
        )
    })?;
    match result.differing.first() {
        Some(first) => Err(Failure::conflict(format!(
            "the source and target trees still differ after the copy, for example at {first}"
        ))
        .with_hint(result.hint)),
        None => Ok(()),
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
    let count = |action: Action| changes.iter().filter(|change| change.action == action).count() as u64;
    let [created, changed, deleted] = [Action::Create, Action::Change, Action::Delete].map(count);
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
