//! Wakes a task on another thread once for a batch of work, instead of once for each item.

use std::sync::Arc;

use tokio::sync::Notify;

use crate::threads::Executor;

/// Wakes a receiver task on another thread after a batch of work has been queued for it.
///
/// A notification from a worker thread is delayed until that worker has run its other ready tasks, which may
/// queue more work. Otherwise the receiver would wake for the first item and process it alone. Notifications
/// from other threads are delivered at once.
#[derive(Debug, Default)]
pub struct Handoff {
    workers: Executor,
    deferred: Notify,
    ready: Notify,
}

impl Handoff {
    /// Creates a handoff. [`Handoff::run`] must be spawned on `workers`.
    pub fn new(workers: Executor) -> Handoff {
        Handoff { workers, ..Handoff::default() }
    }

    /// Notifies the receiver. The notification is stored if the receiver is not waiting.
    pub fn notify(&self) {
        let is_on_worker = self.workers.has_threads() && self.workers.is_current();
        if is_on_worker { self.deferred.notify_one() } else { self.ready.notify_one() }
    }

    /// Waits for a notification. Only one task may wait.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn notified(&self) {
        self.ready.notified().await;
    }

    /// Forwards notifications from worker threads to the receiver, until the future is dropped. Before it
    /// forwards a notification, this task yields so that the worker's other ready tasks can queue more work.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.deferred.notified().await;
            tokio::task::yield_now().await;
            self.ready.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::threads::ThreadPool;

    #[tokio::test]
    async fn a_worker_notifies_only_after_its_task_has_yielded() {
        let pool = ThreadPool::start(1).expect("the threads start");
        let workers = &pool.threads().workers;
        let handoff = Arc::new(Handoff::new(workers.clone()));
        let _delivery = workers.spawn("handoff", handoff.clone().run());

        let on_worker = handoff.clone();
        let at_once = workers.run(async move {
            on_worker.notify();
            on_worker.notified().now_or_never()
        });
        assert_eq!(at_once.await, None);
        handoff.notified().await;

        handoff.notify();
        assert_eq!(handoff.notified().now_or_never(), Some(()), "other threads notify at once");
        pool.stop().await;
    }
}
