//! Keeps a copy of the revocation lists in force, so that a restart with an older `tls_crl` loses nothing.

use std::io;
use std::path::PathBuf;

use quorate_ca::revocation::Revocations;
use quorate_storage::files::{DiskFiles, replace_whole};

use super::files::{TlsError, at};

/// The file with the copy.
#[derive(Clone, Debug)]
pub struct RevocationRecord {
    /// Its path, in the data directory.
    pub path: PathBuf,
    /// Nothing is written until this file exists, because a member bootstraps only in an empty directory.
    pub after: PathBuf,
}

impl RevocationRecord {
    pub(super) fn read(&self) -> Result<Revocations, TlsError> {
        let decoded = match std::fs::read(&self.path) {
            Ok(bytes) => Revocations::decode(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Revocations::default()),
            Err(error) => Err(error.to_string()),
        };
        decoded.map_err(|reason| {
            at(&self.path, format!("{reason}; check that tls_crl is current, and delete this copy"))
        })
    }

    /// Replaces the copy. Returns false if it is too early for that.
    pub(super) fn write(&self, revocations: &Revocations) -> Result<bool, TlsError> {
        if !self.after.exists() {
            return Ok(false);
        }
        replace_whole(&DiskFiles, &self.path, &revocations.encode())
            .map(|()| true)
            .map_err(|error| at(&self.path, format!("cannot store the revocations: {error}")))
    }
}
