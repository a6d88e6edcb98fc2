//! Deletes the files that an intact newer snapshot has made unnecessary.

use super::inventory::Inventory;
use super::verification::is_damaged;
use crate::store::{Store, StoredObject};
use crate::{Report, Result, forks};

/// The sizes of two encryptions of one snapshot differ by less than this, because age pads its header at random.
const PADDING_BYTES_MAX: u64 = 512;

/// The number and the total size of deleted files.
#[derive(Default)]
pub struct Deleted {
    pub files: usize,
    pub bytes: u64,
}

/// Deletes the files before the last intact snapshot that is not later than `oldest_ms`. All times from then on can be
/// restored from that snapshot.
pub async fn prune(
    store: &Store,
    oldest_ms: i64,
    inventory: &Inventory,
    report: &dyn Report,
) -> Result<Deleted> {
    // A snapshot of an abandoned history replaces nothing, although its index may be the highest.
    let (stored, _) = forks::split(store.list().await?, i64::MAX);
    // Snapshots sort first.
    let last =
        stored.iter().rposition(|file| file.object.is_snapshot() && file.object.time_ms() <= oldest_ms);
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
