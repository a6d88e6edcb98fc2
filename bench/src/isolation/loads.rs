//! The bursts of heavy client work ("loads") that `quorate-bench isolation` sends to the leader. All of them
//! stay within the servers' default limits.
//!
//! [`Scenario::populate`] creates a load's data once. Before each measurement, [`Scenario::prepare`] does the
//! remaining setup and returns a future that runs the burst.

use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use futures_util::future::{LocalBoxFuture, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate::proto::cluster_client::ClusterClient;
use quorate::proto::{DigestRequest, SnapshotRequest, StatusRequest};

use super::{LOAD_TIMEOUT, SESSION_TIMEOUT};
use crate::cluster::Cluster;
use crate::cluster::tls::client;
use crate::failure::Outcome;
use crate::followers::{self, Envoy};
use crate::targets::{Connection, Freshness, Protocol, ResponseFuture};
use crate::workloads::{Params, Workload, ensure, tree, unique};

/// The path of the node under which the benchmark keeps its data. The path must be short: when a session
/// closes, ZooKeeper logs the paths of all its ephemeral nodes in one record of at most 1 MB.
const ROOT: &str = "/i";
/// Maximum number of connection attempts or writes in flight during preparation.
const PREPARE_CONCURRENCY: usize = 64;
/// Size in bytes of each node's value in the `Gzip` load.
const GZIP_VALUE_BYTES: usize = 10_000;
/// Number of instances of each service that is subscribed to over xDS.
const INSTANCES: usize = 20;

/// A kind of heavy client work that the benchmark sends to the leader in one burst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Load {
    /// 300 clients list the same 20,000 children at once.
    List,
    /// 500 clients read the same 900 kB value at once.
    Read,
    /// One transaction creates 5,000 nodes in a subtree that 500 clients watch recursively.
    Watch,
    /// One client lists a node's children together with their values, 25 MB in total, using gzip compression.
    /// Quorate only.
    Gzip,
    /// A session that owns 90,000 ephemeral nodes (60,000 on ZooKeeper) is closed.
    Ephemerals,
    /// One client has the members verify their checksums of a tree of 500,000 nodes, and then downloads a
    /// snapshot. Quorate only.
    Digest,
    /// 2,000 clients connect with mutual TLS at once. Quorate only.
    Tls,
    /// 1,000 Envoys subscribe to 100 services at once. Quorate only.
    Xds,
}

impl Load {
    /// Returns the protocol with which the load runs on `target`, or `None` if it does not apply.
    pub(super) fn protocol(self, target: Protocol) -> Option<Protocol> {
        match (self, target) {
            (Load::Tls, Protocol::Quorate) => Some(Protocol::QuorateTls),
            (_, Protocol::Quorate) | (Load::List | Load::Read | Load::Watch | Load::Ephemerals, _) => {
                Some(target)
            }
            _ => None,
        }
    }
}

/// A future that performs the measured part of a load. The work starts when the future is first polled.
pub(super) type Burst<'a> = LocalBoxFuture<'a, Outcome<()>>;

/// The client sessions that are opened for one measurement and closed after it.
pub(super) type Sessions = Vec<Box<dyn Connection>>;

/// One kind of heavy client work to benchmark, together with its number of clients and its data size.
pub(super) struct Scenario {
    load: Load,
    protocol: Protocol,
    clients: usize,
    /// The amount of data that the clients work on. Depending on the kind of work, this is a number of nodes,
    /// the size of a value in bytes, or a number of services.
    size: usize,
}

impl Scenario {
    /// Creates a scenario for `load`, with the default number of clients and data size multiplied by `scale`.
    pub(super) fn new(load: Load, protocol: Protocol, scale: f64) -> Scenario {
        let scaled = |full: u32| ((f64::from(full) * scale).round() as usize).max(1);
        let (clients, size) = match load {
            Load::List => (scaled(300), scaled(20_000)),
            // A larger value would exceed the servers' limit.
            Load::Read => (scaled(500), scaled(900_000).min(900_000)),
            Load::Watch => (scaled(500), scaled(5000)),
            Load::Gzip => (1, scaled(2500)),
            Load::Ephemerals if protocol == Protocol::Zookeeper => (1, scaled(60_000)),
            Load::Ephemerals => (1, scaled(90_000)),
            Load::Digest => (1, scaled(500_000)),
            Load::Tls => (scaled(2000), 0),
            Load::Xds => (scaled(1000), scaled(100)),
        };
        Scenario { load, protocol, clients, size }
    }

    /// Returns the label of the report row.
    pub(super) fn label(&self) -> String {
        let Scenario { clients, size, .. } = self;
        match self.load {
            Load::List => format!("{clients} clients list {size} children"),
            Load::Read => format!("{clients} clients read {size} bytes"),
            Load::Watch => format!("{clients} recursive watchers, {size} creates"),
            Load::Gzip => format!("list {} kB with gzip", size * GZIP_VALUE_BYTES / 1000),
            Load::Ephemerals => format!("session with {size} ephemeral nodes ends"),
            Load::Digest => format!("digest and snapshot of {size} nodes"),
            Load::Tls => format!("{clients} TLS connects"),
            Load::Xds => format!("{clients} xDS subscriptions, {size} services"),
        }
    }

    /// Creates the nodes or services that the scenario's clients read. Repeated measurements share this data.
    pub(super) async fn populate(&self, cluster: &Cluster) -> Outcome<()> {
        let leader = cluster.leader().await?;
        let writer = cluster.connect(leader).await?;
        ensure(&*writer, ROOT).await;
        match self.load {
            Load::List => {
                let path = |index| format!("{ROOT}/child-{index:010}");
                self.for_each_node(|index| writer.create(&path(index), &Bytes::new())).await?;
            }
            Load::Read => writer.set(ROOT, &random_text(self.size)).await?,
            Load::Gzip => {
                let create =
                    |index| writer.create(&format!("{ROOT}/{index}"), &random_text(GZIP_VALUE_BYTES));
                self.for_each_node(create).await?;
            }
            Load::Digest => {
                tree::fill(cluster, &Params::of(Workload::Growth, Duration::ZERO), 0, self.size as u64)
                    .await?;
            }
            Load::Xds => followers::register_all(cluster.endpoint(leader), self.size, INSTANCES).await?,
            Load::Watch | Load::Ephemerals | Load::Tls => {}
        }
        writer.close().await
    }

    /// Opens the client sessions for one measurement, all on the member at `endpoint`.
    pub(super) async fn open_sessions(&self, endpoint: &str) -> Outcome<Sessions> {
        let count = match self.load {
            Load::List | Load::Read | Load::Watch | Load::Ephemerals => self.clients,
            Load::Gzip | Load::Digest | Load::Tls | Load::Xds => 0,
        };
        let sessions = stream::iter(0..count).map(|_| self.connect(endpoint));
        sessions.buffer_unordered(PREPARE_CONCURRENCY).try_collect().await
    }

    /// Does the setup for one measurement against the member at `endpoint`, and returns a future that
    /// performs the work to be measured. That future fails if a client receives an incomplete result.
    pub(super) async fn prepare<'a>(
        &'a self,
        endpoint: &'a str,
        sessions: &'a Sessions,
    ) -> Outcome<Burst<'a>> {
        let builder = client(&[endpoint.to_owned()]).connect_timeout(LOAD_TIMEOUT);
        Ok(match self.load {
            Load::List => Box::pin(async move {
                let counts =
                    try_join_all(sessions.iter().map(|session| session.count_children(ROOT))).await?;
                counts.into_iter().try_for_each(|count| self.check_size(count, "children"))
            }),
            Load::Read => Box::pin(async move {
                let reads = sessions.iter().map(|session| async move {
                    self.check_size(session.get(ROOT, Freshness::Local).await?.len(), "bytes")
                });
                try_join_all(reads).await.map(drop)
            }),
            Load::Watch => self.prepare_watch(endpoint, sessions).await?,
            Load::Gzip => {
                let client = builder.gzip().connect().await?;
                Box::pin(async move {
                    self.check_size(client.list(ROOT).with_data().await?.children.len(), "children")?;
                    Ok(client.close().await?)
                })
            }
            Load::Ephemerals => {
                let owner = self.connect(endpoint).await?;
                let create = |index| owner.create_ephemeral(&format!("{ROOT}/{index}"), &Bytes::new());
                self.for_each_node(create).await?;
                Box::pin(async move {
                    owner.close().await?;
                    while sessions[0].count_children(ROOT).await? > 0 {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                    Ok(())
                })
            }
            Load::Digest => {
                let mut admin = ClusterClient::new(builder.channel().await?);
                Box::pin(async move {
                    if !admin.digest(DigestRequest { verify: true }).await?.into_inner().agree {
                        return Err("a member's digest differs or is missing".into());
                    }
                    let mut chunks = admin.snapshot(SnapshotRequest {}).await?.into_inner();
                    while chunks.message().await?.is_some() {}
                    Ok(())
                })
            }
            Load::Tls => Box::pin(async move {
                // With TLS 1.3, only a response shows that the server has completed its handshake.
                let connects = (0..self.clients).map(|_| async {
                    let channel = builder.channel().await?;
                    ClusterClient::new(channel.clone()).status(StatusRequest {}).await?;
                    Outcome::Ok(channel)
                });
                try_join_all(connects).await.map(drop)
            }),
            Load::Xds => {
                let connects = stream::iter(0..self.clients).map(|_| followers::connect(endpoint));
                let channels: Vec<_> = connects.buffer_unordered(PREPARE_CONCURRENCY).try_collect().await?;
                Box::pin(async move {
                    let open = |(number, channel)| Envoy::open(channel, number, self.size);
                    try_join_all(channels.into_iter().enumerate().map(open)).await.map(drop)
                })
            }
        })
    }

    async fn prepare_watch<'a>(&'a self, endpoint: &str, sessions: &Sessions) -> Outcome<Burst<'a>> {
        let (writer, parent) = (self.connect(endpoint).await?, format!("{ROOT}/{}", unique()));
        writer.create(&parent, &Bytes::new()).await?;
        let watches = try_join_all(sessions.iter().map(|session| session.watch_recursive(&parent))).await?;
        let paths: Vec<String> = (0..self.size).map(|index| format!("{parent}/{index}")).collect();
        Ok(Box::pin(async move {
            let deliveries = watches.into_iter().map(|changes| async move {
                let count = changes.take(self.size).try_fold(0, |count, ()| async move { Ok(count + 1) });
                self.check_size(count.await?, "events")
            });
            tokio::try_join!(writer.create_many(&paths, &Bytes::new()), try_join_all(deliveries))?;
            writer.close().await
        }))
    }

    async fn connect(&self, endpoint: &str) -> Outcome<Box<dyn Connection>> {
        self.protocol.connect_with(&[endpoint.to_owned()], Some(SESSION_TIMEOUT)).await
    }

    async fn for_each_node(&self, write: impl FnMut(usize) -> ResponseFuture<()>) -> Outcome<()> {
        stream::iter(0..self.size).map(write).buffered(PREPARE_CONCURRENCY).try_collect().await
    }

    fn check_size(&self, received: usize, unit: &str) -> Outcome<()> {
        if received == self.size {
            return Ok(());
        }
        Err(format!("a client received {received} {unit} instead of {}", self.size).into())
    }
}

/// Returns random letters and digits. A repeated byte would compress unrealistically fast.
fn random_text(length: usize) -> Bytes {
    std::iter::repeat_with(|| fastrand::alphanumeric() as u8).take(length).collect()
}
