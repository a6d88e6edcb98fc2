//! A damaged checkpoint of a running member. The next checkpoint is then a full one, which replaces its files.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_storage::checkpoint::CheckpointError;
use tokio::sync::watch;
use tokio::time::{Duration, timeout};

use super::Snapshots;

/// How long to wait for a rewrite, which may not fit on the disk.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// What is known of damage to the checkpoint.
#[derive(Default)]
pub(super) struct Damage {
    found: watch::Sender<Option<String>>,
    rewritten: watch::Sender<String>,
    /// Whether the checkpoint in progress began after the damage was found.
    is_rewriting: AtomicBool,
}

impl Damage {
    /// Records `error` if it shows damage, and returns it otherwise.
    pub fn record(&self, error: CheckpointError) -> Result<(), CheckpointError> {
        let damage = error.damage().ok_or(error)?;
        if !self.is_found() {
            tracing::error!("rewriting the checkpoint from memory: {damage}");
            self.found.send_replace(Some(damage));
        }
        Ok(())
    }

    pub fn is_found(&self) -> bool {
        self.found.borrow().is_some()
    }

    /// Returns whether the checkpoint that begins now must be a full one.
    pub fn begin_checkpoint(&self) -> bool {
        self.is_rewriting.store(self.is_found(), Ordering::Release);
        self.is_rewriting()
    }

    pub fn is_rewriting(&self) -> bool {
        self.is_rewriting.load(Ordering::Acquire)
    }

    /// Records that all files of the checkpoint are new.
    pub fn clear(&self) {
        if let Some(damage) = self.found.send_replace(None) {
            self.rewritten.send_replace(damage);
        }
    }

    /// Waits for a limited time until no damage is known.
    pub async fn cleared(&self) {
        let _ = timeout(REWRITE_TIMEOUT, self.found.subscribe().wait_for(Option::is_none)).await;
    }
}

impl Snapshots {
    /// Reads the checkpoint from the disk, and has it rewritten if it is damaged.
    pub(crate) async fn verify(&self) {
        // A single failed read does not show that the checkpoint is damaged.
        if let Ok(Err(error)) =
            self.checkpointer.run(|store| store.verify().or_else(|_| store.verify())).await
            && let Err(error) = self.damage.record(error)
        {
            tracing::warn!(%error, "failed to verify the checkpoint");
        }
        self.damage.cleared().await;
    }

    /// Subscribes to the damage of each checkpoint that has been rewritten.
    pub(crate) fn rewritten(&self) -> watch::Receiver<String> {
        self.damage.rewritten.subscribe()
    }

    /// Describes a damaged checkpoint that cannot be rewritten now.
    pub(crate) fn unrepaired_damage(&self) -> Option<String> {
        let (damage, live) = (self.damage.found.borrow().clone()?, self.live_bytes());
        let missing = self.budget.missing(live).div_ceil(1 << 20).max(1);
        (self.frozen.lock().is_none() && !self.budget.can_compact(live))
            .then(|| format!("{damage}; free up at least {missing} MiB, so that the member can rewrite it"))
    }
}
