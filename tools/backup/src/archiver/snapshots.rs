//! Decides when a backup needs its next snapshot, and adds it.

use std::time::Duration;

use quorate::admin::Admin;

use super::continuity::{check_ids, check_status};
use super::log_stream::current_status;
use crate::download;
use crate::objects::{ClusterIds, Object};
use crate::store::{Store, StoredObject};
use crate::{Error, Result, Silent, now_ms};

/// A new snapshot is taken once the log archived since the last snapshot is this many times as large as that
/// snapshot. The log must also exceed `LOG_MIN` bytes. This limits how much log a restore must replay.
const LOG_PER_SNAPSHOT: u64 = 4;
const LOG_MIN: u64 = 256 << 20;

/// Statistics of the last snapshot, which determine when the next one is due.
#[derive(Default)]
pub struct LastSnapshot {
    pub time_ms: i64,
    pub bytes: u64,
    /// Bytes of log archived since the last snapshot.
    pub log_bytes: u64,
    /// Whether this process took the snapshot.
    pub is_own: bool,
    /// Whether the keys have changed since. Until the next snapshot, every restore needs an old key.
    pub has_old_keys: bool,
}

impl LastSnapshot {
    pub fn age(&self) -> Duration {
        Duration::from_millis(u64::try_from(now_ms().saturating_sub(self.time_ms)).unwrap_or(0))
    }

    pub fn is_outdated(&self, age_max: Duration) -> bool {
        self.age() >= age_max
            || self.has_old_keys
            || self.log_bytes > LOG_MIN.max(self.bytes * LOG_PER_SNAPSHOT)
    }
}

/// Downloads a snapshot, checks that it is intact and of the backup's cluster, and stores it.
pub async fn take(store: &Store, cluster: &mut Admin) -> Result<StoredObject> {
    // The upload needs this check too. Failing now spares the cluster a snapshot for each attempt.
    store.check_format().await?;
    let mut partial = store.begin()?;
    let saved = download::current(cluster, &mut partial, &store.public_keys, &Silent).await?;
    let (time, record) = saved.summary?;
    match ClusterIds::of_record(&record) {
        Some(ids) => check_ids(&store.cluster(), &ids)?,
        // A snapshot of cluster version 1 holds no id.
        None => check_status(&store.cluster(), &current_status(cluster).await?.1)?,
    }
    let object = Object::Snapshot { index: saved.applied_index, zxid: saved.zxid, time_ms: time.0.max(0) };
    let bytes = partial.file.metadata().map_err(|error| Error::in_file(partial.path(), error))?.len();
    store.finish(partial, &object).await?;
    Ok(StoredObject { object, bytes })
}
