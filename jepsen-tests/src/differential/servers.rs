//! Starts both servers: a standalone ZooKeeper from Debian's package and one Quorate member. Each has an
//! empty data directory and the superuser `super:test`.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_testing::launcher::{Process, member_flags, zookeeper_arguments};
use quorate_testing::zookeeper::text_request;
use tempfile::TempDir;

use super::Failure;
use crate::cluster::{Binaries, PortBlock};
use crate::zookeeper::ensemble::java;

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
    _started: Option<([Process; 2], PortBlock, TempDir)>,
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
        Servers::launch(jars).map_err(|error| Failure::Servers(error.to_string()))
    }

    fn launch(jars: Option<&Path>) -> io::Result<Servers> {
        let (ports, directory) = (PortBlock::take()?, tempfile::tempdir()?);
        let ((client, peer, http, quorate), (zookeeper, ..)) = (ports.member(0), ports.member(1));
        let address = |port: u16| format!("127.0.0.1:{port}");
        let path = |name: &str| directory.path().join(name);
        let mut java = java(jars)?;
        java.args(["-Dzookeeper.forceSync=no", "-Dzookeeper.extendedTypesEnabled=true"])
            // Disable the timer that removes empty container nodes, so that only requests delete nodes.
            .arg("-Dznode.container.checkIntervalMs=100000000")
            .arg(format!("-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}"))
            .args(zookeeper_arguments(1, &path("zookeeper"), zookeeper, "tickTime=2000")?);
        let (zookeeper, quorate) = (address(zookeeper), address(quorate));
        let mut quorated = Command::new(Binaries::find().map_err(io::Error::other)?.quorated);
        quorated.args(["serve", "--zookeeper-listen", &quorate]).env("QUORATE_SUPER_DIGEST", SUPER_DIGEST);
        // Any client may change ZooKeeper's quotas.
        quorated.args(["--admin-access", "anyone"]);
        quorated.args(member_flags(1, &path("quorate"), [client, peer, http].map(address)));
        let processes = [
            Process::spawn(&mut java, &path("zookeeper.log"))?,
            Process::spawn(&mut quorated, &path("quorate.log"))?,
        ];
        wait_for(&zookeeper, |response| response.contains("Mode: "))?;
        // Quorate writes its membership in a first transaction of its own. Wait until the zxid is non-zero,
        // so that all later transactions come from the test.
        wait_for(&quorate, |response| response.contains("Mode: ") && !response.contains("Zxid: 0x0\n"))?;
        let versions = describe(&zookeeper, &quorate);
        Ok(Servers { zookeeper, quorate, versions, _started: Some((processes, ports, directory)) })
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

fn srvr(address: &str) -> io::Result<String> {
    text_request(address, "srvr", Duration::from_secs(5))
}

fn wait_for(address: &str, is_ready: impl Fn(&str) -> bool) -> io::Result<()> {
    let started = Instant::now();
    loop {
        match srvr(address) {
            Ok(response) if is_ready(&response) => return Ok(()),
            last if started.elapsed() > STARTUP_TIMEOUT => {
                return Err(io::Error::other(format!("{address} did not become ready: {last:?}")));
            }
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

fn describe(zookeeper: &str, quorate: &str) -> String {
    let version = |address: &str| {
        let response = srvr(address).unwrap_or_default();
        let line = response.lines().next().unwrap_or("no response");
        line.trim_start_matches("Zookeeper version: ").split(',').next().unwrap_or_default().to_owned()
    };
    format!("{} against {}", version(zookeeper), version(quorate))
}
