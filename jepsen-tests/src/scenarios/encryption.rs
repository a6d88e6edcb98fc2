//! Switches the members from plaintext to TLS and back, one by one, while plaintext and TLS clients write. In
//! between, the certificates and the CA are rotated on disk.
//!
//! No acknowledged write may be lost, and no call of a TLS client may fail.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use quorate::Client;
use quorate::tls::TlsFiles;
use quorate_ca::{CaError, CertificateAuthority, Owner, Pair};
use tokio::time::{Instant, sleep};

use super::failover::wait_for_successes;
use super::load::Load;
use super::{Failure, Measured, STEP_TIMEOUT, ensure, with_timeout};
use crate::cluster::{Cluster, Options};
use crate::history::Recorder;

const MEMBERS: u64 = 3;
/// The number of successful writes to wait for before each member restart.
const WRITES_PER_STEP: u64 = 20;
/// The time to wait for new certificates to take effect. Members reload the files every ten seconds.
const RELOAD_DELAY: Duration = Duration::from_secs(12);
const DAYS: u32 = 1;

/// Runs the scenario. `seed` determines the order of the restarts.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run(seed: u64) -> Result<Measured, Failure> {
    let mut random = fastrand::Rng::with_seed(seed);
    let directory = tempfile::tempdir()?;
    let files = Files { directory: directory.path().to_owned() };
    let (first, first_own) = ca("first")?;
    files.put("ca.pem", &first_own.certificate)?;
    files.certify(&first)?;
    let options = Options::members(MEMBERS)
        .flag("--tls-certificate", files.path("member.pem").display())
        .flag("--tls-key", files.path("member.pem").display())
        .flag("--tls-client-ca", files.path("ca.pem").display())
        .flag("--client-tls", "both")
        .flag("--peer-tls", "off");
    let mut cluster = Cluster::start(options).await?;
    let recorder = Recorder::start(None)?;
    let load = Load::start(&cluster, &recorder, 2).await?;
    let encrypted = Encrypted::start(&cluster, &files);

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
            rotate_ca(&files, &first_own).await?;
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
async fn rotate_ca(files: &Files, old: &Pair) -> Result<(), Failure> {
    let (second, second_own) = ca("second")?;
    files.put("ca.pem", &format!("{}{}", old.certificate, second_own.certificate))?;
    sleep(RELOAD_DELAY).await;
    files.certify(&second)?;
    sleep(RELOAD_DELAY).await;
    files.put("ca.pem", &second_own.certificate)?;
    sleep(RELOAD_DELAY).await;
    Ok(())
}

fn ca(name: &str) -> Result<(CertificateAuthority, Pair), Failure> {
    CertificateAuthority::create(name, DAYS).map_err(broken)
}

fn broken(error: CaError) -> Failure {
    Failure::Broken(error.to_string())
}

/// The directory with the certificate files, which all members share.
#[derive(Clone, Debug)]
struct Files {
    directory: PathBuf,
}

impl Files {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Replaces a file atomically, so that no reader sees a partial write.
    fn put(&self, name: &str, contents: &str) -> Result<(), Failure> {
        let new = self.path("new");
        std::fs::write(&new, contents)?;
        Ok(std::fs::rename(&new, self.path(name))?)
    }

    /// Issues new certificates for the members and the client. Each certificate is stored in one file with
    /// its private key, so that the two are replaced atomically.
    fn certify(&self, ca: &CertificateAuthority) -> Result<(), Failure> {
        let hosts = vec!["127.0.0.1".to_owned()];
        let member = Owner::Member { cluster: "quorate".into(), id: 1, hosts };
        for (name, owner) in [("member", member), ("client", Owner::Client("load".into()))] {
            let pair = ca.issue(&owner, DAYS).map_err(broken)?;
            self.put(&format!("{name}.pem"), &format!("{}{}", pair.certificate, pair.key))?;
        }
        Ok(())
    }

    fn tls(&self) -> TlsFiles {
        let own = self.path("client.pem");
        TlsFiles::new().ca_certificate(self.path("ca.pem")).certificate(&own, &own)
    }
}

/// A TLS client that writes continuously and reconnects every second.
struct Encrypted {
    stop: Rc<Cell<bool>>,
    writer: tokio::task::JoinHandle<Result<u64, Failure>>,
}

impl Encrypted {
    fn start(cluster: &Cluster, files: &Files) -> Encrypted {
        let stop = Rc::new(Cell::new(false));
        let endpoints = cluster.endpoints();
        let writer = tokio::task::spawn_local(write(endpoints, files.tls(), stop.clone()));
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
