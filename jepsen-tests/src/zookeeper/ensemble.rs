//! Starts real ZooKeeper servers from Debian's package.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_testing::launcher::{Process, zookeeper_arguments};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::cluster::{PortBlock, admin};

const JAR: &str = "/usr/share/java/zookeeper.jar";
/// How long the servers may take to become ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const SERVERS: u16 = 3;

/// Three ZooKeeper servers, which are killed on drop.
#[derive(Debug)]
pub struct Ensemble {
    servers: Vec<(String, Process)>,
    _ports: PortBlock,
    _directory: TempDir,
}

impl Ensemble {
    /// Starts the servers and waits until they have elected a leader.
    pub async fn start() -> io::Result<Ensemble> {
        let (directory, ports) = (tempfile::tempdir()?, PortBlock::take()?);
        let mut settings = "tickTime=1000\ninitLimit=20\nsyncLimit=10\n".to_owned();
        for id in 1..=SERVERS {
            let (_, peer, election, _) = ports.member(id);
            settings += &format!("server.{id}=127.0.0.1:{peer}:{election}\n");
        }
        let mut servers = Vec::new();
        for id in 1..=SERVERS {
            let (data, port) = (directory.path().join(id.to_string()), ports.member(id).0);
            let arguments = zookeeper_arguments(id.into(), &data, port, &settings)?;
            let process = Process::spawn(java(None)?.args(arguments), &data.with_extension("log"))?;
            servers.push((format!("127.0.0.1:{port}"), process));
        }
        let ensemble = Ensemble { servers, _ports: ports, _directory: directory };
        let started = Instant::now();
        while ensemble.followers().await.len() + 1 < ensemble.servers.len() {
            if started.elapsed() > STARTUP_TIMEOUT {
                return Err(io::Error::other(format!("ZooKeeper did not start within {STARTUP_TIMEOUT:?}")));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(ensemble)
    }

    /// Returns the client addresses of all servers.
    pub fn endpoints(&self) -> Vec<String> {
        self.servers.iter().map(|(endpoint, _)| endpoint.clone()).collect()
    }

    /// Returns the indexes of the servers that are followers.
    pub async fn followers(&self) -> Vec<usize> {
        let mut followers = Vec::new();
        for (index, (endpoint, _)) in self.servers.iter().enumerate() {
            if admin::exchange(endpoint, "srvr").await.is_ok_and(|text| text.contains("Mode: follower")) {
                followers.push(index);
            }
        }
        followers
    }

    /// Pauses a server with SIGSTOP, or resumes it with SIGCONT.
    pub fn pause(&self, index: usize, is_paused: bool) -> io::Result<()> {
        self.servers[index].1.signal(if is_paused { Signal::STOP } else { Signal::CONT })
    }
}

/// Returns a `java` command with the ZooKeeper in the directory `jars`, or Debian's, on its class path.
pub(crate) fn java(jars: Option<&Path>) -> io::Result<Command> {
    let classes = match jars {
        Some(jars) => format!("{}/*", jars.display()),
        None if Path::new(JAR).exists() => format!("/etc/zookeeper/conf:{JAR}"),
        None => return Err(io::Error::other("ZooKeeper is not installed: run `apt-get install zookeeper`")),
    };
    let mut java = Command::new("java");
    java.args(["-Xmx500m", "-Dzookeeper.root.logger=WARN,CONSOLE", "-cp", &classes]);
    Ok(java)
}
