//! This disk's latest start, in a file of its own: `<data-dir>/starts`.
//!
//! A directory that was put back from an older copy has forgotten votes and acknowledged entries, and later starts,
//! too: that is how the other members notice (see `quorate_consensus::peer_table`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::cluster::Start;

use crate::files::{self, Files};

const NAME: &str = "starts";
const FORMAT: &str = "quorate starts 1";

/// What the file says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Starts {
    /// The latest start that is counted; 0 before the first.
    Latest(Start),
    /// An initial member has bootstrapped on this disk, and has not counted its first start yet.
    Anew,
    /// The disk was found to be turned back: the cluster knew of this start.
    TurnedBack {
        /// The latest start that the cluster knew.
        known: u64,
    },
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StartsFileError {
    /// The disk refused.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// It is not what was written.
    #[error(
        "{} is damaged. It tells the other members whether this disk is the latest; without it, replace the member: \
         quorate cluster replace", path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
    },
}

/// The file on one member's disk.
#[derive(Clone)]
pub struct StartsFile {
    files: Arc<dyn Files>,
    path: PathBuf,
}

impl StartsFile {
    /// In this data directory.
    pub fn new(files: Arc<dyn Files>, directory: &Path) -> StartsFile {
        StartsFile { files, path: directory.join(NAME) }
    }

    /// The data directory.
    pub fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Reads it. Without a file the disk was never counted.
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

    /// Writes it: whole and durable, or not at all.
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

/// Reads the file's text; `None` if it is damaged.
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
    fn what_was_written_is_read_and_damage_is_noticed() {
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
