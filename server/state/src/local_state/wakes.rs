//! Wakes the tasks that wait for a log entry, once the entry is applied and the state locks are released.
//!
//! The tasks run on the async runtime's worker threads. Waking them one by one from the thread that applies
//! entries would cost two context switches per reply, because an idle worker would wake up, send one reply
//! and go back to sleep. Unless there are very few tasks, the whole list is therefore handed to one worker,
//! which wakes them.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_core::id::{AttachEpoch, SessionId};
use tokio::sync::{Notify, oneshot};

use super::{CallResult, LocalState};
use crate::sessions::outbox::Outbox;

/// The maximum number of tasks that the thread applying a log entry wakes directly. A longer list is handed
/// to a worker thread. The value covers the common case of a single write from one session.
const DIRECT_WAKES_MAX: usize = 2;
/// When an event goes to many connections, they are woken in batches of this size. Small batches keep each
/// connection's memory in the CPU cache, and let the first frames be sent while later ones are still being
/// encoded.
pub(super) const WAKE_BATCH: usize = 16;

/// A waiting task that must be woken because a command was applied.
#[derive(Debug)]
pub(super) enum Wake {
    /// The task that reads a connection's outbox, which is its queue of replies and events.
    Outbox(Outbox),
    /// A session's task, which may be waiting for its writes.
    Session(Arc<Notify>),
    /// The task that waits for a unary call. The fields are the channel to that task, the call's result, and
    /// the session that the call opened or resumed, if any.
    Call(oneshot::Sender<CallResult>, CallResult, Option<(SessionId, AttachEpoch)>),
}

/// A queue of tasks to wake, which is filled when log entries are applied and drained by a worker thread. Its
/// length is bounded by the number of writes in flight and the number of connections.
#[derive(Debug, Default)]
pub(super) struct WakeQueue {
    wakes: Mutex<Vec<Wake>>,
    ready: Notify,
}

impl LocalState {
    /// Wakes tasks after an apply. The locks must not be held.
    pub(super) fn wake_all(&self, mut wakes: Vec<Wake>) {
        if wakes.len() > DIRECT_WAKES_MAX && self.writer.has_threads() {
            self.wake_queue.wakes.lock().append(&mut wakes);
            self.wake_queue.ready.notify_one();
        } else {
            wakes.into_iter().for_each(|wake| self.wake(wake));
        }
    }

    /// Wakes the tasks that were queued for waking when log entries were applied. Must be spawned on the
    /// async runtime's worker threads. Runs until the member stops.
    pub async fn run_reply_wakes(self: Arc<Self>) {
        loop {
            self.wake_queue.ready.notified().await;
            let wakes = std::mem::take(&mut *self.wake_queue.wakes.lock());
            wakes.into_iter().for_each(|wake| self.wake(wake));
        }
    }

    /// Wakes connections that have queued events, a few at a time. Runs until the member stops.
    pub async fn run_event_wakes(self: Arc<Self>) {
        loop {
            let woken: Vec<Outbox> = {
                let pending_wakes = &mut self.lock().pending_wakes;
                let count = pending_wakes.len().min(WAKE_BATCH);
                pending_wakes.drain(..count).collect()
            };
            if woken.is_empty() {
                self.pending_wakes.notified().await;
                continue;
            }
            woken.iter().for_each(Outbox::wake);
            // Let the woken tasks run before waking more.
            tokio::task::yield_now().await;
        }
    }

    fn wake(&self, wake: Wake) {
        match wake {
            Wake::Outbox(outbox) => outbox.wake(),
            Wake::Session(progress) => progress.notify_one(),
            Wake::Call(responder, result, attached) => {
                if let (Err(_), Some((session, epoch))) = (responder.send(result), attached) {
                    // The caller was cancelled, so nothing else would detach the session.
                    self.detach(session, epoch);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_core::error::{Error, ErrorKind};
    use quorate_core::id::MemberId;
    use quorate_core::state::State;
    use quorate_runtime::tasks::TaskGuard;
    use quorate_runtime::threads::ThreadPool;
    use tokio::time::timeout;

    use super::*;

    /// Completes `count` calls together, as if they were in one log entry. Returns the receivers of their
    /// results.
    fn complete_calls(local: &LocalState, count: usize) -> Vec<oneshot::Receiver<CallResult>> {
        let (mut wakes, mut callers) = (Vec::new(), Vec::new());
        for _ in 0..count {
            let (responder, caller) = oneshot::channel();
            wakes.push(Wake::Call(responder, Err(Error::from(ErrorKind::NoNode)), None));
            callers.push(caller);
        }
        local.wake_all(wakes);
        callers
    }

    #[tokio::test(start_paused = true)]
    async fn few_replies_are_sent_directly_and_many_through_the_queue() {
        let pool = ThreadPool::start(1).expect("the threads start");
        let writer = pool.threads().state.clone();
        let local = Arc::new(LocalState::new(MemberId(1), State::new(), 0).written_by(writer));
        for mut caller in complete_calls(&local, DIRECT_WAKES_MAX) {
            assert!(caller.try_recv().is_ok(), "a few replies need no worker");
        }
        // The task shares this test's thread, so it runs only while the test waits.
        let _task = TaskGuard::spawn("reply wakes", local.clone().run_reply_wakes());
        // The task has not started in the first round, and is idle in the second.
        for _ in 0..2 {
            let mut callers = complete_calls(&local, DIRECT_WAKES_MAX + 1);
            callers.extend(complete_calls(&local, DIRECT_WAKES_MAX + 1));
            assert!(callers.iter_mut().all(|caller| caller.try_recv().is_err()), "many replies are queued");
            for caller in callers {
                let reply = timeout(Duration::from_secs(1), caller).await.expect("the task is notified");
                assert!(reply.is_ok(), "the queue keeps the replies of both entries");
            }
        }
    }
}
