//! Lets a wait that takes several requests make progress in a `select!` loop, which drops it after each poll.

use std::fmt;
use std::sync::Mutex;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::sync::locked;

/// Keeps the future of a call that was dropped, for the next call. A clone starts without one.
pub(super) struct Resumable<T>(Mutex<Option<BoxFuture<'static, T>>>);

/// The result of a future.
pub(super) struct Finished<T> {
    pub(super) output: T,
    /// Whether an earlier call has started the future. Its output can then be older than this call.
    pub(super) was_resumed: bool,
}

/// Returns an unfinished future to its slot.
struct Running<'a, T> {
    slot: &'a Resumable<T>,
    future: Option<BoxFuture<'static, T>>,
}

impl<T> Resumable<T> {
    /// Finishes the future that an earlier call has left, or else the one that `start` returns.
    pub(super) async fn run<F>(&self, start: impl FnOnce() -> F) -> Finished<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let left = locked(&self.0).take();
        let was_resumed = left.is_some();
        let mut running = Running { slot: self, future: left };
        let output = running.future.get_or_insert_with(|| start().boxed()).await;
        running.future = None;
        Finished { output, was_resumed }
    }
}

impl<T> Drop for Running<'_, T> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take().filter(|_| !std::thread::panicking()) {
            *locked(&self.slot.0) = Some(future);
        }
    }
}

impl<T> Default for Resumable<T> {
    fn default() -> Resumable<T> {
        Resumable(Mutex::new(None))
    }
}

impl<T> Clone for Resumable<T> {
    fn clone(&self) -> Resumable<T> {
        Resumable::default()
    }
}

impl<T> fmt::Debug for Resumable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resumable").finish_non_exhaustive()
    }
}
