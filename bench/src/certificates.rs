//! Issues the certificates of a cluster whose ports all require TLS.

use std::path::Path;

use quorate_ca::{CertificateAuthority, Owner};

use crate::failure::Outcome;

const DAYS: u32 = 1;

/// Writes `ca.pem`, and `NAME.pem` with `NAME-key.pem` for `client` and for each member's id.
pub fn issue(directory: &Path, members: u64) -> Outcome<()> {
    let (authority, ca_files) = CertificateAuthority::create("bench", DAYS)?;
    std::fs::write(directory.join("ca.pem"), ca_files.certificate)?;
    let write = |name: &str, owner: Owner| {
        let certificate = directory.join(format!("{name}.pem"));
        authority.issue(&owner, DAYS)?.write(&certificate, &directory.join(format!("{name}-key.pem")))?;
        Outcome::Ok(())
    };
    for id in 1..=members {
        let hosts = vec!["127.0.0.1".to_owned()];
        write(&id.to_string(), Owner::Member { cluster: "quorate".into(), id, hosts })?;
    }
    write("client", Owner::Client("bench".into()))
}
