//! Launches ZooKeeper members from Debian's build, with upstream's sample configuration adapted to three
//! servers on one machine.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_testing::launcher::zookeeper_arguments;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::ports::{PEER, PortBlock};
use super::{MEMBERS, Plan, peer_version};
use crate::failure::Outcome;

/// The JVM heap limit, as set by Apache ZooKeeper's own start script. Debian's start script would allow a
/// quarter of the RAM.
const HEAP: &str = "-Xmx1000m";

/// ZooKeeper's election timeout as shown in reports: `tickTime` × `syncLimit`. Followers detect a killed
/// leader sooner, because its connections close.
pub(super) const ELECTION_TIMEOUTS: &str = "10,000 ms, or at once if the leader's connection closes";

pub(super) fn plan(peers: &Path, dir: &Path, ports: &PortBlock) -> Outcome<Vec<Plan>> {
    let jars = peers.join("zookeeper");
    if !jars.is_dir() {
        return Err(format!("{} not found; run bench/install-peers.sh", jars.display()).into());
    }
    let mut plans = Vec::new();
    for index in 0..MEMBERS {
        let server = |other: usize| {
            format!("server.{}={}:{}\n", other + 1, ports.address(other, PEER), ports.port(other, 2))
        };
        let servers: String = (0..MEMBERS).map(server).collect();
        let data = dir.join(format!("member-{}", index + 1));
        // These settings come from zoo_sample.cfg.
        let settings = format!("tickTime=2000\ninitLimit=10\nsyncLimit=5\n{servers}");
        let [class, configuration] =
            zookeeper_arguments(index as u64 + 1, &data, ports.port(index, 0), &settings)?;
        let arguments = [
            HEAP,
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            "-cp",
            &format!("{}/*", jars.display()),
            &class,
            &configuration,
        ];
        plans.push(Plan {
            program: PathBuf::from("/usr/bin/java"),
            arguments: arguments.map(str::to_owned).to_vec(),
            endpoint: ports.address(index, 0),
        });
    }
    Ok(plans)
}

/// Returns whether the member at `endpoint` is the leader, or the only server.
pub(super) async fn is_leader(endpoint: &str) -> Outcome<bool> {
    let status = status(endpoint).await?;
    Ok(status.contains("Mode: leader") || status.contains("Mode: standalone"))
}

/// Returns the response to the four-letter command `srvr`.
async fn status(endpoint: &str) -> Outcome<String> {
    let mut stream = TcpStream::connect(endpoint).await?;
    stream.write_all(b"srvr").await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

/// Returns the largest live heap among the JVMs in MiB, or `None` if `jcmd` is not installed. This triggers a
/// garbage collection.
pub(super) fn live_heap_mib(pids: &[u32]) -> Option<f64> {
    let heaps = pids.iter().filter_map(|pid| {
        let output = Command::new("jcmd").args([&pid.to_string(), "GC.class_histogram"]).output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let total = text.lines().rev().find(|line| line.starts_with("Total"))?;
        total.split_whitespace().nth(2)?.parse::<f64>().ok()
    });
    heaps.reduce(f64::max).map(|bytes| bytes / f64::from(1 << 20))
}

pub(super) fn description(peers: &Path) -> (String, String) {
    let result = Command::new("/usr/bin/java").arg("-version").output();
    let java = match result {
        Ok(output) => String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default().to_owned(),
        Err(error) => error.to_string(),
    };
    let settings =
        format!("sample zoo.cfg (forceSync on), maxClientCnxns=0, admin server off, {HEAP}, {java}");
    (peer_version(peers, "zookeeper"), settings)
}
