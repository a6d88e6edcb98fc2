//! Deletes the files that an intact newer snapshot has made unnecessary.

use std::io::{BufRead, BufReader};
use std::time::Duration;

use tokio::time::timeout;

use super::inventory::Inventory;
use crate::store::{Store, StoredObject};
use crate::summarizer::Summarizer;
use crate::{Report, Result, now_ms};

/// The sizes of two encryptions of one snapshot differ by less than this, because age pads its header at random.
const PADDING_BYTES_MAX: u64 = 512;
/// The operator is told of a verification that takes longer than this.
const SLOW_VERIFICATION: Duration = Duration::from_secs(10);

/// The number and the total size of deleted files.
#[derive(Default)]
pub struct Deleted {
    pub files: usize,
    pub bytes: u64,
}

/// Deletes the files before the last intact snapshot that precedes the retention period `keep`. All times within that
/// period can be restored from that snapshot.
pub async fn prune(
    store: &Store,
    keep: Duration,
    inventory: &Inventory,
    report: &dyn Report,
) -> Result<Deleted> {
    let stored = store.list().await?;
    let oldest = now_ms().saturating_sub(i64::try_from(keep.as_millis()).unwrap_or(i64::MAX));
    // Snapshots sort first.
    let last = stored.iter().rposition(|file| file.object.is_snapshot() && file.object.time_ms() <= oldest);
    let expired = &stored[..last.map_or(0, |last| last + 1)];
    let mut deleted = Deleted::default();
    let Some(needed) = last_intact(store, expired, inventory, report).await? else { return Ok(deleted) };
    let replaced = stored.iter().filter(|file| match file.object.is_snapshot() {
        true => file.object.last() < needed.object.last(),
        false => file.object.last() <= needed.object.last(),
    });
    for file in replaced {
        store.remove(&file.object).await?;
        deleted.files += 1;
        deleted.bytes += file.bytes;
    }
    Ok(deleted)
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
    for snapshot in snapshots.iter().skip(1).rev().filter(|snapshot| !inventory.has_changed(snapshot)) {
        match is_damaged(store, snapshot, report).await {
            Ok(false) => return Ok(Some(snapshot)),
            Ok(true) => report.warn(&format!("the backup file {} is damaged", snapshot.object.name())),
            // The next pruning may be able to read it.
            Err(failure) if failure.is_unavailable() => {}
            // An object in cold storage cannot be read, and must still expire.
            Err(_) => return Ok(Some(snapshot)),
        }
    }
    Ok(snapshots.first())
}

/// Returns whether a snapshot fails its checksums, and warns if that is slow or impossible to find out. An encrypted
/// snapshot passes, because its checksums need the private key.
pub async fn is_damaged(store: &Store, snapshot: &StoredObject, report: &dyn Report) -> Result<bool> {
    let warn = |reason: &str| {
        report.warn(&format!("it is unknown whether {} is intact: {reason}", snapshot.object.name()));
    };
    let mut verification = std::pin::pin!(fails_checksums(store, snapshot));
    let result = match timeout(SLOW_VERIFICATION, &mut verification).await {
        Ok(result) => result,
        Err(_) => {
            warn("it is still being read");
            verification.await
        }
    };
    result.inspect_err(|failure| warn(&failure.to_string()))
}

async fn fails_checksums(store: &Store, snapshot: &StoredObject) -> Result<bool> {
    if store.label(snapshot).await?.is_some() {
        return Ok(false);
    }
    let mut summarizer = Summarizer::default();
    if let Ok(file) = store.fetch(&snapshot.object).await? {
        let mut reader = BufReader::with_capacity(1 << 20, file);
        while let Ok(part @ [_, ..]) = reader.fill_buf() {
            summarizer.push(part);
            let length = part.len();
            reader.consume(length);
            // The log stream shares this thread.
            tokio::task::yield_now().await;
        }
    }
    Ok(summarizer.finish().is_err())
}
