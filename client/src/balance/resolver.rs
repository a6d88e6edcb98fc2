//! Follows a service and picks its instances, for applications that make their own connections.

use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::ring::hash_key;
use tokio_stream::wrappers::WatchStream;
use tonic::Code;

use super::Balanced;
use super::call::InFlight;
use super::queue::Query;
use crate::error::{Error, Result};
use crate::registry::{Entry, Service, ShardMap};

/// A [`Balanced`] channel without connections, for any protocol. It too survives the loss of its session.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// # let instance = quorate::registry::Instance::new("a-1", "127.0.0.1", 8080);
/// # let _registration = client.registry().register("orders", instance).await?;
/// let orders = quorate::balance::Builder::new(&client, "orders").resolver().await?;
/// let pick = orders.pick(None, "/", &Default::default())?;
/// assert_eq!(pick.entry.instance.id, "a-1");
/// pick.succeeded();
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Resolver(pub(super) Balanced);

impl Resolver {
    /// Returns the newest known version of the service.
    pub fn current(&self) -> Arc<Service> {
        self.0.shared.ready.borrow().view.service.clone()
    }

    /// Same as [`ServiceFollower::shards`](crate::registry::ServiceFollower::shards).
    pub fn shards(&self) -> Option<Arc<ShardMap>> {
        self.0.shared.ready.borrow().view.shards.clone()
    }

    /// Returns a stream of the current version and later ones. A slow reader skips versions.
    pub fn versions(&self) -> impl Stream<Item = Arc<Service>> + use<> {
        let mut last = None;
        WatchStream::new(self.0.shared.ready.clone()).map(|followed| followed.view.service.clone()).filter(
            move |service| std::future::ready(last.replace(service.version()) != Some(service.version())),
        )
    }

    /// Returns whether updates have stopped, because the client is disconnected or [denied](Resolver::denial).
    pub fn is_stale(&self) -> bool {
        let followed = self.0.shared.ready.borrow();
        !(followed.is_followed && followed.view.session.is_connected())
    }

    /// Same as [`Balanced::denial`].
    pub fn denial(&self) -> Option<Error> {
        self.0.denial()
    }

    /// Same as [`ServiceFollower::may_own`](crate::registry::ServiceFollower::may_own).
    pub fn may_own(&self, id: &str, key: impl AsRef<[u8]>) -> bool {
        let followed = self.0.shared.ready.borrow().clone();
        followed.is_followed && followed.view.may_own(id, key.as_ref())
    }

    /// Picks an instance for one request by the service's policy. Its routes match `path` and `headers`.
    ///
    /// # Errors
    /// `Throttled` beyond the policy's rate limit. If no instance is eligible, the denial or else `Unavailable`.
    pub fn pick(&self, key: Option<&[u8]>, path: &str, headers: &http::HeaderMap) -> Result<Pick> {
        self.admit()?;
        let picked =
            self.0.shared.queue.try_pick(Query { path, headers, hash: key.map(hash_key), tried: &[] });
        picked.ok_or_else(|| self.unavailable("no instance is available"))
    }

    /// Like [`Resolver::pick`], but [waits](super::Builder::wait) for an instance, such as a shard's next holder.
    ///
    /// # Errors
    /// Same as [`Resolver::pick`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn pick_waiting(
        &self,
        key: Option<&[u8]>,
        path: &str,
        headers: &http::HeaderMap,
    ) -> Result<Pick> {
        self.admit()?;
        let picked = self.0.shared.pick(Query { path, headers, hash: key.map(hash_key), tried: &[] }).await;
        picked.map_err(|status| self.unavailable(status.message()))
    }

    fn admit(&self) -> Result<()> {
        let admitted = self.0.shared.budget.admit(self.0.selection().policy().rate_limit);
        admitted.map_err(|status| self.rejected(ErrorKind::Throttled, status.message()))
    }

    fn unavailable(&self, detail: &str) -> Error {
        self.denial().unwrap_or_else(|| self.rejected(ErrorKind::Unavailable, detail))
    }

    fn rejected(&self, kind: ErrorKind, detail: &str) -> Error {
        let service = self.current();
        let error = Rejection::new(kind, format!("{}: {detail}", service.name()));
        Error::Refused { error, zxid: service.version() }
    }
}

/// A request to an instance, which counts as in flight until this value is dropped. If no outcome is reported, its
/// duration can only raise the instance's latency.
#[derive(Debug)]
pub struct Pick {
    /// The instance to call.
    pub entry: Arc<Entry>,
    pub(super) request: InFlight,
}

impl Pick {
    /// Records the latency now, so that the time to read a long response does not count.
    pub fn responded(&mut self) {
        self.request.responded();
    }

    /// Records that the request was cancelled or timed out without a response, which counts toward ejection.
    pub fn cancelled(self) {
        self.request.finish(Code::Cancelled);
    }

    /// Records the request's latency.
    pub fn succeeded(self) {
        self.request.finish(Code::Ok);
    }

    /// Counts a failure toward the instance's ejection.
    pub fn failed(self) {
        self.request.finish(Code::Unavailable);
    }
}
