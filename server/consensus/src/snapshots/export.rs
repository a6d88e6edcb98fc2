//! Exports snapshot files and log entries for backups.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use quorate_core::error::{Error, ErrorKind};
use quorate_runtime::tasks::TaskGuard;
use quorate_storage::checkpoint::CheckpointError;
use quorate_storage::types::EntryPayload;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{Chunks, Snapshots};
use crate::leadership::timing::TimingModel;
use crate::raft::Node;

/// The interval at which a snapshot request polls for a durable checkpoint.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An export ends if its client takes no chunk for this long, because the open file holds disk space.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// A snapshot file that is being exported.
pub struct Export {
    /// The last log index included in the snapshot.
    pub applied_index: u64,
    /// The zxid of the last transaction in the snapshot.
    pub zxid: u64,
    /// The digest of the snapshot's state.
    pub digest: u128,
    /// The file's contents. An error ends the stream.
    pub chunks: BoxStream<'static, Result<Bytes, ExportError>>,
}

/// Why an export has ended early.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The snapshot file cannot be read.
    #[error(transparent)]
    Read(CheckpointError),
    /// The client has stopped reading.
    #[error("the snapshot was abandoned, because the client read nothing for {} s", STALL_TIMEOUT.as_secs())]
    Stalled,
}

/// Reads this member's checkpoint and log for a backup.
pub struct Exporter<'a> {
    pub(crate) snapshots: &'a Snapshots,
    pub(crate) node: &'a Node,
    pub(crate) timing: &'a TimingModel,
}

impl Exporter<'_> {
    /// Exports a snapshot file that includes everything applied on this member so far.
    ///
    /// # Errors
    /// `Unavailable` if no checkpoint became durable in time, or if the disk has no space for the file.
    pub async fn snapshot(&self) -> Result<Export, Error> {
        let unavailable = |reason: String| Error::new(ErrorKind::Unavailable, reason);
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
        let (meta, chunks) =
            self.snapshots.open_for_export().await.map_err(|error| unavailable(error.to_string()))?;
        let chunks = until_stalled(chunks);
        Ok(Export { applied_index: meta.applied.index, zxid: meta.zxid.0, digest: meta.digest.0, chunks })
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
}

/// Passes `chunks` on, and drops them once the returned stream has not been polled for [`STALL_TIMEOUT`]. That takes
/// a task, because gRPC does not poll a stream whose client has stopped reading.
fn until_stalled(mut chunks: Chunks) -> BoxStream<'static, Result<Bytes, ExportError>> {
    // `None` marks the end of the file, so a channel that closes without it has stalled.
    let (sender, receiver) = mpsc::channel(1);
    let task = TaskGuard::spawn("snapshot export", async move {
        while let Ok(Ok(slot)) = tokio::time::timeout(STALL_TIMEOUT, sender.reserve()).await {
            let chunk = chunks.next().await;
            let is_last = !matches!(chunk, Some(Ok(_)));
            slot.send(chunk);
            if is_last {
                break;
            }
        }
    });
    Box::pin(futures_util::stream::unfold(Some((receiver, task)), |source| async move {
        let (mut receiver, task) = source?;
        let chunk = match receiver.recv().await {
            Some(chunk) => chunk?.map_err(ExportError::Read),
            None => Err(ExportError::Stalled),
        };
        let source = chunk.is_ok().then_some((receiver, task));
        Some((chunk, source))
    }))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_gets_the_whole_file_and_a_stalled_one_releases_it() {
        let file = Arc::new(Bytes::from_static(b"chunk"));
        let export = || {
            let file = file.clone();
            until_stalled(Box::pin(futures_util::stream::iter(0..5).map(move |_| Ok(Bytes::clone(&file)))))
        };
        let mut slow = export();
        for _ in 0..5 {
            sleep(STALL_TIMEOUT / 2).await;
            assert!(matches!(slow.next().await, Some(Ok(_))));
        }
        assert!(slow.next().await.is_none());

        let stalled = export();
        sleep(2 * STALL_TIMEOUT).await;
        assert_eq!(Arc::strong_count(&file), 1, "the file is still open");
        assert!(matches!(stalled.collect::<Vec<_>>().await[..], [Ok(_), Err(ExportError::Stalled)]));
    }
}
