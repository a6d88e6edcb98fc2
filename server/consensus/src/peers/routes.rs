//! Passes peer requests that are not about consensus to the layer that serves them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_transport::peer::PeerError;

use super::messages::{PeerRequest, PeerResponse};

/// A group of requests that a higher layer serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// `Digest`, `StopIfDiverged` and `Sessions`.
    Admin,
    /// `Report`.
    Health,
    /// `Discovery`.
    Checks,
    /// `LinkLags`.
    Links,
    /// `Events` and `Top`.
    Diagnostics,
}

type Response = Result<PeerResponse, PeerError>;
type Handler = dyn Fn(u64, PeerRequest) -> BoxFuture<'static, Response> + Send + Sync;

/// Keeps a handler registered until it is dropped.
#[must_use]
pub struct Route {
    _handler: Arc<Handler>,
}

impl Route {
    /// Keeps the handler registered until the future is dropped.
    pub async fn hold(self) {
        std::future::pending().await
    }
}

/// The handler of each topic. The references are weak, because a handler owns the replica.
#[derive(Default)]
pub(crate) struct Routes(Mutex<BTreeMap<Topic, Weak<Handler>>>);

impl Routes {
    pub fn add<F>(
        &self,
        topic: Topic,
        handler: impl Fn(u64, PeerRequest) -> F + Send + Sync + 'static,
    ) -> Route
    where
        F: Future<Output = Response> + Send + 'static,
    {
        let handler: Arc<Handler> = Arc::new(move |from, request| handler(from, request).boxed());
        self.0.lock().insert(topic, Arc::downgrade(&handler));
        Route { _handler: handler }
    }

    /// Returns the handler's response, or `None` if no handler is registered.
    pub async fn call(&self, topic: Topic, from: u64, request: PeerRequest) -> Option<Response> {
        let handler = self.0.lock().get(&topic)?.upgrade()?;
        Some(handler(from, request).await)
    }
}
