//! Reads what a starting job needs to know about the existing backup.

use std::time::Duration;

use super::continuity::{LastEntry, Tail};
use crate::load::load_segment;
use crate::ranges::gap_after_last_range;
use crate::store::{Store, StoredObject};
use crate::{Report, Result, forks};

/// The state of a backup when a job starts.
pub struct Survey {
    /// The files of the newest history, sorted.
    pub stored: Vec<StoredObject>,
    pub tail: Tail,
    /// The log index that continues the backup, or `None` if it is empty.
    pub next: Option<u64>,
    /// The age of the newest snapshot, if there is one.
    pub snapshot_age: Option<Duration>,
    /// Whether the keys have changed. Until the next snapshot, every restore needs an old key.
    pub has_old_keys: bool,
    /// Whether the newest files follow a gap or are damaged, and so cannot be restored.
    pub has_gap: bool,
}

impl Survey {
    /// Lists the backup, and reads its last segment and the labels of its newest files.
    pub async fn read(store: &Store, now_ms: i64, report: &dyn Report) -> Result<Survey> {
        let (stored, _) = forks::split(store.list().await?, i64::MAX);
        let snapshot = stored.iter().rfind(|file| file.object.is_snapshot());
        let segments = stored.iter().filter(|file| !file.object.is_snapshot());
        let segment = segments.max_by_key(|file| file.object.last());
        let ends = stored.iter().map(|file| (file.object.last(), file.object.time_ms()));
        let (index, time_ms) = ends.max().unwrap_or_default();
        let (entry, damage) = match segment {
            Some(segment) => last_entry(store, segment).await?,
            None => (None, None),
        };
        // A job with other keys may have stored segments, and stopped before its snapshot.
        let later_segment = segment.filter(|_| snapshot.is_some_and(|file| file.object.last() < index));
        let has_old_keys = has_new_keys(store, snapshot, report).await?
            || has_new_keys(store, later_segment, report).await?;
        let gap = gap_after_last_range(&stored).or(damage);
        if let Some(gap) = &gap {
            report.warn(&format!("{gap}; taking a new snapshot"));
        }
        let age = |file: &StoredObject| u64::try_from(now_ms - file.object.time_ms()).unwrap_or(0);
        Ok(Survey {
            tail: Tail { index, time_ms, entry },
            // A job that was killed right after a snapshot has not stored the log up to it.
            next: segment.or(snapshot).map(|file| file.object.last() + 1),
            snapshot_age: snapshot.map(age).map(Duration::from_millis),
            has_old_keys,
            has_gap: gap.is_some(),
            stored,
        })
    }
}

/// Returns the last entry of a segment, or else describes the segment's damage.
async fn last_entry(store: &Store, segment: &StoredObject) -> Result<(Option<LastEntry>, Option<String>)> {
    if let Some(label) = store.check_label(segment).await? {
        return Ok((label.last_entry.map(LastEntry::Stored), None));
    }
    Ok(match load_segment(store, &segment.object).await? {
        Ok(entries) => (entries.last_entry().map(LastEntry::Stored), None),
        Err(damage) => (None, Some(damage.to_string())),
    })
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
