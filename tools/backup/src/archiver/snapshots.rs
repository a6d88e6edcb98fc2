//! Adds a snapshot to a backup, and deletes the files that newer snapshots have made unnecessary.

use std::time::Duration;

use quorate::admin::Admin;

use super::continuity::{check_ids, check_status};
use super::log_stream::current_status;
use crate::download;
use crate::objects::{ClusterIds, Object};
use crate::store::{Store, StoredObject};
use crate::{Report, Result, Silent, now_ms};

/// Downloads a snapshot, checks that it is intact and of the backup's cluster, and stores it.
pub async fn take(store: &Store, cluster: &mut Admin) -> Result<StoredObject> {
    let mut partial = store.begin()?;
    let saved = download::current(cluster, &mut partial, &store.public_keys, &Silent).await?;
    let (time, record) = saved.summary?;
    match ClusterIds::of_record(&record) {
        Some(ids) => check_ids(&store.cluster(), &ids)?,
        // A snapshot of cluster version 1 holds no id.
        None => check_status(&store.cluster(), &current_status(cluster).await?.1)?,
    }
    let object = Object::Snapshot { index: saved.applied_index, zxid: saved.zxid, time_ms: time.0.max(0) };
    store.finish(partial, &object).await?;
    Ok(StoredObject { object, bytes: saved.bytes })
}

/// Returns whether the `newest` snapshot or segment has other keys than new files get, and then warns of that.
pub async fn has_new_keys(store: &Store, newest: Option<&StoredObject>, report: &dyn Report) -> Result<bool> {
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

/// Deletes the backup files that are not needed to restore any time within the retention period `keep`.
/// Returns the number of deleted files and their total size in bytes.
pub async fn prune(store: &Store, keep: Duration) -> Result<(usize, u64)> {
    let stored = store.list().await?;
    let oldest = now_ms().saturating_sub(i64::try_from(keep.as_millis()).unwrap_or(i64::MAX));
    // Keep the last snapshot before the retention window, and everything after it.
    let mut snapshots = stored.iter().map(|stored| &stored.object).filter(|object| object.is_snapshot());
    let Some(needed) = snapshots.rfind(|object| object.time_ms() <= oldest) else { return Ok((0, 0)) };
    let to_delete = stored.iter().filter(|stored| match stored.object.is_snapshot() {
        true => stored.object.last() < needed.last(),
        false => stored.object.last() <= needed.last(),
    });
    let (mut files, mut bytes) = (0, 0);
    for stored in to_delete {
        store.remove(&stored.object).await?;
        (files, bytes) = (files + 1, bytes + stored.bytes);
    }
    Ok((files, bytes))
}
