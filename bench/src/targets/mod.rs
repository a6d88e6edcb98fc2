//! Clients for Quorate, ZooKeeper and etcd behind one trait, so that each workload is written once.
//!
//! - [`Connection`] is a client session with the operations that workloads need.
//! - [`Target`] is the cluster, and opens such sessions.
//!
//! The ZooKeeper client also works with any other server that implements its protocol.

mod etcd;
mod quorate;
mod zookeeper;

use std::path::PathBuf;

use ::quorate::ClientBuilder;
use ::quorate::tls::TlsFiles;
use bytes::Bytes;
use clap::{Parser, ValueEnum};
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tonic::transport::Channel;

use crate::failure::Outcome;

/// A future that resolves to the response to a request. The request is sent, at the latest, when the future
/// is first polled.
pub type ResponseFuture<T> = BoxFuture<'static, Outcome<T>>;

/// A stream that yields one item for each change of a watched node.
pub type Changes = BoxStream<'static, Outcome<()>>;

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

/// The protocol that a cluster serves.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Protocol {
    /// Quorate's session stream, through its SDK.
    Quorate,
    /// ZooKeeper's wire protocol, which Quorate can serve too.
    Zookeeper,
    /// etcd's v3 gRPC API.
    Etcd,
}

/// Put load on a cluster, as the lines of standard input say. bench/run.py starts this program.
#[derive(Clone, Parser)]
#[command(version)]
pub struct Target {
    /// The protocol to use.
    pub protocol: Protocol,
    /// The members' addresses.
    #[arg(required = true, num_args = 1, value_delimiter = ',', action = clap::ArgAction::Set)]
    pub endpoints: Vec<String>,
    /// Connect to Quorate with mutual TLS, using the certificates in this directory.
    #[arg(long)]
    certificates: Option<PathBuf>,
}

impl Target {
    /// Opens a session at member `index`, modulo the number of members.
    pub async fn connect(&self, index: usize) -> Outcome<Box<dyn Connection>> {
        self.connect_to(self.endpoint(index)).await
    }

    /// Opens a session that can move to any member. A client that tries them in order starts at `index`.
    pub async fn connect_to_any(&self, index: usize) -> Outcome<Box<dyn Connection>> {
        let mut endpoints = self.endpoints.clone();
        endpoints.rotate_left(index % self.endpoints.len());
        self.connect_to(&endpoints).await
    }

    /// Opens a connection for gRPC calls to Quorate's member `index`, modulo the number of members.
    pub async fn channel(&self, index: usize) -> Outcome<Channel> {
        Ok(self.sdk(self.endpoint(index)).channel().await?)
    }

    /// Returns the settings of Quorate's SDK for these members.
    pub fn sdk(&self, endpoints: &[String]) -> ClientBuilder {
        let builder = ClientBuilder::default().endpoints(endpoints.to_vec());
        let Some(directory) = &self.certificates else { return builder };
        let files = TlsFiles::new().ca_certificate(directory.join("ca.pem"));
        builder.tls_files(files.certificate(directory.join("client.pem"), directory.join("client-key.pem")))
    }

    fn endpoint(&self, index: usize) -> &[String] {
        std::slice::from_ref(&self.endpoints[index % self.endpoints.len()])
    }

    async fn connect_to(&self, endpoints: &[String]) -> Outcome<Box<dyn Connection>> {
        match self.protocol {
            Protocol::Quorate => quorate::connect(self.sdk(endpoints)).await,
            Protocol::Zookeeper => zookeeper::connect(endpoints).await,
            Protocol::Etcd => etcd::connect(&endpoints[0]).await,
        }
    }
}
