//! Runs three-member clusters as real processes on loopback, in a temporary directory.
//!
//! - [`Cluster`] starts, kills and restarts members, and kills them all on drop.
//! - `quorate`, `zookeeper` and `etcd` build each server's command line.
//! - `ports` allocates listen ports.
//! - `processes` reads CPU time and memory usage.

mod etcd;
mod ports;
pub mod processes;
mod quorate;
pub mod tls;
mod zookeeper;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_testing::launcher::{Cleanup, Process, log_tail};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::failure::Outcome;
use crate::targets::{Connection, Freshness, Protocol, within};

/// Cluster size: the smallest that tolerates the failure of one member.
pub const MEMBERS: usize = 3;

/// Maximum time for a new cluster or a restarted member to serve a write.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between polls of a member's status.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout of a single status poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The command line and client endpoint of one member.
struct Plan {
    program: PathBuf,
    arguments: Vec<String>,
    endpoint: String,
}

struct Member {
    plan: Plan,
    log: PathBuf,
    child: Option<Process>,
}

/// Paths of the server executables.
#[derive(Clone, Debug)]
pub struct Programs {
    /// Path of the `quorated` executable.
    pub quorated: PathBuf,
    /// Directory into which bench/install-peers.sh has put ZooKeeper and etcd.
    peers: PathBuf,
}

impl Programs {
    /// Locates the server executables.
    ///
    /// `quorated` is taken from `$QUORATED`, or else from the directory of this executable. If this
    /// executable is under `target/tuned/`, the default is `target/dist/quorated` instead, because the
    /// published figures are from the plain build. ZooKeeper and etcd are expected in
    /// `target/peers/`.
    pub fn find() -> Outcome<Programs> {
        let executable = std::env::current_exe()?;
        let target = executable.ancestors().nth(2).unwrap_or(&executable);
        let quorated = match std::env::var_os("QUORATED") {
            Some(path) => PathBuf::from(path),
            None if executable.starts_with(target.join("tuned")) => target.join("dist/quorated"),
            None => executable.with_file_name("quorated"),
        };
        if !quorated.is_file() {
            return Err(format!(
                "{} not found; run `cargo build --release -p quorate-server`, or set QUORATED",
                quorated.display()
            )
            .into());
        }
        Ok(Programs { quorated, peers: target.join("peers") })
    }
}

/// A running three-member cluster. Dropping it kills the members and removes their data.
pub struct Cluster {
    protocol: Protocol,
    members: Vec<Member>,
    _cleanup: Cleanup,
    dir: TempDir,
    _ports: ports::PortBlock,
}

impl Cluster {
    /// Starts three members and waits until a write succeeds.
    ///
    /// # Errors
    /// Fails if an executable is missing or the cluster does not become ready. In the latter case the error
    /// includes the last lines of each member's log.
    pub async fn start(protocol: Protocol, programs: &Programs) -> Outcome<Cluster> {
        let ports = ports::PortBlock::take()?;
        let dir = tempfile::Builder::new().prefix("quorate-bench-").tempdir()?;
        let plans = match protocol {
            Protocol::Quorate => quorate::plan(&programs.quorated, dir.path(), &ports),
            Protocol::QuorateTls => {
                let plans = quorate::plan(&programs.quorated, dir.path(), &ports);
                tls::with_certificates(plans, dir.path())?
            }
            Protocol::QuorateZookeeper => {
                quorate::plan_with_zookeeper(&programs.quorated, dir.path(), &ports)
            }
            Protocol::Zookeeper => zookeeper::plan(&programs.peers, dir.path(), &ports)?,
            Protocol::Etcd => etcd::plan(&programs.peers, dir.path(), &ports),
        };
        let cleanup = Cleanup::directory(dir.path())?;
        let mut cluster = Cluster { protocol, members: Vec::new(), _cleanup: cleanup, dir, _ports: ports };
        for (index, plan) in plans.into_iter().enumerate() {
            let log = cluster.dir.path().join(format!("{}.log", index + 1));
            cluster.members.push(Member { plan, log, child: None });
            cluster.launch(index)?;
        }
        for index in 0..MEMBERS {
            if let Err(error) = cluster.wait_ready(index).await {
                return Err(format!("{error}\n{}", cluster.log_tails()).into());
            }
        }
        Ok(cluster)
    }

    /// Returns the protocol that clients use with this cluster.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Returns the members' working directory.
    pub fn directory(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the client endpoints of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.plan.endpoint.clone()).collect()
    }

    /// Returns the client endpoint of member `index`.
    pub fn endpoint(&self, index: usize) -> &str {
        &self.members[index].plan.endpoint
    }

    /// Returns the process ids of the running members.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().filter_map(|member| member.child.as_ref()).map(Process::id).collect()
    }

    /// Opens a session on member `index`, modulo the cluster size.
    pub async fn connect(&self, index: usize) -> Outcome<Box<dyn Connection>> {
        self.protocol.connect(&[self.endpoint(index % MEMBERS).to_owned()]).await
    }

    /// Spawns the process of member `index` and returns the time just before the spawn.
    pub fn launch(&mut self, index: usize) -> Outcome<Instant> {
        let member = &mut self.members[index];
        let started = Instant::now();
        let mut command = Command::new(&member.plan.program);
        command.args(&member.plan.arguments).current_dir(self.dir.path());
        let child = Process::spawn(&mut command, &member.log).map_err(|error| {
            format!(
                "failed to start {}: {error} (run bench/install-peers.sh for ZooKeeper and etcd)",
                member.plan.program.display()
            )
        })?;
        member.child = Some(child);
        Ok(started)
    }

    /// Sends SIGKILL to a member without waiting, and returns the time it was sent. Call [`Cluster::kill`]
    /// afterwards to reap the process.
    pub fn signal_kill(&self, index: usize) -> Outcome<Instant> {
        let sent = Instant::now();
        if let Some(child) = &self.members[index].child {
            child.signal(Signal::KILL)?;
        }
        Ok(sent)
    }

    /// Sends SIGKILL to a member and waits for the process to exit.
    pub fn kill(&mut self, index: usize) {
        self.members[index].child = None;
    }

    /// Sends SIGTERM to a member and waits for its graceful shutdown.
    pub async fn stop(&mut self, index: usize) -> Outcome<()> {
        let Some(child) = &mut self.members[index].child else { return Ok(()) };
        child.signal(Signal::TERM)?;
        within(READY_TIMEOUT, "the member to exit", async {
            while child.try_wait()?.is_none() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        })
        .await?;
        self.members[index].child = None;
        Ok(())
    }

    /// Waits until a write through this member is acknowledged.
    pub async fn wait_ready(&self, index: usize) -> Outcome<()> {
        let started = Instant::now();
        let path = format!("/ready-{}", fastrand::u64(..));
        let mut failure = String::from("the timeout expired before the first test write");
        while started.elapsed() < READY_TIMEOUT {
            let attempt = within(POLL_TIMEOUT, "the first write", async {
                let connection = self.connect(index).await?;
                // The create fails if an earlier attempt created the node but its response was lost. A
                // successful read of the node therefore also counts as ready.
                let created = connection.create(&path, &Bytes::new()).await;
                let read = connection.get(&path, Freshness::Local).await;
                connection.close().await?;
                read.map(drop).or(created)
            });
            match attempt.await {
                Ok(()) => return Ok(()),
                Err(error) => failure = error.to_string(),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("{} {} is not ready: {failure}", self.protocol.name(), self.endpoint(index)).into())
    }

    /// Waits until the cluster has a leader and returns its index.
    pub async fn leader(&self) -> Outcome<usize> {
        let started = Instant::now();
        while started.elapsed() < READY_TIMEOUT {
            for (index, member) in self.members.iter().enumerate() {
                if member.child.is_none() {
                    continue;
                }
                if let Ok(true) = is_leader(self.protocol, self.endpoint(index)).await {
                    return Ok(index);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("{}: timed out waiting for a leader", self.protocol.name()).into())
    }

    /// Returns how long a server's followers wait for the leader before they start an election.
    pub fn election_timeouts(protocol: Protocol) -> &'static str {
        match protocol {
            Protocol::Quorate | Protocol::QuorateTls | Protocol::QuorateZookeeper => {
                quorate::ELECTION_TIMEOUTS
            }
            Protocol::Zookeeper => zookeeper::ELECTION_TIMEOUTS,
            Protocol::Etcd => etcd::ELECTION_TIMEOUTS,
        }
    }

    /// Returns the size of the largest live Java heap among ZooKeeper's members, in MiB, or `None` for other
    /// servers. A JVM's resident memory includes garbage, so it overstates how much data the server holds.
    pub fn live_heap_mib(&self) -> Option<f64> {
        match self.protocol {
            Protocol::Zookeeper => zookeeper::live_heap_mib(&self.pids()),
            Protocol::Quorate | Protocol::QuorateTls | Protocol::QuorateZookeeper | Protocol::Etcd => None,
        }
    }

    /// Returns the server's version and a summary of its settings, for reports.
    pub fn description(protocol: Protocol, programs: &Programs) -> (String, String) {
        match protocol {
            Protocol::Quorate => quorate::description(&programs.quorated, ""),
            Protocol::QuorateTls => {
                quorate::description(&programs.quorated, "client_tls, peer_tls = required; ")
            }
            Protocol::QuorateZookeeper => {
                quorate::description(&programs.quorated, quorate::ZOOKEEPER_SETTINGS)
            }
            Protocol::Zookeeper => zookeeper::description(&programs.peers),
            Protocol::Etcd => etcd::description(&programs.peers),
        }
    }

    /// Returns the last lines of each member's log, for error messages.
    pub fn log_tails(&self) -> String {
        let tail = |path: &Path| format!("--- {}\n{}\n", path.display(), log_tail(path, 12));
        self.members.iter().map(|member| tail(&member.log)).collect()
    }
}

/// Returns whether the member at `endpoint` is the leader.
pub async fn is_leader(protocol: Protocol, endpoint: &str) -> Outcome<bool> {
    within(POLL_TIMEOUT, "the member's status", async {
        match protocol {
            Protocol::Quorate | Protocol::QuorateTls => quorate::is_leader(endpoint).await,
            Protocol::QuorateZookeeper | Protocol::Zookeeper => zookeeper::is_leader(endpoint).await,
            Protocol::Etcd => etcd::is_leader(endpoint).await,
        }
    })
    .await
}

/// Returns the version of ZooKeeper or etcd that bench/install-peers.sh recorded.
fn peer_version(peers: &Path, name: &str) -> String {
    let version = std::fs::read_to_string(peers.join(format!("{name}.version")));
    format!("{name} {} (Debian)", version.as_deref().map_or("of unknown version", str::trim))
}
