//! The benchmark workloads, one per file.
//!
//! - Steady-state workloads run for a fixed time on a shared cluster.
//! - Disruptive workloads get a dedicated cluster, because they kill members, populate a large tree or need
//!   an idle cluster.
//!
//! `closed_loop` drives sessions with a fixed number of requests in flight, `tree` populates a large tree,
//! and [`Stats`] holds the results.

mod churn;
mod closed_loop;
mod create;
pub mod failover;
mod fan_out;
pub mod get;
mod growth;
mod idle;
pub mod large_writes;
mod lock;
mod memory;
mod mixed;
mod restart;
mod set;
mod stats;
pub mod tree;
mod unary;

use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::ValueEnum;
use rustix::process::{Resource, getrlimit};

use crate::cluster::Cluster;
use crate::cluster::processes::cpu_micros;
use crate::failure::Outcome;
use crate::targets::{Connection, Freshness, Protocol};

pub use stats::{Recorder, Stats, histogram, micros};

/// The interval over which the servers' CPU usage is sampled. The servers count as idle once they use less
/// than 10% of one CPU during an interval.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time to wait for the servers to become idle.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A benchmark workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
pub enum Workload {
    /// Set 100 nodes per session: 8 sessions, 32 requests in flight each.
    Set,
    /// Set nodes with one session and one request in flight, at the leader and at a follower.
    SetOne,
    /// Create persistent nodes: 8 sessions, 32 requests in flight each.
    Create,
    /// Read from the connected member's local state: 8 sessions, 32 requests in flight each.
    Get,
    /// Read linearizably: 8 sessions, 32 requests in flight each.
    GetLinearizable,
    /// Mix 90% reads with 10% sets: 64 sessions, 4 requests in flight each.
    Mixed,
    /// One client updates a node that 1,000 others watch, each on its own connection.
    FanOut,
    /// Connect, create an ephemeral node and disconnect: 16 concurrent clients.
    Churn,
    /// Contend for one lock with 16 sessions. Use `--in-flight` to add contenders.
    Lock,
    /// Create nodes with unary gRPC calls: 8 connections, 8 in flight each. Not for ZooKeeper.
    Unary,
    /// Send small sets one at a time while 25 sessions each keep four 1 MB sets in flight.
    Beside,
    /// Measure the resource usage of an idle cluster.
    Rest,
    /// Kill the leader under load and measure the time until the next write is acknowledged.
    Failover,
    /// Measure the cost of a set in trees of 1,000 and of `--nodes` nodes, then memory usage.
    Growth,
    /// Kill and restart a follower that holds `--nodes` nodes, and measure the time until it serves the
    /// latest write.
    Restart,
}

impl Workload {
    /// Returns whether the workload needs a dedicated cluster.
    pub fn is_disruptive(self) -> bool {
        matches!(self, Workload::Rest | Workload::Failover | Workload::Growth | Workload::Restart)
    }

    /// Returns whether the workload can run against `protocol`.
    pub fn supports(self, protocol: Protocol) -> bool {
        match self {
            Workload::Unary => protocol.has_unary_calls(),
            // Skip ZooKeeper and etcd: with many large writes in flight, ZooKeeper loses its sessions, and
            // etcd reaches its database size limit within seconds.
            Workload::Beside => !matches!(protocol, Protocol::Zookeeper | Protocol::Etcd),
            _ => true,
        }
    }

    /// Returns the default number of sessions and of requests in flight per session.
    pub fn default_concurrency(self) -> (usize, usize) {
        match self {
            Workload::SetOne | Workload::Beside => (1, 1),
            Workload::Mixed => (64, 4),
            Workload::FanOut => (1000, 1),
            Workload::Churn | Workload::Lock => (16, 1),
            Workload::Unary => (8, 8),
            Workload::Failover => (6, 8),
            _ => (8, 32),
        }
    }
}

/// The parameters of a workload run.
#[derive(Clone, Debug)]
pub struct Params {
    /// Number of sessions.
    pub connections: usize,
    /// Requests in flight per session.
    pub in_flight: usize,
    /// Size of each value, in bytes.
    pub value_bytes: usize,
    /// Duration of the run. The first tenth is warm-up.
    pub duration: Duration,
    /// Number of nodes to create in the workloads that need a large tree, such as `Growth` and `Restart`.
    pub nodes: u64,
    /// Number of times that a member is killed.
    pub kills: usize,
}

impl Params {
    /// Returns the default parameters of a steady-state workload.
    pub fn of(workload: Workload, duration: Duration) -> Params {
        let (connections, in_flight) = workload.default_concurrency();
        Params { connections, in_flight, value_bytes: 100, duration, nodes: 0, kills: 0 }
    }

    /// Returns a value of the configured size.
    pub fn value(&self) -> Bytes {
        Bytes::from(vec![b'x'; self.value_bytes])
    }
}

/// The cluster that a steady-state workload runs against.
#[derive(Clone, Debug)]
pub struct TargetCluster {
    /// The client protocol to use.
    pub protocol: Protocol,
    /// The members' client endpoints. Sessions are assigned to them round-robin.
    pub endpoints: Vec<String>,
    /// The members' process ids, for measuring CPU time and memory. May be empty.
    pub pids: Vec<u32>,
}

impl TargetCluster {
    /// Describes a cluster that the benchmark has started.
    pub fn of(cluster: &Cluster) -> TargetCluster {
        TargetCluster { protocol: cluster.protocol(), endpoints: cluster.endpoints(), pids: cluster.pids() }
    }

    async fn connect(&self, index: usize) -> Outcome<Box<dyn Connection>> {
        let endpoint = self.endpoints[index % self.endpoints.len()].clone();
        self.protocol.connect(&[endpoint]).await
    }

    /// Waits, for at most a minute, until the servers have finished background work from earlier workloads.
    pub async fn settle(&self) {
        let until = Instant::now() + SETTLE_TIMEOUT;
        while !self.pids.is_empty() && Instant::now() < until {
            let before = cpu_micros(&self.pids);
            tokio::time::sleep(SETTLE_INTERVAL).await;
            let used = Duration::from_micros(cpu_micros(&self.pids).saturating_sub(before));
            if used < SETTLE_INTERVAL / 10 {
                return;
            }
        }
    }

    async fn connect_all(&self, count: usize) -> Outcome<Vec<Box<dyn Connection>>> {
        // Some clients would retry for ever. A relay takes two more descriptors for each connection.
        let needed = 3 * count as u64 + 256;
        if getrlimit(Resource::Nofile).current.is_some_and(|limit| limit < needed) {
            return Err(format!("{count} connections need `ulimit -n` of at least {needed}").into());
        }
        let mut connections = Vec::new();
        for index in 0..count {
            connections.push(self.connect(index).await?);
        }
        Ok(connections)
    }
}

/// Waits until the servers are idle, then runs a steady-state workload.
pub async fn run_steady(
    workload: Workload,
    cluster_info: &TargetCluster,
    params: &Params,
) -> Outcome<Vec<Stats>> {
    cluster_info.settle().await;
    match workload {
        Workload::Set => set::run("set", cluster_info, params).await,
        Workload::SetOne => set::run_by_role(cluster_info, params).await,
        Workload::Create => create::run(cluster_info, params).await,
        Workload::Get => get::run(cluster_info, params, Freshness::Local).await,
        Workload::GetLinearizable => get::run(cluster_info, params, Freshness::Linearizable).await,
        Workload::Mixed => mixed::run(cluster_info, params).await,
        Workload::FanOut => fan_out::run(cluster_info, params).await,
        Workload::Churn => churn::run(cluster_info, params).await,
        Workload::Lock => lock::run(cluster_info, params).await,
        Workload::Unary => unary::run(cluster_info, params).await,
        Workload::Beside => large_writes::run(cluster_info, params, 100).await,
        Workload::Rest | Workload::Failover | Workload::Growth | Workload::Restart => {
            Err("this workload needs a dedicated cluster; run it with `quorate-bench compare`".into())
        }
    }
}

/// Runs a workload that needs a dedicated cluster, such as one that kills members.
///
/// Successive calls may share a cluster. `Restart` then reuses the large tree that `Growth` has created.
pub async fn run_disruptive(
    workload: Workload,
    cluster: &mut Cluster,
    params: &Params,
) -> Outcome<Vec<Stats>> {
    match workload {
        Workload::Rest => Ok(idle::run(cluster).await),
        Workload::Failover => failover::run(cluster, params).await,
        Workload::Growth => {
            let mut stats = growth::run(cluster, params).await?;
            stats.extend(memory::run(cluster, params).await);
            Ok(stats)
        }
        Workload::Restart => restart::run(cluster, params).await,
        steady => Err(format!("{steady:?} is a steady-state workload, not a disruptive one").into()),
    }
}

/// Creates a node's missing ancestors and the node itself.
pub async fn ensure(connection: &dyn Connection, path: &str) {
    let ends = path.match_indices('/').map(|(end, _)| end).skip(1).chain([path.len()]);
    for end in ends {
        // Ignore errors: the node may exist from an earlier round. If the node could not be created, the
        // workload's own requests will fail.
        let _ = connection.create(&path[..end], &Bytes::new()).await;
    }
}

/// Creates 100 nodes below `path`.
async fn ensure_nodes(connection: &dyn Connection, path: &str, value: &Bytes) {
    ensure(connection, path).await;
    let creations = (0..100).map(|node| connection.create(&format!("{path}/{node}"), value));
    // Ignore errors, because the nodes may exist from an earlier round.
    let _ = futures_util::future::join_all(creations).await;
}

/// Returns the paths of each session's 100 nodes under `root`.
fn node_paths(root: &str, sessions: usize) -> Vec<Vec<String>> {
    (0..sessions).map(|session| (0..100).map(|node| format!("{root}/{session}/{node}")).collect()).collect()
}

/// Returns a random name that does not collide with earlier runs on the same cluster.
pub fn unique() -> String {
    format!("{:016x}", fastrand::u64(..))
}
