//! Pauses all tasks of one member, as an operating system does to a process that is short of CPU time.
//!
//! The simulator runs all members on one runtime, so it cannot pause a thread. It runs each member under a [`Scheduler`]
//! instead, which every task inherits from its parent. A real member has none, and its tasks go straight to tokio.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

tokio::task_local! {
    static CURRENT: Scheduler;
}

/// Spawns a task on the current runtime, under the caller's scheduler if it has one.
pub fn spawn<T: Send + 'static>(task: BoxFuture<'static, T>) -> JoinHandle<T> {
    tokio::spawn(match CURRENT.try_with(Scheduler::clone) {
        Ok(scheduler) => scheduler.adopt(task),
        Err(_) => task,
    })
}

/// Decides whether a group of tasks may run. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Scheduler {
    /// During a pause, the tasks that have become ready.
    paused: Arc<Mutex<Option<Vec<Waker>>>>,
}

impl Scheduler {
    /// Returns `task` as one of this scheduler's tasks.
    pub fn adopt<T: 'static>(&self, mut task: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
        let paused = self.paused.clone();
        let scheduled = poll_fn(move |context| {
            if let Some(ready) = &mut *paused.lock() {
                ready.push(context.waker().clone());
                return Poll::Pending;
            }
            task.as_mut().poll(context)
        });
        Box::pin(CURRENT.scope(self.clone(), scheduled))
    }

    /// Stops polling the tasks. Their timers and channels go on.
    pub fn pause(&self) {
        self.paused.lock().get_or_insert_default();
    }

    /// Ends a pause.
    pub fn resume(&self) {
        let ready = self.paused.lock().take();
        ready.into_iter().flatten().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep, sleep_until};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_delays_the_tasks_that_an_adopted_task_has_spawned_and_no_others() {
        let started = Instant::now();
        let timer = move || {
            spawn(Box::pin(async move {
                sleep_until(started + Duration::from_secs(1)).await;
                started.elapsed().as_secs()
            }))
        };
        let scheduler = Scheduler::default();
        let inside = scheduler.adopt(Box::pin(futures_util::future::lazy(move |_| timer()))).await;
        let outside = timer();
        scheduler.pause();
        sleep(Duration::from_secs(5)).await;
        scheduler.resume();
        assert_eq!([inside.await.ok(), outside.await.ok()], [Some(5), Some(1)]);
    }
}
