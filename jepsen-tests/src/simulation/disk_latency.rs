//! The time that a simulated disk takes to sync the log: a steady part, and a fault.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};

/// A fault that delays the syncs that begin while it lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Each sync takes this much longer.
    Slow(Duration),
    /// No sync completes until the fault ends.
    Stalled,
}

/// The latency of one disk, which persists across restarts. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct DiskLatency(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    steady: Duration,
    fault: Option<DiskFault>,
    /// Whether the log writer is in a sync that began during the current stall.
    is_blocked: bool,
    writer: Option<Waker>,
}

impl DiskLatency {
    /// Sets the sync time without a fault.
    pub fn set_steady(&self, steady: Duration) {
        self.lock().steady = steady;
    }

    /// Returns the current fault.
    pub fn fault(&self) -> Option<DiskFault> {
        self.lock().fault
    }

    /// Replaces the current fault. If that ends a stall, the blocked sync completes.
    pub fn set_fault(&self, fault: Option<DiskFault>) {
        let mut state = self.lock();
        state.fault = fault;
        state.is_blocked &= fault == Some(DiskFault::Stalled);
        if let Some(writer) = state.writer.take() {
            writer.wake();
        }
    }

    /// Returns how long the log writer must sleep for a sync that begins now.
    pub fn begin_sync(&self) -> Duration {
        let mut state = self.lock();
        state.is_blocked = state.fault == Some(DiskFault::Stalled);
        match state.fault {
            None => state.steady,
            Some(DiskFault::Slow(extra)) => state.steady + extra,
            // The writer must yield, so that `run_writer` can suspend it.
            Some(DiskFault::Stalled) => state.steady + Duration::from_millis(1),
        }
    }

    /// Runs the log writer's task, and suspends it during a stalled sync, whose length is unknown in advance.
    pub async fn run_writer(self, mut task: BoxFuture<'static, ()>) {
        self.lock().is_blocked = false;
        poll_fn(|context| {
            let mut state = self.lock();
            if state.is_blocked {
                state.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            drop(state);
            task.as_mut().poll(context)
        })
        .await;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}
