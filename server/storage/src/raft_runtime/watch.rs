//! A watch channel for few receivers.
//!
//! openraft sends on or polls its watch channels over a hundred times for one isolated write. tokio's channel is
//! built for many receivers on many threads, and so notifies eight lists of waiters on each send. This one has a
//! single list, and otherwise behaves like tokio's.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use openraft::async_runtime::watch::{self, RecvError, SendError, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::task::coop::poll_proceed;

/// Names the channel's types for openraft.
pub struct Watch;

pub struct Sender<T>(Arc<Shared<T>>);

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// Identifies this receiver among the waiters.
    id: u64,
    /// The version that this receiver has seen.
    seen: u64,
}

struct Shared<T> {
    /// Lock order: `value` before `state`.
    value: RwLock<T>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Rises with each change, while `value` is locked for writing.
    version: u64,
    senders: usize,
    receivers: usize,
    last_id: u64,
    /// At most one entry for each receiver.
    waiters: Vec<(u64, Waker)>,
}

impl watch::Watch for Watch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        let state = Mutex::new(State { senders: 1, ..State::default() });
        let shared = Arc::new(Shared { value: RwLock::new(value), state });
        let receiver = Receiver::new(&shared, None);
        (Sender(shared), receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<Watch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.state.lock().receivers == 0 {
            return Err(SendError(value));
        }
        // The old value is dropped outside the lock.
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        let mut state = self.0.state.lock();
        state.version += 1;
        let waiters = std::mem::take(&mut state.waiters);
        drop((state, value));
        wake(waiters);
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, None)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        self.0.state.lock().senders += 1;
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        if state.senders == 0 {
            let waiters = std::mem::take(&mut state.waiters);
            drop(state);
            wake(waiters);
        }
    }
}

impl<T> Receiver<T> {
    /// Creates a receiver that has seen the version `seen`, or else the current one.
    fn new(shared: &Arc<Shared<T>>, seen: Option<u64>) -> Receiver<T> {
        let mut state = shared.state.lock();
        state.receivers += 1;
        state.last_id += 1;
        Receiver { shared: shared.clone(), id: state.last_id, seen: seen.unwrap_or(state.version) }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<Watch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        Changed { state: &self.shared.state, id: self.id, seen: &mut self.seen, is_waiting: false }
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.state.lock().version;
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Receiver<T> {
        Receiver::new(&self.shared, Some(self.seen))
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.state.lock().receivers -= 1;
    }
}

/// Completes once there is an unseen version, or no sender is left. Cancel safe.
struct Changed<'a> {
    state: &'a Mutex<State>,
    id: u64,
    seen: &'a mut u64,
    /// Whether the receiver may be among the waiters.
    is_waiting: bool,
}

impl Future for Changed<'_> {
    type Output = Result<(), RecvError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.state.lock();
        let version = state.version;
        if version == *self.seen && state.senders > 0 {
            match state.waiters.iter_mut().find(|(id, _)| *id == self.id) {
                Some((_, waker)) => waker.clone_from(context.waker()),
                None => state.waiters.push((self.id, context.waker().clone())),
            }
            self.is_waiting = true;
            return Poll::Pending;
        }
        drop(state);
        // Whatever ended the wait has also removed the waiters.
        self.is_waiting = false;
        // A task whose channel is always ready must still yield to the others.
        ready!(poll_proceed(context)).made_progress();
        let has_changed = std::mem::replace(self.seen, version) != version;
        Poll::Ready(has_changed.then_some(()).ok_or(RecvError(())))
    }
}

impl Drop for Changed<'_> {
    fn drop(&mut self) {
        if self.is_waiting {
            self.state.lock().waiters.retain(|(id, _)| *id != self.id);
        }
    }
}

fn wake(waiters: Vec<(u64, Waker)>) {
    for (_, waker) in waiters {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use openraft::async_runtime::watch::Watch as _;

    use super::*;

    #[test]
    fn a_cancelled_wait_leaves_no_waiter() {
        let (sender, mut receiver) = Watch::channel(0);
        assert_eq!(receiver.changed().now_or_never(), None);
        assert!(sender.0.state.lock().waiters.is_empty());
    }

    #[test]
    fn two_threads_that_wait_for_each_other_lose_no_change() {
        let (to_even, from_odd) = Watch::channel(0);
        let (to_odd, from_even) = Watch::channel(0);
        let count = |first: u32, sender: Sender<u32>, mut receiver: Receiver<u32>| {
            let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
            for number in (first..20_000).step_by(2) {
                assert_eq!(runtime.block_on(receiver.wait_until_ge(&number)), Ok(number));
                sender.send_if_greater(number + 1);
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(|| count(0, to_odd, from_odd));
            count(1, to_even, from_even);
        });
    }
}
