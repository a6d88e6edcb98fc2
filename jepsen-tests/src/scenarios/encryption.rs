//! Switches the members from plaintext to TLS and back, one by one, while plaintext and TLS clients write. In
//! between, the certificates and the CA are rotated on disk.
//!
//! No acknowledged write may be lost, and no call of a TLS client may fail.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::Client;
use quorate::tls::TlsFiles;
use tokio::time::{Instant, sleep};

use super::failover::wait_for_successes;
use super::load::Load;
use super::{Failure, Measured, STEP_TIMEOUT, ensure, with_timeout};
use crate::cluster::{Certificates, Cluster, Options};
use crate::history::Recorder;

const MEMBERS: u64 = 3;
/// The number of successful writes to wait for before each member restart.
const WRITES_PER_STEP: u64 = 20;
/// The time to wait for new certificates to take effect. Members reload the files every ten seconds.
const RELOAD_DELAY: Duration = Duration::from_secs(12);

/// Runs the scenario. `seed` determines the order of the restarts.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run(seed: u64) -> Result<Measured, Failure> {
    let mut random = fastrand::Rng::with_seed(seed);
    let directory = tempfile::tempdir()?;
    let first = Certificates::new("first", directory.path())?;
    let options = Options { flags: first.flags(), ..Options::members(MEMBERS) };
    let mut cluster = Cluster::prepare(options.flag("--peer-tls", "off"))?;
    let hosts: Vec<String> = (1..=MEMBERS).map(|id| cluster.host(id)).collect();
    first.trust(None)?;
    first.issue(hosts.clone())?;
    cluster.launch_all().await?;
    let recorder = Recorder::start(None)?;
    let load = Load::start(&cluster, &recorder, 2).await?;
    let encrypted = Encrypted::start(&cluster, first.client());

    let mut measured = Measured::default();
    for mode in ["both", "required", "both", "off"] {
        cluster.set_flag("--peer-tls", mode);
        let mut order = cluster.ids();
        random.shuffle(&mut order);
        for id in order {
            wait_for_successes(&recorder, WRITES_PER_STEP).await?;
            cluster.terminate(id, STEP_TIMEOUT).await?;
            cluster.restart(id).await?;
        }
        wait_for_successes(&recorder, WRITES_PER_STEP).await?;
        if mode == "required" {
            rotate_ca(&first, &Certificates::new("second", directory.path())?, &hosts).await?;
            measured.note("the certificates and the CA were rotated without a restart");
        }
    }
    let calls = encrypted.finish().await?;
    measured.note(format!("{calls} calls of a TLS client, none failed"));
    measured.0.extend(load.finish(&cluster).await?.0);
    cluster.wait_digests_agree(STEP_TIMEOUT).await?;
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}

/// Rotates the CA without downtime: trusts both CAs, reissues the certificates, then removes the old CA.
async fn rotate_ca(old: &Certificates, new: &Certificates, hosts: &[String]) -> Result<(), Failure> {
    old.trust(Some(new))?;
    sleep(RELOAD_DELAY).await;
    new.issue(hosts.to_vec())?;
    sleep(RELOAD_DELAY).await;
    new.trust(None)?;
    sleep(RELOAD_DELAY).await;
    Ok(())
}

/// A TLS client that writes continuously and reconnects every second.
struct Encrypted {
    stop: Rc<Cell<bool>>,
    writer: tokio::task::JoinHandle<Result<u64, Failure>>,
}

impl Encrypted {
    fn start(cluster: &Cluster, files: TlsFiles) -> Encrypted {
        let stop = Rc::new(Cell::new(false));
        let endpoints = cluster.endpoints();
        let writer = tokio::task::spawn_local(write(endpoints, files, stop.clone()));
        Encrypted { stop, writer }
    }

    async fn finish(self) -> Result<u64, Failure> {
        self.stop.set(true);
        with_timeout("the TLS client to finish", self.writer)
            .await?
            .map_err(|error| Failure::Broken(format!("the TLS client panicked: {error}")))?
    }
}

async fn write(endpoints: Vec<String>, tls: TlsFiles, stop: Rc<Cell<bool>>) -> Result<u64, Failure> {
    let mut calls = 0;
    while !stop.get() {
        let client = Client::builder().endpoints(endpoints.clone()).tls_files(tls.clone()).connect().await?;
        client.ensure_path("/encrypted").await?;
        let connected = Instant::now();
        while connected.elapsed() < Duration::from_secs(1) {
            client.set("/encrypted", "x").await?;
            calls += 1;
            sleep(Duration::from_millis(20)).await;
        }
        client.close().await?;
    }
    Ok(calls)
}
