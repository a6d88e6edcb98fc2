//! The MANIFEST file, which lists a checkpoint's sorted run files. A run file holds changes that override the
//! records in the checkpoint's sled database; see [`super::runs`].
//!
//! A large checkpoint is committed by atomically replacing the manifest. The manifest also names the sled
//! directory that its run files belong to. If a crash leaves behind a manifest for an older sled directory,
//! that manifest is ignored.

use std::io;
use std::ops::Range;
use std::path::Path;

use super::CheckpointMeta;
use super::database::sync_directory;
use super::error::CheckpointError;
use super::meta::MetaError;
use crate::files::{self, DiskFiles, Files};

/// The file name of the manifest.
pub const NAME: &str = "MANIFEST";
/// The version of the manifest format that this code reads and writes.
const VERSION: u32 = 1;

/// The contents of the MANIFEST file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The number of the `checkpoint-<number>` directory, which holds the sled database that this manifest
    /// belongs to.
    pub checkpoint: u64,
    /// The numbers of the sorted run files, whose changes override the records in the sled database.
    pub runs: Range<u32>,
    /// The checkpoint's metadata. It describes the state that results from applying the run files to the sled
    /// database.
    pub meta: CheckpointMeta,
}

impl Manifest {
    /// Reads the manifest in `directory`. Returns `None` if there is none.
    pub fn read(directory: &Path) -> Result<Option<Manifest>, CheckpointError> {
        let path = directory.join(NAME);
        match files::read_whole(&DiskFiles, &path) {
            Ok(bytes) => Manifest::decode(&path, &bytes).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(CheckpointError::io("read", &path)(error)),
        }
    }

    /// Replaces the manifest atomically and durably.
    pub fn write(&self, directory: &Path) -> Result<(), CheckpointError> {
        let path = directory.join(NAME);
        let mut bytes = VERSION.to_le_bytes().to_vec();
        bytes.extend_from_slice(&self.checkpoint.to_le_bytes());
        bytes.extend_from_slice(&self.runs.start.to_le_bytes());
        bytes.extend_from_slice(&self.runs.end.to_le_bytes());
        bytes.extend_from_slice(&self.meta.encode());
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        files::replace_whole(&DiskFiles, &path, &bytes).map_err(CheckpointError::io("write", &path))
    }

    /// Removes the manifest durably, if it exists.
    pub fn remove(directory: &Path) -> Result<(), CheckpointError> {
        let path = directory.join(NAME);
        match DiskFiles.remove(&path) {
            Ok(()) => sync_directory(directory),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(CheckpointError::io("remove", &path)(error)),
        }
    }

    /// Decodes a manifest. `path` is only used in errors.
    pub fn decode(path: &Path, bytes: &[u8]) -> Result<Manifest, CheckpointError> {
        let damaged = |what: &str| CheckpointError::damaged_file(path, 0, what);
        let (content, crc) = bytes.split_last_chunk::<4>().ok_or_else(|| damaged("the file is truncated"))?;
        if crc32fast::hash(content).to_le_bytes() != *crc {
            return Err(damaged("checksum mismatch"));
        }
        let (version, content) =
            content.split_first_chunk::<4>().ok_or_else(|| damaged("the file is truncated"))?;
        match u32::from_le_bytes(*version) {
            VERSION => {}
            version => {
                let path = path.to_path_buf();
                return Err(CheckpointError::UnknownFormat { path, version, known: VERSION });
            }
        }
        let (numbers, meta) =
            content.split_first_chunk::<16>().ok_or_else(|| damaged("the file is truncated"))?;
        let number = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| numbers[at + byte]));
        let meta = CheckpointMeta::decode(meta).map_err(|error| match error {
            MetaError::Damaged(what) => damaged(what),
            MetaError::Newer(reason) => CheckpointError::Newer { path: path.to_path_buf(), reason },
        })?;
        Ok(Manifest {
            checkpoint: u64::from_le_bytes(std::array::from_fn(|byte| numbers[byte])),
            runs: number(8)..number(12),
            meta,
        })
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId;
    use quorate_core::id::Zxid;
    use quorate_core::state::Digest;

    use super::*;
    use crate::types::{LeaderId, LogId, StoredMembership};

    #[test]
    fn manifest_round_trips_and_corruption_is_detected() {
        let directory = tempfile::tempdir().expect("a directory");
        assert_eq!(Manifest::read(directory.path()).expect("readable"), None);
        let applied = LogId { leader_id: LeaderId::new(3, 1).to_committed(), index: 77 };
        let meta = CheckpointMeta {
            applied,
            membership: StoredMembership::default(),
            zxid: Zxid(9),
            digest: Digest(5),
            cluster_version: quorate_core::cluster::version::ClusterVersion::FIRST,
        };
        let manifest = Manifest { checkpoint: 2, runs: 7..19, meta };
        manifest.write(directory.path()).expect("written");
        assert_eq!(Manifest::read(directory.path()).expect("readable"), Some(manifest));

        let path = directory.path().join(NAME);
        let whole = std::fs::read(&path).expect("the manifest exists");
        for bit in 0..whole.len() * 8 {
            let mut bad = whole.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, &bad).expect("written");
            assert!(Manifest::read(directory.path()).is_err(), "flipping bit {bit} was not detected");
        }
        for length in 0..whole.len() {
            std::fs::write(&path, &whole[..length]).expect("written");
            assert!(
                Manifest::read(directory.path()).is_err(),
                "truncation to {length} bytes was not detected"
            );
        }
        Manifest::remove(directory.path()).expect("removed");
        assert_eq!(Manifest::read(directory.path()).expect("readable"), None);
    }
}
