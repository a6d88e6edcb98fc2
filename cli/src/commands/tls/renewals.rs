//! Remembers which certificate each renewal has replaced. Both stay valid, so a revocation of one concerns the other.
//!
//! For each renewal, the CA's directory has the old certificate in `replaced/HASH.pem`, named after the new certificate.
//! Since release 0.9.0, it also has the new one in `renewed/HASH.pem`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_core::access::accounts::fingerprint;
use quorate_core::text::human::hex;

use crate::failure::Outcome;
use crate::values::read_text;

const REPLACED: &str = "replaced";
const RENEWED: &str = "renewed";
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// Records that the certificate in the PEM text `new` replaces the one in `old`.
pub(super) fn record(directory: &Path, old: &str, new: &str) -> io::Result<()> {
    for (folder, text) in [(REPLACED, old), (RENEWED, new)] {
        fs::create_dir_all(directory.join(folder))?;
        // The text may also have a private key, which must not be copied.
        let certificate = format!("{BEGIN}{}{END}\n", first_certificate(text));
        fs::write(directory.join(folder).join(record_name(new)), certificate)?;
    }
    Ok(())
}

/// Returns the files of the certificates that the one in `file` has replaced, newest first.
pub(super) fn predecessors(directory: &Path, file: &Path) -> Outcome<Vec<PathBuf>> {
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

/// Returns the latest certificates that have replaced those in `files`, directly or through further renewals. Each is
/// given by its file in `renewed`, which does not exist if release 0.8.0 has made the renewal.
pub(super) fn successors(directory: &Path, files: &[PathBuf]) -> Outcome<Vec<PathBuf>> {
    // Copies of one certificate may each have been renewed.
    let mut renewals = BTreeMap::<String, Vec<String>>::new();
    if directory.join(REPLACED).try_exists()? {
        for record in fs::read_dir(directory.join(REPLACED))? {
            let record = record?;
            if record.path().extension().is_some_and(|extension| extension == "pem") {
                let old = record_name(&read_text(&record.path())?);
                renewals.entry(old).or_default().push(record.file_name().to_string_lossy().into_owned());
            }
        }
    }
    let given = files.iter().map(|file| Ok(record_name(&read_text(file)?)));
    let mut seen = given.collect::<Outcome<BTreeSet<String>>>()?;
    let mut pending = Vec::from_iter(seen.iter().cloned());
    let mut latest = Vec::new();
    while let Some(old) = pending.pop() {
        for new in renewals.get(&old).into_iter().flatten().filter(|new| seen.insert((*new).clone())) {
            if renewals.contains_key(new) {
                pending.push(new.clone());
            } else {
                latest.push(directory.join(RENEWED).join(new));
            }
        }
    }
    Ok(latest)
}

fn record_path(directory: &Path, successor: &str) -> PathBuf {
    directory.join(REPLACED).join(record_name(successor))
}

fn record_name(certificate: &str) -> String {
    let encoded: String = first_certificate(certificate).split_whitespace().collect();
    format!("{}.pem", hex(&fingerprint(&[encoded.as_bytes()])[..16]))
}

fn first_certificate(pem: &str) -> &str {
    pem.split_once(BEGIN).and_then(|(_, rest)| rest.split_once(END)).map_or("", |(encoded, _)| encoded)
}
