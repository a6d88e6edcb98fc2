//! Verifies a stopped member's data directory: lists its damage, the effect on writes, and the remedy.

use std::path::Path;
use std::sync::Arc;

use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_storage::files::ReadOnlyFiles;
use quorate_storage::types::LogId;

pub use super::findings::Finding;
use super::opening::Remedy;
pub use super::remains::Impact;
use super::remains::{Remains, read_only_disk};
use super::{DataDirectory, Fault, FaultKind, Inspection, RepairHistory, findings};
use crate::startup::{OFFLINE_INDEX_SEED, StorageError};

/// The result of [`verify`].
#[derive(Debug)]
pub struct Report {
    /// The member's id, unless its identity is lost.
    pub member: Option<u64>,
    /// The damaged parts.
    pub findings: Vec<Finding>,
    /// Whether the directory lacks acknowledged writes.
    pub impact: Impact,
    /// The last entry that `quorated recover` would keep, or `None` if it would fail.
    pub recoverable: Option<LogId>,
    /// What the member does at its next start.
    pub outlook: Outlook,
}

/// What a member does at its next start, if its files stay as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// It starts as usual.
    Starts,
    /// It rebuilds what is lost from its other files.
    RepairsItself,
    /// It fetches the data from a leader.
    NeedsPeers,
    /// It waits for its own files, in place of another member's.
    NeedsOwnFiles,
    /// It has no identity or no copy of its vote, so the peers cannot repair it.
    NeedsReplacement,
    /// It exits with this message, which has the remedy.
    Exits(String),
}

/// Reads all files in `directory`, and changes none. `progress` gets the name of each step.
///
/// # Errors
/// The directory is in use, is not a member's, needs a newer release, or may not be read.
pub fn verify(directory: &Path, progress: impl Fn(&str)) -> Result<Report, StorageError> {
    let files = ReadOnlyFiles::skipping_unreadable();
    let disk = read_only_disk(files.clone(), None);
    progress("reading the checkpoint and the log");
    let remains = Remains::read(directory, &disk)?;

    progress("looking for damaged ranges");
    let mut findings = findings::of_identity(directory, &disk.files, &remains);
    findings.extend(findings::of_log(directory, &disk.files, &remains));
    findings.extend(findings::of_state(directory, &files, &remains));
    for range in files.unreadable() {
        findings.push(findings::of_unreadable(range, &findings));
    }
    let impact = remains.impact();
    let recoverable = remains.last();
    // The next step loads the tree again.
    drop(remains.base);

    progress("checking what a start would do");
    let (outlook, cause) = predict_start(directory);
    if findings.is_empty() {
        findings.extend(cause.map(|cause| Finding::whole(directory, cause, impact)));
    }
    findings.sort_by_key(|finding| (finding.path.clone(), finding.bytes.as_ref().map(|bytes| bytes.start)));
    Ok(Report { member: remains.record.map(|record| record.id), findings, impact, recoverable, outlook })
}

/// Runs a start's own validation, so that the two cannot disagree. Returns the fault that it finds too.
fn predict_start(path: &Path) -> (Outlook, Option<String>) {
    let disk = read_only_disk(ReadOnlyFiles::default(), None);
    let metrics = Metrics::new();
    let history =
        Arc::new(RepairHistory::load(disk.files.clone(), path.into(), Environment::system(), &metrics));
    if let Err(error) = history.check() {
        return (Outlook::Exits(error.to_string()), None);
    }
    let too_many = |damage: &str| Outlook::Exits(history.too_many(damage.into()).to_string());
    let error = match Inspection::read(path, &disk, &metrics, OFFLINE_INDEX_SEED) {
        Ok(inspection) if inspection.record.is_repairing => {
            return (Outlook::NeedsPeers, Some("a repair is unfinished".into()));
        }
        Ok(inspection) => {
            let damage = inspection.damage();
            let outlook = match &damage {
                None => Outlook::Starts,
                Some(damage) if history.is_full() => too_many(damage),
                Some(_) => Outlook::RepairsItself,
            };
            return (outlook, damage);
        }
        Err(error) => error,
    };
    let Some(fault) = Fault::of(&error) else { return (Outlook::Exits(error.to_string()), None) };
    let directory = DataDirectory { disk, history: history.clone(), metrics, index_seed: OFFLINE_INDEX_SEED };
    let outlook = match directory.remedy(&fault, directory.is_interrupted_repair(&error)) {
        Remedy::Local => Outlook::RepairsItself,
        Remedy::Peers(_) => Outlook::NeedsPeers,
        Remedy::Operator if fault.kind == FaultKind::Foreign => Outlook::NeedsOwnFiles,
        Remedy::Operator => Outlook::NeedsReplacement,
        Remedy::NewDisk => too_many(&fault.what),
    };
    (outlook, Some(fault.what))
}
