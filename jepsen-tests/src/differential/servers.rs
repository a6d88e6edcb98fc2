//! Starts both servers: a standalone ZooKeeper from Debian's package and one Quorate member. Each has an
//! empty data directory and the superuser `super:test`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::Failure;
use crate::cluster::{Binaries, Guard, PortBlock};

const JAVA: &str = "/usr/bin/java";
const CLASSES: &str = "/etc/zookeeper/conf:/usr/share/java/zookeeper.jar";
/// The ZooKeeper digest of the superuser's credential, `super:test`.
const SUPER_DIGEST: &str = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";
/// How long a server may take to become ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The two servers under comparison. Servers started here are killed on drop.
#[derive(Debug)]
pub struct Servers {
    /// ZooKeeper's client address.
    pub zookeeper: String,
    /// Quorate's ZooKeeper-protocol address.
    pub quorate: String,
    versions: String,
    _started: Option<Started>,
}

#[derive(Debug)]
struct Started {
    children: Vec<std::process::Child>,
    // Field order matters for drop: the processes, then the cleanup guard, and last the ports and files that
    // the processes used.
    _guard: Guard,
    _ports: PortBlock,
    _directory: TempDir,
}

impl Servers {
    /// Uses servers that are already running.
    pub fn given(zookeeper: &str, quorate: &str) -> Servers {
        let versions = describe(zookeeper, quorate);
        Servers { zookeeper: zookeeper.into(), quorate: quorate.into(), versions, _started: None }
    }

    /// Starts both servers and waits until they are ready.
    ///
    /// # Errors
    /// Fails if a server cannot start. If ZooKeeper is missing, the message explains how to install it.
    pub fn start(jars: Option<&Path>) -> Result<Servers, Failure> {
        let is_missing = jars.is_none() && !Path::new("/usr/share/java/zookeeper.jar").exists();
        if !Path::new(JAVA).exists() || is_missing {
            return Err(Failure::Servers(
                "ZooKeeper is not installed: run `apt-get install zookeeper default-jre-headless`, or pass --zookeeper and --quorate"
                    .into(),
            ));
        }
        let failed = |reason: String| Failure::Servers(reason);
        let binaries = Binaries::find().map_err(|error| failed(error.to_string()))?;
        let ports = PortBlock::take().map_err(|error| failed(error.to_string()))?;
        let directory = tempfile::tempdir().map_err(|error| failed(error.to_string()))?;
        let guard = Guard::start(None, false).map_err(|error| failed(error.to_string()))?;
        let ((client, peer, http, _), (zookeeper, quorate, _, _)) = (ports.member(0), ports.member(1));
        let address = |port: u16| format!("127.0.0.1:{port}");
        let mut started =
            Started { children: Vec::new(), _guard: guard, _ports: ports, _directory: directory };

        let data = started._directory.path().join("zookeeper");
        std::fs::create_dir_all(&data).map_err(|error| failed(error.to_string()))?;
        let configuration = started._directory.path().join("zoo.cfg");
        let text = format!(
            "tickTime=2000\ndataDir={}\nclientPort={zookeeper}\nclientPortAddress=127.0.0.1\nmaxClientCnxns=0\n\
             admin.enableServer=false\n4lw.commands.whitelist=*\n",
            data.display()
        );
        std::fs::write(&configuration, text).map_err(|error| failed(error.to_string()))?;
        let mut java = Command::new(JAVA);
        java.args(["-Xmx500m", "-Dzookeeper.root.logger=ERROR,CONSOLE", "-Dzookeeper.forceSync=no"])
            .arg("-Dzookeeper.extendedTypesEnabled=true")
            // Disable the timer that removes empty container nodes, so that only requests delete nodes.
            .arg("-Dznode.container.checkIntervalMs=100000000")
            .arg(format!("-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}"))
            .args(["-cp", &jars.map_or(CLASSES.into(), |jars| format!("{}/*", jars.display()))])
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(&configuration);
        started.spawn(java, "zookeeper")?;

        let mut quorated = Command::new(&binaries.quorated);
        quorated
            .args(["serve", "--member-id", "1", "--data-dir"])
            .arg(started._directory.path().join("quorate"))
            .args(["--client-listen", &address(client), "--peer-listen", &address(peer)])
            .args(["--http-listen", &address(http), "--zookeeper-listen", &address(quorate)])
            .env("QUORATE_SUPER_DIGEST", SUPER_DIGEST);
        started.spawn(quorated, "quorate")?;

        let (zookeeper, quorate) = (address(zookeeper), address(quorate));
        wait_for(&zookeeper, |response| response.contains("Mode: "))?;
        // Quorate writes its membership in a first transaction of its own. Wait until the zxid is non-zero,
        // so that all later transactions come from the test.
        wait_for(&quorate, |response| response.contains("Mode: ") && !response.contains("Zxid: 0x0\n"))?;
        let versions = describe(&zookeeper, &quorate);
        Ok(Servers { zookeeper, quorate, versions, _started: Some(started) })
    }

    /// Returns true if the ZooKeeper version is 3.9 or later.
    pub fn is_3_9(&self) -> bool {
        !self.versions.starts_with("3.8")
    }

    /// Returns the versions of both servers.
    pub fn describe(&self) -> &str {
        &self.versions
    }
}

impl Started {
    fn spawn(&mut self, mut command: Command, name: &str) -> Result<(), Failure> {
        let failed = |error: std::io::Error| Failure::Servers(format!("{name}: {error}"));
        let log =
            std::fs::File::create(self._directory.path().join(format!("{name}.log"))).map_err(failed)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(failed)?)
            .stderr(log)
            .spawn()
            .map_err(failed)?;
        self._guard.add(child.id()).map_err(|error| Failure::Servers(error.to_string()))?;
        self.children.push(child);
        Ok(())
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        for child in &mut self.children {
            if let Some(pid) = Pid::from_raw(child.id().cast_signed()) {
                let _ = kill_process(pid, Signal::KILL); // the process may have exited already
            }
            let _ = child.wait();
        }
    }
}

/// Sends a four-letter command and returns the response.
fn four_letter_command(address: &str, word: &str) -> std::io::Result<String> {
    let address: SocketAddr = address.parse().map_err(std::io::Error::other)?;
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(word.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn wait_for(address: &str, is_ready: impl Fn(&str) -> bool) -> Result<(), Failure> {
    let started = Instant::now();
    loop {
        match four_letter_command(address, "srvr") {
            Ok(response) if is_ready(&response) => return Ok(()),
            Ok(response) if started.elapsed() > STARTUP_TIMEOUT => {
                return Err(Failure::Servers(format!("{address} did not become ready: {response}")));
            }
            Err(error) if started.elapsed() > STARTUP_TIMEOUT => {
                return Err(Failure::Servers(format!("{address}: {error}")));
            }
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

fn describe(zookeeper: &str, quorate: &str) -> String {
    let version = |address: &str| {
        let response = four_letter_command(address, "srvr").unwrap_or_default();
        let line = response.lines().next().unwrap_or("no response");
        line.trim_start_matches("Zookeeper version: ").split(',').next().unwrap_or_default().to_owned()
    };
    format!("{} against {}", version(zookeeper), version(quorate))
}
