//! The member's incarnation id and its cluster's bootstrap record, stored in `<data-dir>/founding`.
//!
//! The file is written when an empty directory is first used, and again once the member is allowed to
//! participate in Raft. It is text, so that an operator can read it. The last line is a checksum of the
//! preceding lines.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::files::{self, Files};

/// An incarnation id: a random number generated when an empty data directory is first used.
pub type IncarnationId = u128;

/// The bootstrap file's name.
pub const NAME: &str = "founding";
const FORMAT: &str = "quorate founding 1";
const GENERATION: &str = "generation=";

/// The contents of the bootstrap file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BootstrapRecord {
    /// The cluster's id.
    pub cluster: u128,
    /// The id of the member that owns this data directory.
    pub id: u64,
    /// The incarnation id of this data directory.
    pub incarnation_id: IncarnationId,
    /// The incarnation ids of the cluster's initial members, by member id. An incarnation id is a random
    /// number that identifies a data directory. The map is empty until this member is admitted to the Raft
    /// group.
    pub incarnation_ids: BTreeMap<u64, IncarnationId>,
    /// Whether this member may participate in Raft.
    pub is_member: bool,
    /// Set while this member may lack entries that it has acknowledged. The marker is in this file so that it
    /// cannot be lost without the member's identity, and so that releases without repairs reject the directory.
    pub is_repairing: bool,
    /// The generation of the member's files, which their [owner files](crate::owner_file) repeat. It is 0 until the
    /// member has both those and a vote file, and 1 from then on. Each repair from the peers raises it.
    pub generation: u64,
}

/// An error while reading or writing the bootstrap file.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapFileError {
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is corrupt.
    #[error(
        "{path}: line {line} is damaged. This file records whether the member may vote. Replace the member (quorate \
         cluster replace, or with peers: quorate cluster reconcile), or restore a copy of the whole data directory \
         taken after the member last stopped"
    )]
    Damaged {
        /// The path of the file.
        path: PathBuf,
        /// The number of the first invalid line.
        line: usize,
    },
}

/// Reads the bootstrap file. Returns `None` if it does not exist.
pub fn read(files: &dyn Files, directory: &Path) -> Result<Option<BootstrapRecord>, BootstrapFileError> {
    let path = directory.join(NAME);
    match files::read_whole(files, &path) {
        Ok(bytes) => {
            // Report invalid UTF-8 as corruption in line 1.
            let parsed = std::str::from_utf8(&bytes).map_err(|_| 1).and_then(parse);
            parsed.map(Some).map_err(|line| BootstrapFileError::Damaged { path, line })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(BootstrapFileError::Io { path, source }),
    }
}

/// Writes the bootstrap file atomically and durably.
pub fn write(
    files: &dyn Files,
    directory: &Path,
    record: &BootstrapRecord,
) -> Result<(), BootstrapFileError> {
    let path = directory.join(NAME);
    let written = files::create_durable_directory(files, directory)
        .and_then(|()| files::replace_whole(files, &path, show(record).as_bytes()));
    written.map_err(|source| BootstrapFileError::Io { path, source })
}

fn show(record: &BootstrapRecord) -> String {
    let mut text = format!(
        "{FORMAT}\ncluster {:032x}\nid {}\nmember {}\nbirth {:032x}",
        record.cluster, record.id, record.is_member, record.incarnation_id
    );
    // Release 0.5.0 rejects unknown lines, but ignores further words on a line.
    if record.generation > 0 {
        text.push_str(&format!(" {GENERATION}{}", record.generation));
    }
    text.push('\n');
    for (member, incarnation_id) in &record.incarnation_ids {
        text.push_str(&format!("founder {member} {incarnation_id:032x}\n"));
    }
    if record.is_repairing {
        text.push_str("repair-fetching\n");
    }
    let sum = crc32fast::hash(text.as_bytes());
    text.push_str(&format!("sum {sum:08x}\n"));
    text
}

/// Parses the file's text. On failure, returns the number of the first invalid line.
pub fn parse(text: &str) -> Result<BootstrapRecord, usize> {
    let lines = text.lines().count();
    let (body, sum) = text.trim_end_matches('\n').rsplit_once('\n').ok_or(1_usize)?;
    let body = &text[..body.len() + 1];
    let expected = sum.strip_prefix("sum ").and_then(|sum| u32::from_str_radix(sum, 16).ok());
    if expected != Some(crc32fast::hash(body.as_bytes())) {
        return Err(lines);
    }
    let mut record = BootstrapRecord::default();
    for (index, line) in body.lines().enumerate() {
        let mut words = line.split(' ');
        let (name, mut word) = (words.next(), || words.next().ok_or(index + 1));
        match (name, index) {
            (_, 0) if line == FORMAT => {}
            (Some("cluster"), 1) => record.cluster = hex(word()?).ok_or(index + 1)?,
            (Some("id"), 2) => record.id = word()?.parse().map_err(|_| index + 1)?,
            (Some("member"), 3) => record.is_member = word()?.parse().map_err(|_| index + 1)?,
            (Some("birth"), 4) => {
                record.incarnation_id = hex(word()?).ok_or(index + 1)?;
                if let Some(number) = word().ok().and_then(|word| word.strip_prefix(GENERATION)) {
                    record.generation = number.parse().map_err(|_| index + 1)?;
                }
            }
            (Some("founder"), 5..) => {
                let member = word()?.parse().map_err(|_| index + 1)?;
                record.incarnation_ids.insert(member, hex(word()?).ok_or(index + 1)?);
            }
            // Release 0.5.0 writes `repair-moving` while it sets the log aside.
            (Some("repair-fetching" | "repair-moving"), 5..) => record.is_repairing = true,
            _ => return Err(index + 1),
        }
    }
    Ok(record)
}

fn hex(word: &str) -> Option<u128> {
    u128::from_str_radix(word, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> BootstrapRecord {
        let incarnation_ids = BTreeMap::from([(1, 7), (2, u128::MAX)]);
        BootstrapRecord {
            cluster: 0xabc,
            id: 1,
            incarnation_id: 7,
            incarnation_ids,
            is_member: true,
            is_repairing: true,
            generation: 2,
        }
    }

    #[test]
    fn bootstrap_record_round_trips() {
        assert_eq!(parse(&show(&record())), Ok(record()));
    }

    #[test]
    fn every_corrupt_byte_is_detected() {
        let text = show(&record());
        for index in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[index] ^= 1;
            if let Ok(damaged) = String::from_utf8(bytes) {
                assert!(parse(&damaged).is_err(), "corruption of byte {index} was not detected: {damaged}");
            }
        }
        for length in 0..text.len() - 1 {
            assert!(parse(&text[..length]).is_err(), "truncation to {length} bytes was not detected");
        }
    }
}
