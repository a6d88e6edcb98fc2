//! The future of a request that is already queued.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use crate::error::{Error, Result};
use crate::session::Response;

type Finish<T> = Box<dyn FnOnce(Result<Response>) -> Result<T> + Send>;

/// The future of a queued request. The request is ordered after all earlier ones, and is sent even if this
/// future is never polled.
///
/// Requests take effect in queue order, even across reconnects. If the connection fails before a read's
/// response arrives, the client normally retries the read. However, a read that was queued with `.send()`
/// must not see writes that the session queued after it. If such a write has already been applied, the read
/// fails with [`Error::Overtaken`]. A read that was awaited directly is always retried, because its caller
/// cannot have sent anything after it.
///
/// # Cancel safety
/// Dropping the future discards the response but does not cancel the request: a write is still applied.
#[must_use = "dropping this future discards the response, including any error"]
pub struct Pending<T> {
    receiver: oneshot::Receiver<Result<Response>>,
    finish: Option<Finish<T>>,
}

impl<T> Pending<T> {
    pub(crate) fn new(
        receiver: oneshot::Receiver<Result<Response>>,
        finish: impl FnOnce(Result<Response>) -> Result<T> + Send + 'static,
    ) -> Pending<T> {
        Pending { receiver, finish: Some(Box::new(finish)) }
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<T>> {
        let response = match Pin::new(&mut self.receiver).poll(context) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Ok(response)) => response,
            // The session task was dropped without responding, because its runtime shut down.
            Poll::Ready(Err(_)) => Err(Error::Closed),
        };
        let finish = self.finish.take().expect("a future is not polled again once it is ready");
        Poll::Ready(finish(response))
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}
