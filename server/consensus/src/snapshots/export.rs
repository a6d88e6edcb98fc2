//! Exports snapshot files and log entries for backups.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::error::{Error, ErrorKind};
use quorate_storage::types::EntryPayload;
use tokio::time::Instant;

use super::{Export, Snapshots};
use crate::leadership::timing::TimingModel;
use crate::raft::Node;

/// The interval at which a snapshot request polls for a durable checkpoint.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reads this member's checkpoint and log for a backup.
pub struct Exporter<'a> {
    pub(crate) snapshots: &'a Snapshots,
    pub(crate) node: &'a Node,
    pub(crate) timing: &'a TimingModel,
    /// Whether the cluster has a unique id.
    pub(crate) has_own_id: bool,
}

impl Exporter<'_> {
    /// Exports a snapshot file that includes everything applied on this member so far.
    ///
    /// # Errors
    /// `Unavailable` if no checkpoint became durable in time, or if the disk has no space for the file.
    pub async fn snapshot(&self) -> Result<Export, Error> {
        let unavailable = |reason: String| Error::new(ErrorKind::Unavailable, reason);
        self.wait_for_id().await;
        let applied = self.snapshots.local.progress_now().index;
        let limit = 2 * self.timing.of_quorum().snapshot();
        let deadline = Instant::now() + limit;
        while self.snapshots.durable_index() < applied {
            if Instant::now() >= deadline {
                return Err(unavailable(format!(
                    "cannot export a snapshot: no checkpoint completed within {} s",
                    limit.as_secs()
                )));
            }
            self.node.raft.trigger().snapshot().await.map_err(|fatal| unavailable(fatal.to_string()))?;
            tokio::time::sleep(SNAPSHOT_POLL_INTERVAL).await;
        }
        self.snapshots.export().await.map_err(unavailable)
    }

    /// Reads the log entries `first..=last`, or only the first 1 MiB or so of a larger range. Returns the
    /// index and payload of each entry that carries commands, and the index of the last entry read.
    ///
    /// # Errors
    /// Returns `WatchGap` if entry `first` has been purged.
    pub fn log_entries(&self, first: u64, last: u64) -> Result<(Vec<(u64, Bytes)>, u64), Error> {
        let entries = self.snapshots.entries(first, last)?;
        let through = entries.last().map_or(last, |entry| entry.log_id.index);
        let commands = entries.into_iter().filter_map(|entry| match entry.payload {
            EntryPayload::Normal(payload) => Some((entry.log_id.index, payload.0)),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        Ok((commands.collect(), through))
    }

    /// Waits briefly for a newly bootstrapped cluster to store its id in the replicated state. A snapshot
    /// should include the id, because a cluster that is restored from the snapshot records which cluster it
    /// came from.
    async fn wait_for_id(&self) {
        let mut progress = self.snapshots.local.progress();
        let is_stored = || self.snapshots.local.cluster().id != 0;
        if self.has_own_id && !is_stored() {
            let _ = tokio::time::timeout(
                self.timing.of_quorum().new_leader(),
                progress.wait_for(|_| is_stored()),
            )
            .await;
        }
    }
}
