//! Serves a peer's stream on a task that ends with the stream.

use bytes::Bytes;
use quorate_runtime::tasks::TaskGuard;
use quorate_transport::peer::{Inbound, PeerError};
use tokio::sync::mpsc;

/// The sending end of a stream's responses.
pub(crate) type Responses = mpsc::Sender<Result<Bytes, PeerError>>;

/// Spawns `task`, and returns its responses, of which `depth` are buffered. Its error is the last response.
pub(crate) fn serve<F>(name: &'static str, depth: usize, task: impl FnOnce(Responses) -> F) -> Inbound
where
    F: Future<Output = Result<(), PeerError>> + Send + 'static,
{
    let (responses, mut outbound) = mpsc::channel(depth);
    let task = task(responses.clone());
    let guard = TaskGuard::spawn(name, async move {
        if let Err(error) = task.await {
            let _ = responses.send(Err(error)).await;
        }
    });
    Box::pin(futures_util::stream::poll_fn(move |context| {
        let _owned = &guard;
        outbound.poll_recv(context)
    }))
}
