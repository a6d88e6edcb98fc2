//! Verifies a running member's files in the background, and rewrites damaged ones from memory.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::cluster::version::MINIMUM_VERSION;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::threads::blocking_io;
use quorate_state::local_state::LocalState;
use quorate_storage::boot_counter_file::BootCounterFile;
use quorate_storage::log_store::{DamagedSegment, LogMaintenance};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::identity::Identity;
use super::{RepairError, RepairHistory, opening};
use crate::raft::Node;
use crate::snapshots::Snapshots;

/// The pause between two passes grows with the data, so that on average no more than this is read.
const BYTES_PER_SECOND: u64 = 256 << 10;
/// The pause if `checkpoint_seconds` is 0.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The minimum pause between two checks of the cluster version.
const VERSION_POLL_DELAY: Duration = Duration::from_millis(50);

/// The task of a member that is not under repair.
pub(crate) struct Verifier {
    pub node: Node,
    pub local: Arc<LocalState>,
    pub snapshots: Arc<Snapshots>,
    pub log: LogMaintenance,
    /// Changes when replication finds damage in the log.
    pub unreadable_from: watch::Receiver<Option<u64>>,
    pub boot_counter: BootCounterFile,
    pub history: Arc<RepairHistory>,
    pub identity: Arc<Identity>,
}

impl Verifier {
    /// Returns only if this member must stop.
    pub async fn run(self: &Arc<Self>) -> Result<(), RepairError> {
        self.blocking(|verifier| verifier.identity.create_owner_files()).await?;
        tokio::try_join!(biased; self.enable_repairs(), self.run_passes()).map(drop)
    }

    /// Creates the files that a repair from the peers needs, and then records that they must exist.
    async fn enable_repairs(self: &Arc<Self>) -> Result<(), RepairError> {
        self.create_vote_file().await?;
        let mut backoff = Backoff::BACKGROUND;
        // A directory from release 0.1.0 or from a restore gets its boot counter only once the peers have responded.
        while !self.blocking(|verifier| matches!(verifier.boot_counter.read_if_exists(), Ok(Some(_)))).await {
            backoff.wait().await;
        }
        self.blocking(|verifier| verifier.identity.begin_first_generation()).await
    }

    /// Creates the vote file, and thereby permits repairs, once the cluster supports them and has another voter.
    async fn create_vote_file(self: &Arc<Self>) -> Result<(), RepairError> {
        let mut progress = self.local.progress();
        while !self.log.has_vote_file() {
            progress.mark_unchanged();
            if self.local.cluster().cluster_version >= MINIMUM_VERSION
                && !self.node.voters().except(self.node.member.0).is_empty()
                // Older releases ignore the file. The commit index makes them stop at the upgrade before they vote.
                && self.log.flush().await.is_ok()
            {
                return Ok(self.blocking(|verifier| verifier.log.create_vote_file()).await?);
            }
            sleep(VERSION_POLL_DELAY).await;
            if progress.changed().await.is_err() {
                // The member is stopping.
                std::future::pending::<()>().await;
            }
        }
        Ok(())
    }

    async fn run_passes(self: &Arc<Self>) -> Result<(), RepairError> {
        let mut verified_at = Instant::now();
        let mut rewrites = self.snapshots.rewritten();
        let mut unreadable_from = self.unreadable_from.clone();
        loop {
            let bytes = self.snapshots.live_bytes() + self.snapshots.log_bytes();
            let mut repaired = None;
            let is_due = tokio::select! {
                biased;
                Ok(()) = rewrites.changed() => {
                    // Leave the change unseen, so that it is recorded below.
                    rewrites.mark_changed();
                    true
                }
                Ok(()) = unreadable_from.changed() => true,
                () = self.until_segment_replaced() => true,
                () = sleep(self.snapshots.interval().max(PAUSE_MIN)) => verified_at.elapsed().as_secs() >= bytes / BYTES_PER_SECOND,
            };
            if is_due {
                verified_at = Instant::now();
                match self.verify().await {
                    Ok(damage) => repaired = damage,
                    Err(error) => {
                        tracing::warn!(%error, "failed to verify this member's files");
                        sleep(PAUSE_MIN).await;
                    }
                }
            }
            // Everything that one pass finds counts as one repair.
            if rewrites.has_changed().unwrap_or(false) {
                repaired = Some(rewrites.borrow_and_update().clone());
            }
            if let Some(damage) = repaired {
                tracing::warn!("repaired damage from memory: {damage}");
                self.blocking(move |verifier| verifier.history.record(&damage)).await?;
            }
            // Damaged files are kept for as long as their repair counts, unless the space is needed.
            if self.history.summary().is_none() || self.snapshots.is_short_of_space() {
                self.blocking(|verifier| opening::remove_damaged_files(&verifier.history)).await;
            }
        }
    }

    /// Writes to a replaced segment are lost at the next start, so this must not wait for the next pass.
    async fn until_segment_replaced(self: &Arc<Self>) {
        // The newest batch may be from after an overwrite, so the one from the previous poll is checked too.
        let mut batches = [None, self.log.last_batch()];
        while !self.blocking(move |verifier| verifier.log.has_replaced_segment(batches)).await {
            sleep(PAUSE_MIN).await;
            batches = [batches[1], self.log.last_batch()];
        }
    }

    /// Returns the damage that was repaired. [`Snapshots`] rewrites a damaged checkpoint by itself.
    async fn verify(self: &Arc<Self>) -> Result<Option<String>, RepairError> {
        self.snapshots.verify().await;
        let small = self.blocking(|verifier| verifier.repair_small_files()).await?;
        let Some(segment) = self.blocking(|verifier| verifier.log.verify()).await? else { return Ok(small) };
        tracing::error!("replacing a log file with a checkpoint: {}", segment.damage);
        self.purge(&segment).await?;
        Ok(Some(segment.damage))
    }

    fn repair_small_files(&self) -> Result<Option<String>, RepairError> {
        let repaired =
            self.log.repair_side_files()?.or(self.boot_counter.repair()?).or(self.identity.repair()?);
        Ok(repaired.map(|path| format!("{} is damaged or missing", path.display())))
    }

    /// Writes checkpoints and purges the log until `segment` is gone.
    async fn purge(&self, segment: &DamagedSegment) -> Result<(), RepairError> {
        self.log.rotate().await.map_err(RepairError::io(&segment.path))?;
        let trigger = self.node.raft.trigger();
        let mut backoff = Backoff::BACKGROUND;
        while self.snapshots.paths().contains(&segment.path) {
            // Both fail only while the member stops.
            if self.local.progress_now().index > self.snapshots.durable_index() {
                let _ = trigger.snapshot().await;
            }
            backoff.wait().await;
            let _ = trigger.purge_log(self.snapshots.durable_index()).await;
        }
        Ok(())
    }

    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        io: impl FnOnce(&Verifier) -> T + Send + 'static,
    ) -> T {
        let verifier = self.clone();
        blocking_io(move || io(&verifier)).await
    }
}
