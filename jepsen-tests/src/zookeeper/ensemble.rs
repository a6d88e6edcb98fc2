//! Starts a real ZooKeeper ensemble of three servers from Debian's package.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::{ClusterError, Guard, PortBlock};

const JAVA: &str = "/usr/bin/java";
const CLASSES: &str = "/etc/zookeeper/conf:/usr/share/java/zookeeper.jar";
/// How long the servers may take to become ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const SERVERS: u16 = 3;

/// Three ZooKeeper servers, which are killed on drop.
#[derive(Debug)]
pub struct Ensemble {
    servers: Vec<(String, Child)>,
    // Field order matters for drop: the processes, then the cleanup guard, and last the ports and files that
    // the processes used.
    _guard: Guard,
    _ports: PortBlock,
    _directory: TempDir,
}

impl Ensemble {
    /// Starts the servers and waits until they have elected a leader.
    ///
    /// # Errors
    /// Returns [`ClusterError::Unsupported`] if ZooKeeper is not installed, and another [`ClusterError`] if it
    /// fails to start.
    pub async fn start() -> Result<Ensemble, ClusterError> {
        if !Path::new(JAVA).exists() || !Path::new("/usr/share/java/zookeeper.jar").exists() {
            let what = "ZooKeeper is not installed: run `apt-get install zookeeper default-jre-headless`";
            return Err(ClusterError::Unsupported(what.into()));
        }
        let directory = tempfile::tempdir()
            .map_err(|source| ClusterError::Files { path: std::env::temp_dir(), source })?;
        let ports = PortBlock::take()?;
        let mut guard = Guard::start(None, false)?;
        let peers: String = (0..SERVERS)
            .map(|index| {
                let (_, peer, election, _) = ports.member(index);
                format!("server.{}=127.0.0.1:{peer}:{election}\n", index + 1)
            })
            .collect();
        let mut servers = Vec::new();
        for index in 0..SERVERS {
            let client = ports.member(index).0;
            let child = serve(directory.path(), index + 1, client, &peers)
                .map_err(|source| ClusterError::Spawn { program: JAVA.into(), source })?;
            guard.add(child.id())?;
            servers.push((format!("127.0.0.1:{client}"), child));
        }
        let ensemble = Ensemble { servers, _guard: guard, _ports: ports, _directory: directory };
        let started = Instant::now();
        while ensemble.followers().await.len() + 1 < ensemble.servers.len() {
            if started.elapsed() > STARTUP_TIMEOUT {
                let (what, detail) = ("ZooKeeper to start serving".into(), String::new());
                return Err(ClusterError::Timeout { what, timeout: STARTUP_TIMEOUT, detail });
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
            if srvr(endpoint).await.is_ok_and(|response| response.contains("Mode: follower")) {
                followers.push(index);
            }
        }
        followers
    }

    /// Pauses a server with SIGSTOP, or resumes it with SIGCONT.
    ///
    /// # Errors
    /// Returns [`ClusterError::Signal`] if the signal cannot be sent.
    pub fn pause(&self, index: usize, is_paused: bool) -> Result<(), ClusterError> {
        let signal = if is_paused { Signal::STOP } else { Signal::CONT };
        let pid = Pid::from_child(&self.servers[index].1);
        let failed = |error: rustix::io::Errno| ClusterError::Signal {
            member: index as u64 + 1,
            reason: error.to_string(),
        };
        kill_process(pid, signal).map_err(failed)
    }
}

impl Drop for Ensemble {
    fn drop(&mut self) {
        for (endpoint, child) in &mut self.servers {
            if let Err(error) = child.kill().and_then(|()| child.wait().map(drop)) {
                eprintln!("ZooKeeper at {endpoint}: {error}");
            }
        }
    }
}

fn serve(directory: &Path, number: u16, client: u16, peers: &str) -> std::io::Result<Child> {
    let data = directory.join(format!("server-{number}"));
    std::fs::create_dir_all(&data)?;
    std::fs::write(data.join("myid"), number.to_string())?;
    let configuration = directory.join(format!("zoo-{number}.cfg"));
    let text = format!(
        "tickTime=1000\ninitLimit=20\nsyncLimit=10\ndataDir={}\nclientPort={client}\n\
         clientPortAddress=127.0.0.1\nmaxClientCnxns=0\nadmin.enableServer=false\n\
         4lw.commands.whitelist=*\n{peers}",
        data.display()
    );
    std::fs::write(&configuration, text)?;
    let log = File::create(directory.join(format!("server-{number}.log")))?;
    Command::new(JAVA)
        .args(["-Xmx256m", "-Dzookeeper.root.logger=WARN,CONSOLE", "-cp", CLASSES])
        .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
        .arg(&configuration)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
}

async fn srvr(endpoint: &str) -> std::io::Result<String> {
    let request = async {
        let mut stream = TcpStream::connect(endpoint).await?;
        stream.write_all(b"srvr").await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    };
    tokio::time::timeout(Duration::from_secs(2), request).await.map_err(std::io::Error::other)?
}
