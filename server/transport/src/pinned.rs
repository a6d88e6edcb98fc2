//! Keeps all connections to peers on the consensus thread, the thread that runs Raft.
//!
//! Calls to a peer share a pool of connections, and each socket is polled by the runtime that opened it. If a
//! thread that serves clients opened a connection, a Raft heartbeat that later reused the connection could be
//! delayed by client load on that thread.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_runtime::threads::Threads;
use quorate_runtime::weak_table::WeakTable;
use tokio::sync::Semaphore;

use crate::peer::{Inbound, Outbound, PeerError, PeerTransport, StreamKind, StreamProgress};

/// A transport wrapper that runs every peer call on the consensus thread, whichever thread makes the call.
#[derive(Debug)]
pub struct PinnedTransport {
    inner: Arc<dyn PeerTransport>,
    threads: Threads,
    calls_per_peer: usize,
    /// One semaphore per peer address, which limits the concurrent calls to that peer from the threads that
    /// serve clients. Each call needs its own connection, so without this limit clients could exhaust both
    /// members' connections.
    worker_calls: WeakTable<String, Semaphore>,
}

impl PinnedTransport {
    /// Wraps `inner`. Worker threads may have `calls_per_peer` calls in flight to each peer, and further
    /// calls wait.
    pub fn new(inner: Arc<dyn PeerTransport>, threads: Threads, calls_per_peer: usize) -> PinnedTransport {
        PinnedTransport { inner, threads, calls_per_peer, worker_calls: WeakTable::default() }
    }

    fn worker_calls(&self, address: &str) -> Arc<Semaphore> {
        self.worker_calls.get_or_create(address.to_owned(), || Semaphore::new(self.calls_per_peer))
    }
}

impl PeerTransport for PinnedTransport {
    fn call(
        &self,
        address: &str,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        if self.threads.consensus.is_current() {
            return self.inner.call(address, request, timeout);
        }
        let calls = self.threads.workers.is_current().then(|| self.worker_calls(address));
        let (inner, consensus, address) =
            (self.inner.clone(), self.threads.consensus.clone(), address.to_owned());
        Box::pin(async move {
            let turn = match calls {
                Some(calls) => Some(tokio::time::timeout(timeout, calls.acquire_owned()).await),
                None => None,
            };
            let _turn = turn.transpose().map_err(|_| PeerError::Timeout(timeout))?;
            consensus.run(async move { inner.call(&address, request, timeout).await }).await
        })
    }

    /// Opens a stream to a peer, directly on the calling thread. No switch to the consensus thread is needed,
    /// because only that thread opens streams, and streams do not use pooled connections.
    fn stream(
        &self,
        address: &str,
        kind: StreamKind,
        input: Outbound,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Inbound, PeerError>> {
        self.inner.stream(address, kind, input, timeout)
    }

    fn progress(&self, address: &str, kind: StreamKind) -> StreamProgress {
        self.inner.progress(address, kind)
    }
}
