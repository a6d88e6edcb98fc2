//! The member's boot counter, stored in `<data-dir>/starts`.
//!
//! A data directory restored from an older copy has lost votes and acknowledged entries. Its boot counter is
//! also too low, which is how the other members detect the rollback (see `quorate_consensus::peer_table`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::cluster::Start;

use crate::files::{self, Files};

const NAME: &str = "starts";
const FORMAT: &str = "quorate starts 1";

/// The contents of the boot counter file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Starts {
    /// The most recent boot. Its number is 0 before the first boot.
    Latest(Start),
    /// An initial member has bootstrapped in this directory and has not counted its first boot yet.
    Anew,
    /// The data directory was rolled back: the cluster knew of a later boot.
    TurnedBack {
        /// The highest boot number known to the cluster.
        known: u64,
    },
}

/// An error while reading or writing the boot counter file.
#[derive(Debug, thiserror::Error)]
pub enum StartsFileError {
    /// An I/O operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is corrupt.
    #[error(
        "{} is damaged. Without this boot counter, the other members cannot verify that the data directory is up \
         to date. Replace the member with `quorate cluster replace`", path.display()
    )]
    Damaged {
        /// The path of the file.
        path: PathBuf,
    },
}

/// A handle to a member's boot counter file.
#[derive(Clone)]
pub struct StartsFile {
    files: Arc<dyn Files>,
    path: PathBuf,
}

impl StartsFile {
    /// Returns a handle to the file in the data directory `directory`.
    pub fn new(files: Arc<dyn Files>, directory: &Path) -> StartsFile {
        StartsFile { files, path: directory.join(NAME) }
    }

    /// Returns the data directory.
    pub fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Reads the boot counter. A missing file means that no boot has been counted yet.
    pub fn read(&self) -> Result<Starts, StartsFileError> {
        match files::read_whole(self.files.as_ref(), &self.path) {
            Ok(bytes) => std::str::from_utf8(&bytes)
                .ok()
                .and_then(parse)
                .ok_or_else(|| StartsFileError::Damaged { path: self.path.clone() }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Starts::Latest(Start::default())),
            Err(source) => Err(StartsFileError::Io { path: self.path.clone(), source }),
        }
    }

    /// Writes the boot counter atomically and durably.
    pub fn write(&self, starts: Starts) -> Result<(), StartsFileError> {
        files::replace_whole(self.files.as_ref(), &self.path, show(starts).as_bytes())
            .map_err(|source| StartsFileError::Io { path: self.path.clone(), source })
    }
}

fn show(starts: Starts) -> String {
    let line = match starts {
        Starts::Latest(Start { number, mark }) => format!("latest {number} {mark:016x}"),
        Starts::Anew => "anew".to_owned(),
        Starts::TurnedBack { known } => format!("turned-back {known}"),
    };
    let body = format!("{FORMAT}\n{line}\n");
    format!("{body}sum {:08x}\n", crc32fast::hash(body.as_bytes()))
}

/// Parses the file's text. Returns `None` if it is corrupt.
pub fn parse(text: &str) -> Option<Starts> {
    let line = text.lines().nth(1)?;
    let starts = match line.split_once(' ') {
        None if line == "anew" => Starts::Anew,
        Some(("latest", start)) => {
            let (number, mark) = start.split_once(' ')?;
            Starts::Latest(Start { number: number.parse().ok()?, mark: u64::from_str_radix(mark, 16).ok()? })
        }
        Some(("turned-back", known)) => Starts::TurnedBack { known: known.parse().ok()? },
        _ => return None,
    };
    (show(starts) == text).then_some(starts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_counter_round_trips_and_corruption_is_detected() {
        for starts in
            [Starts::Latest(Start { number: 12, mark: 7 }), Starts::Anew, Starts::TurnedBack { known: 3 }]
        {
            let text = show(starts);
            assert_eq!(parse(&text), Some(starts));
            for index in 0..text.len() {
                let mut bytes = text.clone().into_bytes();
                bytes[index] ^= 1;
                assert_eq!(std::str::from_utf8(&bytes).ok().and_then(parse), None, "byte {index}");
            }
        }
    }
}
