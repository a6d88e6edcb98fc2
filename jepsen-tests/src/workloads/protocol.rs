//! Abstracts over the client protocol of a workload: gRPC through the SDK, or the ZooKeeper protocol against
//! Quorate or a real ZooKeeper.
//!
//! [`Session`] has the operations that both protocols support. With either protocol, failures are returned as
//! SDK errors: a rejection, an unknown outcome, or an ended session.

use std::time::Duration;

use bytes::Bytes;
use quorate::{Client, CreateMode};
use serde::{Deserialize, Serialize};

/// How long connecting may take before the worker tries again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The protocol that a workload's clients use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// gRPC, through the Rust SDK.
    #[default]
    Grpc,
    /// The ZooKeeper wire protocol.
    Zookeeper,
}

impl Protocol {
    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Grpc => "grpc",
            Protocol::Zookeeper => "zookeeper",
        }
    }
}

/// A client session over either protocol.
#[derive(Clone, Debug)]
pub enum Session {
    /// A session of the Rust SDK.
    Grpc(Client),
    /// A session of the harness's ZooKeeper client.
    Zookeeper(crate::zookeeper::Client),
}

/// The result of reading a node.
#[derive(Clone, Debug)]
pub struct ReadResult {
    /// The node's data.
    pub data: Bytes,
    /// The node's data version.
    pub version: i32,
    /// The last zxid that the serving member had applied.
    pub zxid: u64,
}

/// The result of a create or set.
#[derive(Clone, Debug)]
pub struct WriteResult {
    /// The node's path.
    pub path: String,
    /// The node's data version after the write.
    pub version: i32,
    /// The zxid of the write.
    pub zxid: u64,
}

/// One operation of a transaction.
#[derive(Clone, Debug)]
pub enum Change {
    /// Sets a node's data if it has the expected version: (path, data, version).
    Set(String, String, i32),
    /// Requires a node to have the expected version: (path, version).
    Check(String, i32),
}

impl Session {
    /// Opens a session with any of these endpoints.
    pub async fn open(
        protocol: Protocol,
        endpoints: &[String],
        timeout: Duration,
    ) -> quorate::Result<Session> {
        match protocol {
            Protocol::Grpc => {
                let builder = Client::builder().endpoints(endpoints.to_vec()).session_timeout(timeout);
                Ok(Session::Grpc(builder.connect_timeout(CONNECT_TIMEOUT).connect().await?))
            }
            Protocol::Zookeeper => {
                let connecting = crate::zookeeper::Client::connect(endpoints, timeout, CONNECT_TIMEOUT);
                Ok(Session::Zookeeper(connecting.await?))
            }
        }
    }

    /// Reads a node. The read is linearizable over gRPC, and may be stale over the ZooKeeper protocol.
    pub async fn get(&self, path: &str) -> quorate::Result<ReadResult> {
        match self {
            Session::Grpc(client) => {
                let node = client.get(path).await?;
                let data = node.data.unwrap_or_default();
                Ok(ReadResult { data, version: node.stat.version, zxid: node.zxid.0 })
            }
            Session::Zookeeper(client) => client.get(path).await,
        }
    }

    /// Makes later reads see everything committed before this call. A no-op over gRPC, where reads are
    /// linearizable.
    pub async fn sync(&self, path: &str) -> quorate::Result<()> {
        match self {
            Session::Grpc(_) => Ok(()),
            Session::Zookeeper(client) => client.sync(path).await,
        }
    }

    /// Sets a node's data if it has this version. Version -1 matches any version.
    pub async fn set(&self, path: &str, data: String, version: i32) -> quorate::Result<WriteResult> {
        match self {
            Session::Grpc(client) => {
                let stat = client.set(path, data).version(version).await?;
                Ok(WriteResult { path: path.into(), version: stat.version, zxid: stat.mzxid.0 })
            }
            Session::Zookeeper(client) => client.set(path, data, version).await,
        }
    }

    /// Creates a node.
    pub async fn create(&self, path: &str, data: String, mode: CreateMode) -> quorate::Result<WriteResult> {
        match self {
            Session::Grpc(client) => {
                let created = client.create(path, data).mode(mode).await?;
                Ok(WriteResult { path: created.path, version: 0, zxid: created.stat.czxid.0 })
            }
            Session::Zookeeper(client) => client.create(path, data, mode).await,
        }
    }

    /// Creates a node and its missing ancestors. Existing nodes are left unchanged.
    pub async fn ensure_path(&self, path: &str) -> quorate::Result<()> {
        let ends = path.match_indices('/').skip(1).map(|(index, _)| index).chain([path.len()]);
        for end in ends {
            match self.create(&path[..end], String::new(), CreateMode::Persistent).await {
                Err(error) if error.kind() != quorate::ErrorKind::NodeExists => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Deletes a node regardless of its version.
    pub async fn delete(&self, path: &str) -> quorate::Result<()> {
        match self {
            Session::Grpc(client) => client.delete(path).await.map(|_| ()),
            Session::Zookeeper(client) => client.delete(path).await,
        }
    }

    /// Returns the names of a node's children and the member's last applied zxid. Has the same consistency as
    /// [`Session::get`].
    pub async fn list(&self, path: &str) -> quorate::Result<(Vec<String>, u64)> {
        match self {
            Session::Grpc(client) => {
                let list = client.list(path).await?;
                Ok((list.names().map(str::to_owned).collect(), list.zxid.0))
            }
            Session::Zookeeper(client) => client.list(path).await,
        }
    }

    /// Applies these changes atomically and returns the transaction's zxid.
    pub async fn transaction(&self, changes: Vec<Change>) -> quorate::Result<u64> {
        match self {
            Session::Grpc(client) => {
                let mut transaction = client.transaction();
                for change in changes {
                    transaction = match change {
                        Change::Set(path, data, version) => transaction.set_version(&path, data, version),
                        Change::Check(path, version) => transaction.check(&path, version),
                    };
                }
                Ok(transaction.send().await?.zxid.0)
            }
            Session::Zookeeper(client) => client.multi(changes).await,
        }
    }

    /// Closes the session.
    pub async fn close(self) -> quorate::Result<()> {
        match self {
            Session::Grpc(client) => client.close().await,
            Session::Zookeeper(client) => client.close().await,
        }
    }
}
