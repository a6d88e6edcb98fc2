//! The member's boot counter, stored in `<data-dir>/starts`.
//!
//! A data directory that was restored from an older copy has lost votes and acknowledged entries. Its boot
//! counter is also lower than the value that the other members remember, which is how they detect the
//! rollback (see `quorate_consensus::peers::table`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_core::cluster::Boot;

use crate::files::{self, Files};

const NAME: &str = "starts";
const FORMAT: &str = "quorate starts 1";

/// The contents of the boot counter file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootCounter {
    /// The most recent boot. Its number is 0 before the first boot.
    Latest(Boot),
    /// The data directory was just created while the cluster was being bootstrapped, and no boot has been
    /// recorded in it yet.
    Bootstrapped,
    /// The data directory was restored from an older copy: the other members remember a higher boot number.
    RolledBack {
        /// The highest boot number known to the cluster.
        known: u64,
    },
}

/// An error while reading or writing the boot counter file.
#[derive(Debug, thiserror::Error)]
pub enum BootCounterFileError {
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
         to date. Replace the member with `quorate cluster replace`, or with peers `quorate cluster reconcile`",
        path.display()
    )]
    Damaged {
        /// The path of the file.
        path: PathBuf,
    },
}

/// A handle to a member's boot counter file.
#[derive(Clone)]
pub struct BootCounterFile {
    files: Arc<dyn Files>,
    path: PathBuf,
    /// What this process has last written.
    written: Arc<Mutex<Option<BootCounter>>>,
}

impl BootCounterFile {
    /// Returns a handle to the file in the data directory `directory`.
    pub fn new(files: Arc<dyn Files>, directory: &Path) -> BootCounterFile {
        BootCounterFile { files, path: directory.join(NAME), written: Arc::default() }
    }

    /// Returns the data directory.
    pub fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the boot counter. A missing file means that no boot has been counted yet.
    pub fn read(&self) -> Result<BootCounter, BootCounterFileError> {
        Ok(self.read_if_exists()?.unwrap_or(BootCounter::Latest(Boot::default())))
    }

    /// Reads the boot counter. Returns `None` if the file is missing.
    pub fn read_if_exists(&self) -> Result<Option<BootCounter>, BootCounterFileError> {
        match files::read_whole(self.files.as_ref(), &self.path) {
            Ok(bytes) => std::str::from_utf8(&bytes)
                .ok()
                .and_then(parse)
                .map(Some)
                .ok_or_else(|| BootCounterFileError::Damaged { path: self.path.clone() }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(BootCounterFileError::Io { path: self.path.clone(), source }),
        }
    }

    /// Writes the boot counter atomically and durably.
    pub fn write(&self, counter: BootCounter) -> Result<(), BootCounterFileError> {
        let mut written = self.written.lock();
        self.store(*written.insert(counter))
    }

    /// Rewrites the file if it differs from what this process has written, and then returns its path.
    pub fn repair(&self) -> Result<Option<PathBuf>, BootCounterFileError> {
        let written = self.written.lock();
        match (*written, self.read()) {
            (_, Err(error @ BootCounterFileError::Io { .. })) => Err(error),
            (Some(counter), stored) if stored.as_ref().ok() != Some(&counter) => {
                self.store(counter).map(|()| Some(self.path.clone()))
            }
            _ => Ok(None),
        }
    }

    fn store(&self, counter: BootCounter) -> Result<(), BootCounterFileError> {
        files::replace_whole(self.files.as_ref(), &self.path, show(counter).as_bytes())
            .map_err(|source| BootCounterFileError::Io { path: self.path.clone(), source })
    }
}

fn show(counter: BootCounter) -> String {
    let line = match counter {
        BootCounter::Latest(Boot { number, mark }) => format!("latest {number} {mark:016x}"),
        BootCounter::Bootstrapped => "anew".to_owned(),
        BootCounter::RolledBack { known } => format!("turned-back {known}"),
    };
    let body = format!("{FORMAT}\n{line}\n");
    format!("{body}sum {:08x}\n", crc32fast::hash(body.as_bytes()))
}

/// Parses the file's text. Returns `None` if it is corrupt.
pub fn parse(text: &str) -> Option<BootCounter> {
    let line = text.lines().nth(1)?;
    let counter = match line.split_once(' ') {
        None if line == "anew" => BootCounter::Bootstrapped,
        Some(("latest", start)) => {
            let (number, mark) = start.split_once(' ')?;
            BootCounter::Latest(Boot {
                number: number.parse().ok()?,
                mark: u64::from_str_radix(mark, 16).ok()?,
            })
        }
        Some(("turned-back", known)) => BootCounter::RolledBack { known: known.parse().ok()? },
        _ => return None,
    };
    (show(counter) == text).then_some(counter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_counter_round_trips_and_corruption_is_detected() {
        for counter in [
            BootCounter::Latest(Boot { number: 12, mark: 7 }),
            BootCounter::Bootstrapped,
            BootCounter::RolledBack { known: 3 },
        ] {
            let text = show(counter);
            assert_eq!(parse(&text), Some(counter));
            for index in 0..text.len() {
                let mut bytes = text.clone().into_bytes();
                bytes[index] ^= 1;
                assert_eq!(
                    std::str::from_utf8(&bytes).ok().and_then(parse),
                    None,
                    "corruption of byte {index} was not detected"
                );
            }
        }
    }
}
