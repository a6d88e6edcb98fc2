//! Lists every damaged part of a stopped member's data directory.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_storage::boot_counter_file::BootCounterFile;
use quorate_storage::bootstrap_file;
use quorate_storage::files::{FileRange, Files};
use quorate_storage::log_store::{Gap, GapContents, LogError, LogStore, vote_path};
use quorate_storage::record_scan;

use super::NO_GENERATION;
use super::remains::{Impact, Remains};
use crate::startup::{CHECKPOINT, LOG, SNAPSHOTS};

/// A damaged part of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The file or directory.
    pub path: PathBuf,
    /// The damaged offsets, or `None` if the file counts as a whole.
    pub bytes: Option<Range<u64>>,
    /// A description without advice.
    pub what: String,
    /// Whether it affects acknowledged writes.
    pub impact: Impact,
}

impl Finding {
    pub(super) fn whole(path: impl Into<PathBuf>, what: impl Into<String>, impact: Impact) -> Finding {
        Finding { path: path.into(), bytes: None, what: what.into(), impact }
    }
}

/// Returns the damage to the files that say whose directory this is.
pub(super) fn of_identity(directory: &Path, files: &Arc<dyn Files>, remains: &Remains) -> Vec<Finding> {
    let mut findings = Vec::new();
    if remains.record.is_none() {
        let what = "the member's identity is damaged or missing";
        findings.push(Finding::whole(directory.join(bootstrap_file::NAME), what, Impact::Unknown));
    }
    let boot_counter = BootCounterFile::new(files.clone(), directory);
    if !boot_counter.read_if_exists().is_ok_and(|counter| counter.is_some() || !has_generation(remains)) {
        findings.push(Finding::whole(
            boot_counter.path(),
            "the boot counter is damaged or missing",
            Impact::None,
        ));
    }
    findings.extend(
        remains.owner_error.iter().map(|error| Finding::whole(directory, error.to_string(), Impact::Unknown)),
    );
    findings
}

/// Returns the damage to the log's segments, its synced end and its vote file.
pub(super) fn of_log(directory: &Path, files: &Arc<dyn Files>, remains: &Remains) -> Vec<Finding> {
    let log = directory.join(LOG);
    let mut findings: Vec<Finding> = remains.log.gaps.iter().map(|gap| of_gap(gap, remains)).collect();
    let side_errors = LogStore::check_side_files(files, &log, has_generation(remains));
    for error in side_errors.iter().chain(&remains.log_error) {
        if findings.iter().any(|finding| finding.path == error.path()) {
            continue;
        }
        let what = match error {
            LogError::Damaged { offset: 0, what, .. } => what.clone(),
            LogError::Damaged { offset, what, .. } => format!("at offset {offset}, {what}"),
            LogError::Missing { .. } => "missing".into(),
            error => error.damage().unwrap_or_else(|| error.to_string()),
        };
        // The vote file holds no writes.
        let impact = if error.path() == vote_path(&log) { Impact::None } else { remains.impact() };
        findings.push(Finding::whole(error.path(), what, impact));
    }
    findings
}

fn of_gap(gap: &Gap, remains: &Remains) -> Finding {
    let recovered = remains.last().map(|last| last.index);
    let (what, impact) = match gap.contents {
        GapContents::Header => ("the segment's header".into(), Impact::None),
        GapContents::LastWrite => {
            ("the last write, which a crash may have interrupted".into(), Impact::Unknown)
        }
        GapContents::Synced { next_index: None } => ("the end of the log".into(), Impact::Lost),
        GapContents::Synced { next_index: Some(next) } => {
            let impact = if Some(next) <= recovered { Impact::None } else { remains.impact() };
            (format!("the records before log entry {next}"), impact)
        }
    };
    Finding { path: gap.path.clone(), bytes: gap.bytes.clone(), what, impact }
}

/// Returns the damage to the checkpoint and the snapshot files.
pub(super) fn of_state(directory: &Path, files: &dyn Files, remains: &Remains) -> Vec<Finding> {
    let mut findings = Vec::new();
    // A checkpoint that loads has intact runs. Any others are leftovers of a crash.
    if let Some(what) = remains.checkpoint_error.as_ref().and_then(|error| error.damage()) {
        let checkpoint = directory.join(CHECKPOINT);
        findings.push(Finding::whole(&checkpoint, what, remains.impact()));
        findings.extend(of_record_files(&checkpoint, files, remains.impact()));
    }
    // A snapshot file is only a copy of a checkpoint.
    findings.extend(of_record_files(&directory.join(SNAPSHOTS), files, Impact::None));
    findings
}

fn of_record_files(directory: &Path, files: &dyn Files, impact: Impact) -> Vec<Finding> {
    let mut findings = Vec::new();
    for path in files.list(directory).unwrap_or_default().iter().map(|name| directory.join(name)) {
        let Some(kind) = record_scan::kind_of(&path) else { continue };
        match files.open_for_reading(&path).and_then(|file| record_scan::damaged_ranges(file.as_ref(), kind))
        {
            Ok(ranges) => findings.extend(ranges.into_iter().map(|bytes| {
                let what = if bytes.is_empty() { "the end of the file" } else { "stored records" };
                Finding { path: path.clone(), bytes: Some(bytes), what: what.into(), impact }
            })),
            Err(error) => findings.push(Finding::whole(path, error.to_string(), impact)),
        }
    }
    findings
}

/// Describes blocks that the disk cannot read. They have the impact of the `damage` that they lie in, if any.
pub(super) fn of_unreadable(range: FileRange, damage: &[Finding]) -> Finding {
    let overlaps = |finding: &&Finding| match &finding.bytes {
        Some(bytes) => {
            finding.path == range.path && bytes.start < range.bytes.end && range.bytes.start < bytes.end
        }
        None => range.path.starts_with(&finding.path),
    };
    let impact = damage.iter().filter(overlaps).map(|finding| finding.impact).max().unwrap_or(Impact::None);
    Finding {
        path: range.path,
        bytes: Some(range.bytes),
        what: "unreadable blocks (I/O error)".into(),
        impact,
    }
}

fn has_generation(remains: &Remains) -> bool {
    remains.record.as_ref().is_some_and(|record| record.generation != NO_GENERATION)
}
