//! Follows whether this member can serve: one quorum round a second for the log, the metrics and gRPC's health.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::Coordinator;
use crate::state_log::StateLog;

/// How often it is looked whether this member can still serve.
const LOOK: Duration = Duration::from_secs(1);
/// How soon it is looked again whether it can serve by now. Each look waits for a quorum.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

impl Coordinator {
    /// Whether [`Coordinator::wait_ready`] succeeded at the last look.
    pub fn readiness(&self) -> watch::Receiver<bool> {
        self.shared.is_ready.subscribe()
    }

    /// Looks until the member begins to stop.
    pub async fn run_readiness(self, mut stopping: watch::Receiver<bool>) {
        tokio::select! {
            () = self.follow_readiness() => {}
            // An error means that its sender has gone: the member stops as well.
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
        self.shared.is_ready.send_replace(false);
    }

    async fn follow_readiness(&self) {
        let mut log = StateLog::default();
        loop {
            let ready = self.wait_ready().await;
            log.note(ready.as_ref().copied().map_err(|error| &*error.detail));
            let is_ready = ready.is_ok();
            self.shared.metrics.gauges.has_leader.set(is_ready.into());
            self.shared.is_ready.send_if_modified(|was| std::mem::replace(was, is_ready) != is_ready);
            let pause = if is_ready { self.replica().beat().next(LOOK) } else { sleep(LOOK_AGAIN) };
            pause.await;
        }
    }
}
