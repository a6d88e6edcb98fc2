//! The file `OWNER`, which ties the log's and the checkpoint's directory to their data directory.
//!
//! Either directory may be a volume of its own, so a member can find it replaced by another member's, or by its own
//! from before a repair. Such files are intact, yet they lack entries that this member has acknowledged.

use std::io;
use std::path::{Path, PathBuf};

use crate::bootstrap_file::{BootstrapRecord, IncarnationId};
use crate::files::{self, Files};

/// The file's name.
pub const NAME: &str = "OWNER";
const FORMAT: &str = "quorate owner 1";

/// The contents of an owner file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The member's id.
    pub member: u64,
    /// The incarnation id of its data directory.
    pub incarnation_id: IncarnationId,
    /// The [generation](BootstrapRecord::generation) of the files.
    pub generation: u64,
}

/// An error while reading or writing an owner file.
#[derive(Debug, thiserror::Error)]
pub enum OwnerFileError {
    /// An I/O operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is corrupt.
    #[error("{} is damaged", path.display())]
    Damaged {
        /// The path of the file.
        path: PathBuf,
    },
}

impl Owner {
    /// Returns the owner that the files of the member with this `record` must have.
    pub fn of(record: &BootstrapRecord) -> Owner {
        // Generation 0 has the owner files of generation 1, so that a member gets there by changing one file.
        Owner {
            member: record.id,
            incarnation_id: record.incarnation_id,
            generation: record.generation.max(1),
        }
    }

    /// Reads the owner file in `directory`. Returns `None` if it does not exist.
    pub fn read(files: &dyn Files, directory: &Path) -> Result<Option<Owner>, OwnerFileError> {
        let path = directory.join(NAME);
        match files::read_whole(files, &path) {
            Ok(bytes) => Owner::parse(&bytes).map(Some).ok_or(OwnerFileError::Damaged { path }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(OwnerFileError::Io { path, source }),
        }
    }

    /// Durably makes this the owner of `directory`, which is created if necessary.
    pub fn write(self, files: &dyn Files, directory: &Path) -> Result<(), OwnerFileError> {
        if Owner::read(files, directory).is_ok_and(|stored| stored == Some(self)) {
            return Ok(());
        }
        let path = directory.join(NAME);
        files::create_durable_directory(files, directory)
            .and_then(|()| files::replace_whole(files, &path, self.show().as_bytes()))
            .map_err(|source| OwnerFileError::Io { path, source })
    }

    fn show(self) -> String {
        let Owner { member, incarnation_id, generation } = self;
        let body =
            format!("{FORMAT}\nid {member}\nincarnation {incarnation_id:032x}\ngeneration {generation}\n");
        format!("{body}sum {:08x}\n", crc32fast::hash(body.as_bytes()))
    }

    fn parse(bytes: &[u8]) -> Option<Owner> {
        let text = std::str::from_utf8(bytes).ok()?;
        let value = |name| text.lines().find_map(|line| line.strip_prefix(name));
        let owner = Owner {
            member: value("id ")?.parse().ok()?,
            incarnation_id: u128::from_str_radix(value("incarnation ")?, 16).ok()?,
            generation: value("generation ")?.parse().ok()?,
        };
        (owner.show() == text).then_some(owner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_round_trips_and_corruption_is_detected() {
        let owner = Owner { member: 3, incarnation_id: u128::MAX / 7, generation: 12 };
        let bytes = owner.show().into_bytes();
        assert_eq!(Owner::parse(&bytes), Some(owner));
        for index in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[index] ^= 1;
            assert_eq!(Owner::parse(&damaged), None, "byte {index}");
        }
    }
}
