//! Remembers which certificate each renewal has replaced. That one stays valid, so a revocation must include it.
//!
//! The CA's directory has one file `replaced/HASH.pem` for each renewal, named after the new certificate.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_core::access::accounts::fingerprint;
use quorate_core::text::human::hex;

use crate::failure::Outcome;
use crate::values::read_text;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// Records that the certificate in the PEM text `new` replaces the one in `old`.
pub(super) fn record(directory: &Path, old: &str, new: &str) -> io::Result<()> {
    fs::create_dir_all(directory.join("replaced"))?;
    // The text may also have a private key, which must not be copied.
    fs::write(record_path(directory, new), format!("{BEGIN}{}{END}\n", first_certificate(old)))
}

/// Returns the files of the certificates that the one in `file` has replaced, newest first.
pub(super) fn of(directory: &Path, file: &Path) -> Outcome<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut next = record_path(directory, &read_text(file)?);
    // Releases up to 0.7.0 have kept only the last one, beside its successor.
    if !next.try_exists()? {
        next = file.with_added_extension("previous");
    }
    while next.try_exists()? && !found.contains(&next) {
        let earlier = record_path(directory, &read_text(&next)?);
        found.push(std::mem::replace(&mut next, earlier));
    }
    Ok(found)
}

fn record_path(directory: &Path, successor: &str) -> PathBuf {
    let encoded: String = first_certificate(successor).split_whitespace().collect();
    directory.join(format!("replaced/{}.pem", hex(&fingerprint(&[encoded.as_bytes()])[..16])))
}

fn first_certificate(pem: &str) -> &str {
    pem.split_once(BEGIN).and_then(|(_, rest)| rest.split_once(END)).map_or("", |(encoded, _)| encoded)
}
