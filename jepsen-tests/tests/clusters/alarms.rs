//! Injects real faults and checks that the operator learns of them. `quorate cluster check` must report each
//! fault. The matching Prometheus alert in deploy/monitoring must fire, and later resolve.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use jepsen_tests::cluster::admin::{http_get, status};
use jepsen_tests::cluster::{Cluster, NetworkConditions, Options, PortBlock};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate_core::access::acl::AclEntry;
use quorate_core::operations::command::{Command as Change, Create, EntryHeader, Operation, Origin};
use quorate_core::tree::znode::CreateMode;
use quorate_storage::checkpoint::{CheckpointError, SledCheckpoints, load_state, store_state};
use tokio::time::{Instant, sleep};

use crate::support::{Process, wait_until};

/// The timeout for detecting a fault, and for detecting its end.
const TIMEOUT: Duration = Duration::from_secs(60);
const MIB: u64 = 1 << 20;
/// The disk space that members of these clusters keep free.
const RESERVE_MIB: u64 = 16;

/// A Prometheus process that monitors a cluster. It uses the shipped alerting rules, with their durations
/// shortened for testing.
struct Prometheus {
    _process: Process,
    address: String,
    _ports: PortBlock,
}

impl Prometheus {
    fn start(cluster: &Cluster, directory: &Path) -> Result<Prometheus, Failure> {
        let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring/alerts.yml");
        let mut rules = std::fs::read_to_string(rules)?;
        for times in ["for: 1m", "for: 2m", "for: 5m", "for: 10m"] {
            rules = rules.replace(times, "for: 1s");
        }
        for (span, short) in [("[5m]", "[10s]"), ("[10m]", "[20s]"), ("[15m]", "[20s]")] {
            rules = rules.replace(span, short);
        }
        std::fs::write(directory.join("alerts.yml"), rules)?;
        let members: Vec<String> =
            cluster.ids().iter().map(|id| format!("'{}'", cluster.member(*id).http)).collect();
        let config = format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s}}\nrule_files: [alerts.yml]\n\
             scrape_configs: [{{job_name: quorate, static_configs: [{{targets: [{}]}}]}}]\n",
            members.join(", ")
        );
        std::fs::write(directory.join("prometheus.yml"), config)?;
        let ports = PortBlock::take()?;
        let address = format!("127.0.0.1:{}", ports.first());
        let log = File::create(directory.join("prometheus.log"))?;
        let mut command = Command::new("prometheus");
        command.arg(format!("--config.file={}", directory.join("prometheus.yml").display()));
        command.arg(format!("--storage.tsdb.path={}", directory.join("metrics").display()));
        command.arg(format!("--web.listen-address={address}"));
        let process = command.stdout(Stdio::null()).stderr(log).spawn().expect("prometheus is in the PATH");
        Ok(Prometheus { _process: Process(process), address, _ports: ports })
    }

    /// Returns true if the alert is firing.
    async fn fires(&self, alert: &str) -> bool {
        let Ok((200, response)) = http_get(&self.address, "/api/v1/alerts").await else { return false };
        // In the JSON response, each alert starts with its labels, followed by its state.
        response.split("\"labels\"").any(|one| one.contains(alert) && one.contains("\"state\":\"firing\""))
    }

    async fn wait_until(&self, alert: &str, fires: bool) {
        let what = format!("{alert} {}", if fires { "fires" } else { "resolves" });
        wait_until(&what, async || self.fires(alert).await == fires).await;
    }
}

/// Waits until `cluster check` exits with 1 and its output contains `what`.
async fn wait_until_reported(cluster: &Cluster, what: &str) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let output = cluster.quorate(&["cluster", "check"]).await?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        if printed.contains(what) && output.status.code() == Some(1) {
            return Ok(());
        }
        assert!(began.elapsed() < TIMEOUT, "cluster check did not report {what:?}: {printed}");
        sleep(Duration::from_millis(200)).await;
    }
}

async fn wait_until_healthy(cluster: &Cluster) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let output = cluster.quorate(&["cluster", "check"]).await?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            assert!(printed.starts_with("healthy: 3 of 3 members respond"), "{printed}");
            return Ok(());
        }
        assert!(began.elapsed() < TIMEOUT, "still not healthy: {printed}");
        sleep(Duration::from_millis(200)).await;
    }
}

/// Issues a certificate for the members' client listeners that is valid for `days` days, replacing the
/// previous one.
fn certify(directory: &Path, days: u64) -> Result<[PathBuf; 2], Failure> {
    // The default validity began decades ago, so three days are the very end of its life.
    let mut parameters = rcgen::CertificateParams::new(["localhost".into()]).expect("a host name");
    let now = std::time::UNIX_EPOCH.elapsed().expect("the clock is set");
    parameters.not_after = rcgen::date_time_ymd(1970, 1, 1) + now + Duration::from_secs(days * 86_400);
    let key = rcgen::KeyPair::generate().expect("a key");
    let paths = ["cert.pem", "key.pem"].map(|file| directory.join(file));
    std::fs::write(&paths[0], parameters.self_signed(&key).expect("a certificate").pem())?;
    std::fs::write(&paths[1], key.serialize_pem())?;
    Ok(paths)
}

/// Fills a member's disk until the free space is less than twice `RESERVE_MIB`. Returns the path of the
/// filler file.
fn fill(directory: &Path) -> Result<PathBuf, Failure> {
    let ballast = directory.join("ballast");
    let disk = rustix::fs::statvfs(directory).map_err(std::io::Error::from)?;
    let free = disk.f_bavail * disk.f_frsize;
    let mut file = File::create(&ballast)?;
    for _ in 0..(free / MIB).saturating_sub(RESERVE_MIB * 3 / 2) {
        file.write_all(&vec![0x5a; MIB as usize])?;
    }
    Ok(ballast)
}

#[test]
#[ignore = "needs network namespaces and Prometheus"]
fn each_fault_is_reported_and_fires_its_alert_until_healed_in_namespaces() -> Result<(), Failure> {
    run_local(async {
        let directory = tempfile::tempdir()?;
        let [certificate, key] = certify(directory.path(), 3)?;
        let options = Options { network: true, ..Options::members(3) }.disk_mb(256);
        let options = options.flag("--client-tls", "both");
        let options =
            options.flag("--tls-certificate", certificate.display()).flag("--tls-key", key.display());
        let options = options.flag("--tls-client-auth", "none");
        let mut cluster = Cluster::start(options).await?;
        let prometheus = Prometheus::start(&cluster, directory.path())?;

        wait_until_reported(&cluster, "its certificate expires").await?;
        prometheus.wait_until("QuorateCertificateEnds", true).await;
        certify(directory.path(), 90)?;
        prometheus.wait_until("QuorateCertificateEnds", false).await;
        wait_until_healthy(&cluster).await?;

        let leader = cluster.leader().await?;
        cluster.kill(leader)?;
        wait_until_reported(&cluster, &format!("member {leader} does not respond")).await?;
        for alert in ["QuorateMemberDown", "QuorateQuorumAtRisk"] {
            prometheus.wait_until(alert, true).await;
        }
        cluster.launch(leader)?;
        prometheus.wait_until("QuorateMemberDown", false).await;
        wait_until_healthy(&cluster).await?;

        let leader = cluster.leader().await?;
        let alone = cluster.ids().into_iter().find(|id| *id != leader).expect("the cluster has a follower");
        for other in cluster.ids().into_iter().filter(|id| *id != alone) {
            cluster.network()?.set(alone, other, NetworkConditions::cut());
            cluster.network()?.set(other, alone, NetworkConditions::cut());
        }
        wait_until_reported(&cluster, &format!("member {alone} does not follow the leader")).await?;
        prometheus.wait_until("QuorateMemberWithoutQuorum", true).await;
        cluster.clear_faults(&[])?;
        prometheus.wait_until("QuorateMemberWithoutQuorum", false).await;
        wait_until_healthy(&cluster).await?;

        let ballast = fill(&cluster.member(alone).data_dir)?;
        wait_until_reported(&cluster, &format!("member {alone}: its disk has")).await?;
        prometheus.wait_until("QuorateDiskNearlyFull", true).await;
        std::fs::remove_file(ballast)?;
        prometheus.wait_until("QuorateDiskNearlyFull", false).await;
        wait_until_healthy(&cluster).await
    })
}

/// Waits until the member with the client address `client` has written a checkpoint of its state machine to
/// disk.
async fn wait_until_checkpointed(client: &str) {
    let has_checkpoint = async || status(client).await.is_ok_and(|status| status.checkpoint_index > 0);
    wait_until("the member writes a checkpoint", has_checkpoint).await;
}

/// Simulates disk corruption or a bug: adds a znode to the state machine checkpoint in a stopped member's
/// data directory. The member's state then differs from that of the other members.
fn corrupt_checkpoint(data_dir: &Path) -> Result<(), CheckpointError> {
    let target = data_dir.join("checkpoint");
    let store = SledCheckpoints::open(&target)?;
    let (mut state, mut meta) = load_state(&store, &target, 0)?.expect("the member has written a checkpoint");
    let create =
        Create { path: "/false".into(), data: None, acl: AclEntry::open(), mode: CreateMode::Persistent };
    let change =
        Change { origin: Origin::Internal, identities: [].into(), operation: Operation::Create(create) };
    state.apply(&EntryHeader::default(), &change);
    (meta.zxid, meta.digest) = (state.zxid(), state.digest());
    store_state(&store, &state, &meta)
}

#[test]
#[ignore = "slow; needs Prometheus"]
fn a_diverged_member_is_reported_and_fires_its_alert() -> Result<(), Failure> {
    run_local(async {
        let directory = tempfile::tempdir()?;
        let mut cluster = Cluster::start(Options::members(3).flag("--checkpoint-seconds", 1)).await?;
        let prometheus = Prometheus::start(&cluster, directory.path())?;
        let leader = cluster.leader().await?;
        let follower =
            cluster.ids().into_iter().find(|id| *id != leader).expect("the cluster has a follower");
        wait_until_checkpointed(&cluster.member(follower).client).await;
        cluster.kill(follower)?;
        corrupt_checkpoint(&cluster.member(follower).data_dir).expect("the checkpoint is writable");
        cluster.launch(follower)?;
        let differs = format!("member {follower} holds data that differs from the majority");
        wait_until_reported(&cluster, &differs).await?;
        // Repeat the digest comparison until the alert fires. Prometheus may not have scraped the member
        // before the first comparison.
        let began = Instant::now();
        while !prometheus.fires("QuorateMembersDiffer").await {
            assert!(began.elapsed() < TIMEOUT, "the QuorateMembersDiffer alert did not fire");
            wait_until_reported(&cluster, &differs).await?;
        }
        // The leader would stop the diverged member within a minute. Kill it now instead.
        cluster.kill(follower)?;
        prometheus.wait_until("QuorateMembersDiffer", false).await;
        Ok(())
    })
}
