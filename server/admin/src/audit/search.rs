//! Finds the changes of one node in the audit files, and the gaps in which further changes may be missing.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use quorate_core::text::escape_json;
use quorate_core::tree::path::is_within;
use serde_json::Value;

use super::files::{Extent, FILES, cluster_of, extents, newest_first, numbered};

/// The number of ranges of missing transactions that a search names.
const RANGES_MAX: usize = 10;
/// The operations that delete more than the node that they name.
pub(super) const WIDE_DELETIONS: [&str; 2] = ["delete_recursive", "delete_prefix"];

/// The result of a search.
#[derive(Debug)]
pub struct Changes {
    /// The entries as JSON, oldest first.
    pub entries: Vec<String>,
    /// A sentence for each reason why the entries may not be the node's whole history.
    pub gaps: Vec<String>,
}

/// What the searched files lack.
#[derive(Default)]
struct Gaps {
    lost: u64,
    ranges: Vec<String>,
    has_more_ranges: bool,
    is_restored: bool,
    is_rotated_out: bool,
    is_removed: bool,
    has_other_files: bool,
    damaged_lines: u64,
}

impl Gaps {
    /// Takes note of `line` if it stands for missing entries.
    fn read(&mut self, line: &str) {
        // The lines of requests begin with their time.
        if !line.starts_with(r#"{"what""#) {
            return;
        }
        let record: Value = serde_json::from_str(line).unwrap_or_default();
        match record["what"].as_str() {
            Some("lost") => self.lost += record["entries"].as_u64().unwrap_or(0),
            Some("gap") if self.ranges.len() == RANGES_MAX => self.has_more_ranges = true,
            Some("gap") => {
                self.ranges.push(format!("after {} through {}", record["after_zxid"], record["through_zxid"]))
            }
            Some("removed") => self.is_removed = true,
            _ => {}
        }
    }

    fn describe(self) -> Vec<String> {
        let mut sentences = Vec::new();
        if self.lost > 0 {
            sentences
                .push(format!("this member's audit log is incomplete: it has lost {} records", self.lost));
        }
        if !self.ranges.is_empty() {
            let more = if self.has_more_ranges { ", and others" } else { "" };
            sentences
                .push(format!("this member has not recorded the zxids {}{more}", self.ranges.join(", ")));
        }
        if self.is_restored {
            sentences.push(
                "the cluster was restored or replaced, which may have undone the changes from before".into(),
            );
        }
        if self.is_rotated_out {
            sentences.push("the audit log is full, so older changes may have been deleted from it".into());
        }
        if self.is_removed {
            sentences.push(
                "another program has deleted or truncated the audit log, so changes may be missing".into(),
            );
        }
        if self.has_other_files {
            sentences.push("files of the audit log that were compressed or renamed were not searched".into());
        }
        if self.damaged_lines > 0 {
            sentences.push(format!("{} damaged lines of the audit log were skipped", self.damaged_lines));
        }
        sentences
    }
}

/// Returns the last `limit` entries that changed `node`. `unreported` counts the lost entries that no file mentions.
pub(super) fn changes(
    log: &Path,
    cluster: u128,
    unreported: u64,
    newest: Option<Extent>,
    node: &str,
    limit: usize,
) -> io::Result<Changes> {
    let quoted = escape_json(Value::from(node).to_string());
    let mut found = VecDeque::new();
    let mut gaps = Gaps { lost: unreported, ..Gaps::default() };
    let mut expected = newest;
    let mut lacks_file = false;
    for path in newest_first(log) {
        if found.len() == limit || !path.metadata().is_ok_and(|file| file.len() > 0) {
            continue;
        }
        let (own, previous) = extents(&path)?;
        lacks_file |=
            expected.is_some_and(|expected| (own.number, own.bytes) < (expected.number, expected.bytes));
        expected = previous;
        let is_before_restore = cluster_of(&path)?.is_some_and(|id| id != format!("{cluster:032x}"));
        let mut older = VecDeque::new();
        let mut was_damaged = false;
        for line in BufReader::new(File::open(path)?).split(b'\n') {
            // The last line does not count, because it may be in the middle of a write.
            gaps.damaged_lines += u64::from(was_damaged);
            let line = String::from_utf8(line?).unwrap_or_default();
            gaps.read(&line);
            // Parsing takes most of the time, and few lines need it.
            let is_relevant = line.contains(&quoted) || WIDE_DELETIONS.iter().any(|what| line.contains(what));
            let entry = is_relevant.then(|| serde_json::from_str::<Value>(&line));
            was_damaged = matches!(entry, Some(Err(_))) || !line.starts_with('{') || !line.ends_with('}');
            if let Some(Ok(entry)) = entry
                && let Some(mut change) = change_of(node, entry)
            {
                if is_before_restore {
                    change["before_restore"] = true.into();
                    gaps.is_restored = true;
                }
                older.push_back(change.to_string());
            }
            if older.len() + found.len() > limit {
                older.pop_front();
            }
        }
        older.append(&mut found);
        found = older;
    }
    gaps.is_rotated_out = found.len() < limit && numbered(log, FILES - 1).exists();
    gaps.has_other_files = found.len() < limit && has_other_files(log).unwrap_or(false);
    let lacks_oldest = found.len() < limit && expected.is_some() && !gaps.is_rotated_out;
    gaps.is_removed |= (lacks_file || lacks_oldest) && !gaps.has_other_files;
    Ok(Changes { entries: found.into(), gaps: gaps.describe() })
}

/// Returns whether a program such as logrotate has given a rotated file another name, with a number or a date.
fn has_other_files(log: &Path) -> io::Result<bool> {
    let log = std::path::absolute(log)?;
    let is_rotated = |path: &Path| {
        let suffix = path.as_os_str().as_encoded_bytes().strip_prefix(log.as_os_str().as_encoded_bytes());
        matches!(suffix, Some([b'.' | b'-', b'0'..=b'9', ..]))
    };
    let mut paths = std::fs::read_dir(log.with_file_name(""))?.flatten().map(|entry| entry.path());
    Ok(paths.any(|path| is_rotated(&path) && newest_first(&log).all(|searched| searched != path)))
}

/// Returns whether the operation `what` on `path` writes to `node`.
pub(super) fn writes(what: &str, path: &str, node: &str) -> bool {
    match what {
        "check" | "guard" | "get" | "list" => false,
        "delete_recursive" => is_within(node, path),
        "delete_prefix" => node.starts_with(path),
        _ => node == path,
    }
}

fn change_of(node: &str, mut entry: Value) -> Option<Value> {
    let changes = |operation: &Value| match (operation["what"].as_str(), operation["path"].as_str()) {
        (Some(what), Some(path)) => writes(what, path, node),
        _ => false,
    };
    let mut is_change = changes(&entry);
    if let Some(Value::Array(operations)) = entry.get_mut("operations") {
        operations.retain(changes);
        is_change = !operations.is_empty();
    }
    for list in ["created", "deleted", "changed"] {
        if let Some(Value::Array(paths)) = entry.get_mut(list) {
            paths.retain(|path| path == node);
            is_change |= !paths.is_empty();
        }
    }
    // Only writes have a position in the Raft log.
    (is_change && entry["index"].is_u64() && entry["outcome"] == "done").then_some(entry)
}
