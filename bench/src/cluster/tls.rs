//! Certificates for a cluster whose ports all require TLS, and for its clients.
//!
//! The benchmark configures its clients with nothing but a list of endpoints. To locate the clients'
//! certificates, each endpoint has the directory as its URL fragment: `https://127.0.0.1:7400#/tmp/…`.

use std::path::Path;

use quorate::ClientBuilder;
use quorate::tls::TlsFiles;
use quorate_ca::{CertificateAuthority, Owner};

use super::{MEMBERS, Plan};
use crate::failure::Outcome;

const DAYS: u32 = 1;

/// Issues certificates and configures the members to require TLS on client and peer ports.
pub(super) fn with_certificates(mut plans: Vec<Plan>, dir: &Path) -> Outcome<Vec<Plan>> {
    let (authority, ca_files) = CertificateAuthority::create("bench", DAYS)?;
    let ca = dir.join("ca.pem");
    std::fs::write(&ca, ca_files.certificate)?;
    let hosts = || vec!["127.0.0.1".to_owned()];
    let files = |name: &str| (dir.join(format!("{name}.pem")), dir.join(format!("{name}-key.pem")));
    let (certificate, key) = files("client");
    authority.issue(&Owner::Client("bench".into()), DAYS)?.write(&certificate, &key)?;
    for (id, plan) in (1..=MEMBERS as u64).zip(&mut plans) {
        let (certificate, key) = files(&id.to_string());
        let owner = Owner::Member { cluster: "quorate".into(), id, hosts: hosts() };
        authority.issue(&owner, DAYS)?.write(&certificate, &key)?;
        for (flag, file) in
            [("--tls-certificate", certificate), ("--tls-key", key), ("--tls-client-ca", ca.clone())]
        {
            plan.arguments.extend([flag.to_owned(), file.display().to_string()]);
        }
        for flag in ["--client-tls", "--peer-tls"] {
            plan.arguments.extend([flag.to_owned(), "required".to_owned()]);
        }
        plan.endpoint = format!("https://{}#{}", plan.endpoint, dir.display());
    }
    Ok(plans)
}

/// Returns a client builder for `endpoints`. An endpoint of the form `ADDRESS#DIR` enables TLS with the
/// certificates in the directory `DIR`.
pub fn client(endpoints: &[String]) -> ClientBuilder {
    let addresses =
        endpoints.iter().map(|endpoint| endpoint.split('#').next().unwrap_or_default().to_owned());
    let builder = ClientBuilder::default().endpoints(addresses.collect::<Vec<_>>());
    match endpoints.iter().find_map(|endpoint| endpoint.split_once('#')) {
        Some((_, dir)) => {
            let dir = Path::new(dir);
            let files = TlsFiles::new().ca_certificate(dir.join("ca.pem"));
            builder.tls_files(files.certificate(dir.join("client.pem"), dir.join("client-key.pem")))
        }
        None => builder,
    }
}
