//! Copies of a member's data directory, and the parts of it that an operator or a volume can replace.

use std::path::{Path, PathBuf};

use quorate_testing::{CheckpointCopy, FilesCopy};

use super::disk::data_dir;
use super::host::Host;

/// A copy of a whole data directory. The default has no files.
#[derive(Clone, Default, PartialEq)]
pub struct DiskCopy {
    files: FilesCopy,
    checkpoint: CheckpointCopy,
}

impl DiskCopy {
    /// Returns the bytes of a file.
    pub fn file(&self, path: &Path) -> Option<&Vec<u8>> {
        self.files.get(path)?.as_ref()
    }

    /// Picks a file or subdirectory of the data directory `home`. The usual mount points are the most likely.
    pub fn pick(&self, home: &Path, random: &mut fastrand::Rng) -> PathBuf {
        let inside = |directory: &Path| -> Vec<PathBuf> {
            self.files.keys().filter(|path| path.parent() == Some(directory)).cloned().collect()
        };
        let picked = match random.u32(..10) {
            0..3 => Some(home.join("log")),
            3 => Some(home.join("checkpoint")),
            4..8 => random.choice(inside(home)),
            _ => random
                .choice(["log", "checkpoint", "snapshots"].map(|name| inside(&home.join(name))).concat()),
        };
        picked.unwrap_or_else(|| home.join("log"))
    }
}

impl Host {
    /// Copies the data directory at one instant, as a snapshot of the file system does.
    pub fn copy_disk(&self) -> DiskCopy {
        DiskCopy {
            files: self.media.files.copy(&data_dir(self.node)),
            checkpoint: self.media.checkpoints.copy(),
        }
    }

    /// Replaces the file or directory at `path` by what `copy` has there. The member must not have its files open.
    pub fn put_back(&self, path: &Path, copy: &DiskCopy) {
        self.media.files.put_back(path, &copy.files);
        if data_dir(self.node).join("checkpoint").starts_with(path) {
            self.media.checkpoints.put_back(copy.checkpoint.clone());
        }
    }
}
