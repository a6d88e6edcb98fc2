//! Clients for Quorate, ZooKeeper and etcd behind one trait, so that each workload is written once.
//!
//! - [`Connection`] is a client session with the operations that workloads need.
//! - [`Protocol`] selects the client implementation.
//!
//! The ZooKeeper client also works with any other server that implements its protocol.

mod etcd;
mod quorate;
mod unary;
mod zookeeper;

use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;

use crate::failure::{Failure, Outcome};

pub use etcd::status as etcd_status;

/// A future that resolves to the response to a request. The request is sent, at the latest, when the future
/// is first polled.
pub type ResponseFuture<T> = BoxFuture<'static, Outcome<T>>;

/// A stream that yields one item for each change of a watched node.
pub type Changes = BoxStream<'static, Outcome<()>>;

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Served from the connected member's local state: session reads in Quorate, plain reads in ZooKeeper,
    /// serializable reads in etcd. Quorate and ZooKeeper guarantee read-your-writes; etcd does not.
    Local,
    /// Reflects all previously acknowledged writes. For ZooKeeper, a sync precedes the read.
    Linearizable,
}

/// A client's session with one cluster.
///
/// If [`Connection::responds_in_order`] is true, implementations must queue each request when its method is
/// called. Otherwise they may defer it until the first poll.
pub trait Connection: Send + Sync {
    /// Returns whether responses arrive in request order. If so, a caller only needs to await its oldest
    /// pending request.
    fn responds_in_order(&self) -> bool;

    /// Creates a persistent node; fails if it exists.
    fn create(&self, path: &str, value: &Bytes) -> ResponseFuture<()>;

    /// Creates many persistent nodes in one transaction.
    fn create_many(&self, paths: &[String], value: &Bytes) -> ResponseFuture<()>;

    /// Creates an ephemeral node that is owned by this session.
    fn create_ephemeral(&self, path: &str, value: &Bytes) -> ResponseFuture<()>;

    /// Sets an existing node's data.
    fn set(&self, path: &str, value: &Bytes) -> ResponseFuture<()>;

    /// Reads a node's data.
    fn get(&self, path: &str, freshness: Freshness) -> ResponseFuture<Bytes>;

    /// Adds a persistent watch on a node, and resolves once the watch is registered.
    fn watch(&self, path: &str) -> ResponseFuture<Changes>;

    /// Acquires a lock, using the client library's recipe or the server's lock service.
    fn lock(&self, path: &str) -> ResponseFuture<Box<dyn HeldLock>>;

    /// Closes the session, and resolves once its ephemeral nodes are deleted.
    fn close(self: Box<Self>) -> ResponseFuture<()>;
}

/// A lock that is held.
pub trait HeldLock: Send {
    /// Releases the lock. Depending on the client, resolves when the request is queued or completed.
    fn release(self: Box<Self>) -> ResponseFuture<()>;
}

/// The server and client protocol to benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
pub enum Protocol {
    /// Quorate's session stream, through its SDK.
    Quorate,
    /// Quorate's session stream, with mutual TLS on all ports.
    QuorateTls,
    /// Quorate's ZooKeeper frontend, with the same client as for ZooKeeper.
    QuorateZookeeper,
    /// ZooKeeper's wire protocol.
    Zookeeper,
    /// etcd's v3 gRPC API.
    Etcd,
}

impl Protocol {
    /// Returns the name used in tables and JSON reports.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Quorate => "quorate",
            Protocol::QuorateTls => "quorate-tls",
            Protocol::QuorateZookeeper => "quorate-zookeeper",
            Protocol::Zookeeper => "zookeeper",
            Protocol::Etcd => "etcd",
        }
    }

    /// Opens a session on one of `endpoints`. The remaining endpoints serve as fallbacks.
    pub async fn connect(self, endpoints: &[String]) -> Outcome<Box<dyn Connection>> {
        self.connect_with(endpoints, None).await
    }

    /// Like [`Protocol::connect`], with a session timeout instead of the client's default. etcd ignores it.
    pub async fn connect_with(
        self,
        endpoints: &[String],
        session_timeout: Option<Duration>,
    ) -> Outcome<Box<dyn Connection>> {
        let connect = async {
            match self {
                Protocol::Quorate | Protocol::QuorateTls => {
                    quorate::connect(endpoints, session_timeout).await
                }
                Protocol::QuorateZookeeper | Protocol::Zookeeper => {
                    zookeeper::connect(endpoints, session_timeout).await
                }
                Protocol::Etcd => etcd::connect(endpoints).await,
            }
        };
        within(CONNECT_TIMEOUT, "a connection", connect).await
    }

    /// Returns whether the protocol supports unary calls without a session.
    pub fn has_unary_calls(self) -> bool {
        matches!(self, Protocol::Quorate | Protocol::Etcd)
    }

    /// Opens a connection for unary calls without a session. For Quorate, the calls go to the `Znodes`
    /// service. For etcd, this is an ordinary connection. Fails for other protocols.
    pub async fn connect_unary(self, endpoints: &[String]) -> Outcome<Box<dyn Connection>> {
        match self {
            Protocol::Quorate => within(CONNECT_TIMEOUT, "a connection", unary::connect(endpoints)).await,
            Protocol::Etcd => self.connect(endpoints).await,
            Protocol::QuorateTls | Protocol::QuorateZookeeper | Protocol::Zookeeper => {
                Err("this target does not support unary calls".into())
            }
        }
    }
}

/// Awaits `wait`, and fails with an error that names `awaited` if it takes longer than `limit`.
pub async fn within<T>(limit: Duration, awaited: &str, wait: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    match tokio::time::timeout(limit, wait).await {
        Ok(outcome) => outcome,
        Err(_) => Err(format!("timed out after {limit:?} waiting for {awaited}").into()),
    }
}

/// Returns a future that fails because the target does not support the operation.
fn unsupported<T>(operation: &'static str) -> ResponseFuture<T> {
    Box::pin(async move { Err(Failure::from(format!("this target does not support {operation}"))) })
}
