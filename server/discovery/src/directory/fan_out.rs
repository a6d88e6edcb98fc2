//! Lets the subscribers of a change run a few at a time, so that other requests do not queue behind all of them.
//!
//! A worker runs its tasks in order, and a write needs it several times. A subscriber that waits here is not in the
//! worker's queue. It also reads the service later, and so often gets several changes in one update.
//!
//! A semaphore would not do: a stream whose client stops reading is no longer polled, and would keep its permit.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};

/// The weight of the subscribers that run together on each worker thread. Smaller batches poll the sockets more often.
const BATCH_WEIGHT: usize = 16;
/// A batch has at least one in this many waiting subscribers, so that busy workers do not delay a long queue for long.
const BATCH_DIVISOR: usize = 128;

/// The subscribers that wait to send an update, in order of arrival. Each stream has at most one entry.
#[derive(Debug, Default)]
pub struct FanOut {
    waiting: Mutex<VecDeque<(usize, oneshot::Sender<()>)>>,
    has_waiting: Notify,
}

impl FanOut {
    /// Waits until a subscriber that has noticed a change may read the service and send its update. `weight` is
    /// the cost of that, in small updates.
    pub async fn admit(&self, weight: usize) {
        let (sender, admitted) = oneshot::channel();
        self.waiting.lock().push_back((weight, sender));
        self.has_waiting.notify_one();
        _ = admitted.await;
    }

    /// Admits one batch after another, until the future is dropped.
    pub(super) async fn run(&self) {
        let budget = BATCH_WEIGHT * Handle::current().metrics().num_workers();
        loop {
            self.has_waiting.notified().await;
            while self.admit_batch(budget) {
                // This returns once the worker has run its ready tasks and polled the sockets.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Admits the next batch, and returns whether any subscribers were waiting.
    fn admit_batch(&self, budget: usize) -> bool {
        let mut waiting = self.waiting.lock();
        let count_min = waiting.len() / BATCH_DIVISOR;
        let mut count = 0;
        let mut spent = 0;
        while (spent < budget || count < count_min)
            && let Some((weight, subscriber)) = waiting.pop_front()
        {
            _ = subscriber.send(());
            count += 1;
            spent += weight;
        }
        count > 0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;
    use tokio::task::JoinSet;

    use super::*;

    /// Returns a fan-out, and the set that has its task.
    fn start() -> (Arc<FanOut>, JoinSet<()>) {
        let fan_out = Arc::new(FanOut::default());
        let shared = fan_out.clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { shared.run().await });
        (fan_out, tasks)
    }

    #[tokio::test]
    async fn another_task_does_not_wait_for_all_subscribers() {
        const SUBSCRIBERS: usize = 1000;
        let (fan_out, _task) = start();
        let served = Arc::new(AtomicUsize::new(0));
        let mut subscribers = JoinSet::new();
        for _ in 0..SUBSCRIBERS {
            let fan_out = fan_out.clone();
            let served = served.clone();
            subscribers.spawn(async move {
                fan_out.admit(1).await;
                served.fetch_add(1, Ordering::Relaxed);
            });
        }
        subscribers.join_next().await;
        let counter = served.clone();
        let served_earlier = tokio::spawn(async move { counter.load(Ordering::Relaxed) });
        assert!(served_earlier.await.expect("the task returns") < SUBSCRIBERS / 2);
        subscribers.join_all().await;
        assert_eq!(served.load(Ordering::Relaxed), SUBSCRIBERS);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_subscribers_do_not_block_the_others() {
        let (fan_out, _task) = start();
        let mut stalled = Vec::from_iter((0..4 * BATCH_WEIGHT).map(|_| Box::pin(fan_out.admit(1))));
        for subscriber in &mut stalled {
            assert_eq!(subscriber.now_or_never(), None);
        }
        let admitted = tokio::time::timeout(std::time::Duration::from_secs(1), fan_out.admit(1));
        assert!(admitted.await.is_ok());
    }
}
