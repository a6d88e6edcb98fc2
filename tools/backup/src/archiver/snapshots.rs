//! Adds a snapshot to a backup, and deletes the files that newer snapshots have made unnecessary.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::time::Duration;

use quorate::admin::Admin;

use super::continuity::{check_ids, check_status};
use super::inventory::Inventory;
use super::log_stream::current_status;
use crate::download;
use crate::objects::{ClusterIds, Object};
use crate::store::{Store, StoredObject};
use crate::summarizer::Summarizer;
use crate::{Error, Report, Result, Silent, now_ms};

/// The sizes of two encryptions of one snapshot differ by less than this, because age pads its header at random.
const PADDING_BYTES_MAX: u64 = 512;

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
    let bytes = partial.path().metadata().map_err(|error| Error::in_file(partial.path(), error))?.len();
    store.finish(partial, &object).await?;
    Ok(StoredObject { object, bytes })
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

/// Returns whether a snapshot fails its checksums, and then warns of that. Those of an encrypted one need the private key.
pub async fn is_damaged(store: &Store, snapshot: &StoredObject, report: &dyn Report) -> Result<bool> {
    if store.label(snapshot).await?.is_some() {
        return Ok(false);
    }
    let file = match store.fetch(&snapshot.object).await {
        Ok(file) => file,
        Err(failure) if failure.is_unavailable() => return Err(failure),
        // An object in cold storage cannot be read, and must still expire.
        Err(_) => return Ok(false),
    };
    let mut summarizer = Summarizer::default();
    if let Ok(opened) = File::open(&file.path) {
        let mut reader = BufReader::with_capacity(1 << 20, opened);
        while let Ok(part @ [_, ..]) = reader.fill_buf() {
            summarizer.push(part);
            let length = part.len();
            reader.consume(length);
            // The connection to the cluster shares this thread.
            tokio::task::yield_now().await;
        }
    }
    let is_damaged = summarizer.finish().is_err();
    if is_damaged {
        report.warn(&format!("the backup file {} is damaged", snapshot.object.name()));
    }
    Ok(is_damaged)
}

/// Returns the last of the sorted `snapshots` that can replace those before it.
async fn last_intact<'a>(
    store: &Store,
    mut snapshots: &'a [StoredObject],
    inventory: &Inventory,
    report: &dyn Report,
) -> Result<Option<&'a StoredObject>> {
    // Without its key, a truncated snapshot shows only by its size. If the data has shrunk instead, one more is kept.
    if let [.., previous, last] = snapshots
        && last.bytes + PADDING_BYTES_MAX < previous.bytes
        && store.label(last).await?.is_some()
    {
        snapshots = &snapshots[..snapshots.len() - 1];
    }
    // Nothing is left to choose at the first.
    for snapshot in snapshots.iter().skip(1).rev() {
        if !inventory.has_changed(snapshot) && !is_damaged(store, snapshot, report).await? {
            return Ok(Some(snapshot));
        }
    }
    Ok(snapshots.first())
}

/// Returns the last intact snapshot before the retention period `keep`, from which all times within it can be restored.
pub async fn oldest_needed(
    store: &Store,
    keep: Duration,
    inventory: &Inventory,
    report: &dyn Report,
) -> Result<Option<Object>> {
    let stored = store.list().await?;
    let oldest = now_ms().saturating_sub(i64::try_from(keep.as_millis()).unwrap_or(i64::MAX));
    // Snapshots sort first.
    let last = stored.iter().rposition(|file| file.object.is_snapshot() && file.object.time_ms() <= oldest);
    let expired = &stored[..last.map_or(0, |last| last + 1)];
    Ok(last_intact(store, expired, inventory, report).await?.map(|snapshot| snapshot.object.clone()))
}

/// Deletes the files that the snapshot `needed` replaces. Returns their number and their total size in bytes.
pub async fn delete_before(store: &Store, needed: &Object) -> Result<(usize, u64)> {
    let stored = store.list().await?;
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
