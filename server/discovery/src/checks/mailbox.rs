//! Batches concurrent requests. Each call to another member occupies a connection, so one call per heartbeat or
//! probe would not scale.

use futures_util::StreamExt;
use futures_util::stream::poll_fn;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

/// Maximum number of queued requests. Further callers wait.
const QUEUED_MAX: usize = 4096;
/// Maximum number of requests in one batch.
const BATCH_MAX: usize = 128;

type Queued<Request, Response> = (Request, oneshot::Sender<Response>);

/// A queue of requests that one task serves in batches.
#[derive(Debug)]
pub(super) struct Mailbox<Request, Response> {
    sender: mpsc::Sender<Queued<Request, Response>>,
    receiver: Mutex<Option<mpsc::Receiver<Queued<Request, Response>>>>,
}

impl<Request, Response> Default for Mailbox<Request, Response> {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        Mailbox { sender, receiver: Mutex::new(Some(receiver)) }
    }
}

impl<Request, Response> Mailbox<Request, Response> {
    /// Queues a request and waits for its response. Returns `None` if the serving task has stopped.
    pub(super) async fn call(&self, request: Request) -> Option<Response> {
        let (respond, response) = oneshot::channel();
        self.sender.send((request, respond)).await.ok()?;
        response.await.ok()
    }

    /// Passes the queued requests in batches to `handle`, which returns one response per request. At most
    /// `batches_max` batches are in flight. A mailbox can be served only once: calling this method again
    /// returns immediately.
    pub(super) async fn serve<F>(&self, batches_max: usize, handle: impl Fn(Vec<Request>) -> F)
    where
        F: Future<Output = Vec<Response>>,
    {
        let receiver = self.receiver.lock().take();
        let Some(mut receiver) = receiver else { return };
        let batches = poll_fn(|context| receiver.poll_recv(context)).ready_chunks(BATCH_MAX);
        let serve = |batch: Vec<Queued<Request, Response>>| {
            let (requests, callers): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let responses = handle(requests);
            async move {
                for (caller, response) in callers.into_iter().zip(responses.await) {
                    // Sending fails only if the caller has given up.
                    let _ = caller.send(response);
                }
            }
        };
        batches.for_each_concurrent(batches_max, serve).await;
    }
}
