//! Reads what a starting job needs to know about the existing backup.

use super::continuity::Tail;
use super::snapshots::LastSnapshot;
use crate::ranges::gap_after_last_range;
use crate::store::{Store, StoredObject};
use crate::{Report, Result};

/// The state of a backup when a job starts.
pub struct Survey {
    /// All files, sorted.
    pub stored: Vec<StoredObject>,
    pub tail: Tail,
    pub snapshot: LastSnapshot,
    /// The log index that continues the backup, or `None` if the backup has no snapshot.
    pub next: Option<u64>,
    /// Whether the newest files follow a gap, and so cannot be restored.
    pub has_gap: bool,
}

impl Survey {
    /// Lists the backup, and reads its last segment and the labels of its newest files.
    pub async fn read(store: &Store, is_adopted: bool, report: &dyn Report) -> Result<Survey> {
        let stored = store.list().await?;
        let tail = Tail::read(store, &stored, is_adopted).await?;
        let newest = stored.iter().rfind(|file| file.object.is_snapshot());
        let later_files = stored
            .iter()
            .filter(|file| newest.is_some_and(|newest| newest.object.last() < file.object.last()));
        // A job with other keys may have stored segments, and stopped before its snapshot.
        let last_segment = later_files.clone().max_by_key(|file| file.object.last());
        let has_old_keys =
            has_new_keys(store, newest, report).await? || has_new_keys(store, last_segment, report).await?;
        let snapshot = LastSnapshot {
            time_ms: newest.map_or(0, |newest| newest.object.time_ms()),
            bytes: newest.map_or(0, |newest| newest.bytes),
            log_bytes: later_files.map(|file| file.bytes).sum(),
            is_own: false,
            has_old_keys,
        };
        let next = last_segment.or(newest).map(|last| last.object.last() + 1);
        let gap = gap_after_last_range(&stored);
        if let Some(gap) = &gap {
            report.warn(&format!("{gap}; taking a new snapshot"));
        }
        Ok(Survey { stored, tail, snapshot, next, has_gap: gap.is_some() })
    }
}

/// Returns whether the `newest` snapshot or segment has other keys than new files get, and then warns of that.
async fn has_new_keys(store: &Store, newest: Option<&StoredObject>, report: &dyn Report) -> Result<bool> {
    let Some(newest) = newest else { return Ok(false) };
    let label = store.check_label(newest).await?;
    if store.public_keys.match_label(label.as_ref()) {
        return Ok(false);
    }
    report.warn(match label {
        Some(_) => {
            "the keys have changed; taking a new snapshot. Earlier points in time need the earlier keys"
        }
        None => "taking an encrypted snapshot. The existing files stay unencrypted until they are deleted",
    });
    Ok(true)
}
