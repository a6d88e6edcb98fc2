//! Ends a repair that release 0.5.0 has begun without need.
//!
//! That release began a repair after one failed read, and without a leader. If a majority did so, no leader can end
//! their repairs, although every file is intact. Such a member resumes in two steps:
//!
//! 1. It gets its original log back, from `log/damaged-N` or because its volume is mounted again ([`examine`]).
//! 2. It may have acknowledged entries since, in a log that the volume now hides. The leader that sent them has them,
//!    so the member asks all voters for the end of their logs ([`most_complete_log`]). It then votes only for a
//!    candidate whose log is as complete as the best of those.

use std::path::{Path, PathBuf};

use futures_util::future::join_all;
use quorate_storage::checkpoint::{CheckpointMeta, check_covers_purged};
use quorate_storage::damaged_files;
use quorate_storage::log_store::{InspectedLog, LogError, LogStore};
use quorate_storage::types::{LogId, Vote};

use super::{DataDirectory, Inspection, NO_GENERATION, RepairError};
use crate::peers::Peers;
use crate::peers::messages::{PeerRequest, PeerResponse};
use crate::peers::raft_messages::VoteRequest;
use crate::startup::{self, CHECKPOINT, LOG, StorageError};

/// How release 0.5.0 recorded the two kinds of loss after which a log looks intact.
const REAL_LOSSES: [&str; 2] = ["the log has lost its end", "the log lacks entries"];

/// What a start has found of a repair that release 0.5.0 has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inherited {
    /// There is no such repair, or only a leader can end it.
    Nothing,
    /// The log is the one from before the repair.
    OriginalLog,
    /// The files that the repair had set aside were intact, and have been moved back.
    MovedBack,
}

/// Looks for the files from before an inherited repair.
pub(super) fn examine(directory: &DataDirectory, inspection: &Inspection) -> Result<Inherited, StorageError> {
    // Repairs that this release begins have a generation.
    if !inspection.record.is_repairing || inspection.record.generation != NO_GENERATION {
        return Ok(Inherited::Nothing);
    }
    let causes = directory.history.causes();
    // Unless the history rules out a real loss, only a leader can end the repair.
    if causes.is_empty() || causes.iter().any(|cause| REAL_LOSSES.iter().any(|loss| cause.contains(loss))) {
        return Ok(Inherited::Nothing);
    }
    if !inspection.log.is_replacement() {
        return Ok(Inherited::OriginalLog);
    }
    if has_entries(&inspection.log) {
        return Ok(Inherited::Nothing);
    }
    let files = directory.disk.files.as_ref();
    let log = directory.history.directory.join(LOG);
    let checkpoint = directory.history.directory.join(CHECKPOINT);
    let Some((kept_log, purged)) = original_log(directory, &log) else { return Ok(Inherited::Nothing) };
    let suffices = |meta: Option<&CheckpointMeta>| check_covers_purged(meta, purged, &checkpoint).is_ok();
    if !suffices(inspection.checkpoint.stored_meta()) {
        let is_usable = |kept: &PathBuf| {
            let inspected = directory.disk.checkpoints.inspect(kept, directory.index_seed);
            inspected.is_ok_and(|inspected| suffices(inspected.loaded.as_ref().map(|(_, meta)| meta)))
        };
        let Some(kept) = damaged_files::newest_first(files, &checkpoint).into_iter().find(is_usable) else {
            return Ok(Inherited::Nothing);
        };
        directory.disk.checkpoints.set_aside(&checkpoint)?;
        damaged_files::move_files(files, &kept, &checkpoint, |_| true).map_err(RepairError::io(&kept))?;
    }
    tracing::warn!(from = %kept_log.display(), "moving back an intact log that release 0.5.0 has set aside");
    let number = damaged_files::next_number(files, &log).map_err(RepairError::io(&log))?;
    LogStore::move_segments(files, &log, &damaged_files::path(&log, number))?;
    LogStore::move_segments(files, &kept_log, &log)?;
    Ok(Inherited::MovedBack)
}

/// Returns the greatest last log id of the other voters. Returns `None` unless all of them respond.
pub(super) async fn most_complete_log(peers: &Peers) -> Option<Option<LogId>> {
    let own = peers.node.member.0;
    // No member grants a pre-vote for term 0, but its response has the end of its log.
    let request = &PeerRequest::PreVote(VoteRequest {
        vote: Vote::new(0, own),
        last_log_id: None,
        leadership_transfer: false,
    });
    let others = peers.node.voter_ids().into_iter().filter(|voter| *voter != own);
    let responses = join_all(others.map(|voter| peers.query(voter, request))).await;
    let ends = responses.into_iter().map(|response| match response {
        Ok(PeerResponse::Vote(response)) => Some(response.last_log_id),
        Ok(_) | Err(_) => None,
    });
    ends.collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// Returns the directory of the log that the first of the unfinished repairs has set aside, and its last purged entry.
fn original_log(directory: &DataDirectory, log: &Path) -> Option<(PathBuf, Option<LogId>)> {
    for kept in damaged_files::newest_first(directory.disk.files.as_ref(), log) {
        match InspectedLog::read(startup::log_options(&kept, &directory.disk, &directory.metrics), false) {
            Ok(found) if !found.is_replacement() => return Some((kept, found.purged())),
            // A later repair has set aside the empty log of an earlier one, or nothing.
            Ok(found) if !has_entries(&found) => {}
            Err(LogError::Missing { path, .. }) if path == kept => {}
            Ok(_) | Err(_) => return None,
        }
    }
    None
}

fn has_entries(log: &InspectedLog) -> bool {
    log.last() != log.purged()
}
