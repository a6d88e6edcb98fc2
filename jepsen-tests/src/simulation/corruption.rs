//! Damage to a member's stored files.

use std::path::PathBuf;

use quorate_storage::checkpoint::CheckpointBackend;
use quorate_storage::files::Files;
use quorate_storage::log_store::{synced_end_path, vote_path};

use super::disk::data_dir;
use super::host::Host;

/// What is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest log segment.
    LogEnd,
    /// Any log segment.
    Log,
    /// The checkpoint. Its store has no bytes, so it is either unreadable or gone.
    Checkpoint,
    /// A snapshot file.
    Snapshot,
    /// The record of the log's synced end.
    SyncedEnd,
    /// The vote file.
    Vote,
    /// The bootstrap file or the boot counter.
    Identity,
}

/// How a file is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corruption {
    /// One bit flips.
    Flip,
    /// A sector, or everything from a sector on, reads as zeros.
    Zero,
    /// The file loses its end.
    Shorten,
    /// The file is deleted.
    Remove,
}

impl Host {
    /// Returns whether the member has created its vote file, which it needs for a repair.
    pub fn has_vote_file(&self) -> bool {
        self.media.files.contents(&vote_path(&self.log_dir())).is_some()
    }

    /// Syncs the record of the log's synced end, as a real member does within a second. Damage to earlier
    /// entries is then outside the window in which it can go unnoticed.
    pub fn sync_log_end(&self) {
        self.media.files.corrupt(&synced_end_path(&self.log_dir()), |_| ());
    }

    /// Damages one file of the `target` kind, and returns whether there was one.
    pub fn corrupt(&self, target: Target, corruption: Corruption, random: &mut fastrand::Rng) -> bool {
        let (files, home) = (&self.media.files, data_dir(self.node));
        let list = |directory: PathBuf, ending: &str| -> Vec<PathBuf> {
            let names = files.list(&directory).unwrap_or_default().into_iter();
            names.filter(|name| name.ends_with(ending)).map(|name| directory.join(name)).collect()
        };
        let path = match target {
            Target::Checkpoint if corruption == Corruption::Remove => {
                return self.media.checkpoints.set_aside(&home).is_ok();
            }
            Target::Checkpoint => {
                self.media.checkpoints.damage();
                return true;
            }
            Target::LogEnd => list(self.log_dir(), ".seg").pop(),
            Target::Log => random.choice(list(self.log_dir(), ".seg")),
            Target::Snapshot => list(home.join("snapshots"), ".qsnap").pop(),
            Target::SyncedEnd => Some(synced_end_path(&self.log_dir())),
            Target::Vote => Some(vote_path(&self.log_dir())),
            Target::Identity => random.choice(["founding", "starts"]).map(|name| home.join(name)),
        };
        let Some(path) = path else { return false };
        if corruption == Corruption::Remove {
            return files
                .remove(&path)
                .and_then(|()| files.sync_directory(path.parent().unwrap_or(&home)))
                .is_ok();
        }
        files.corrupt(&path, |bytes| {
            // Most of a segment is preallocated zeros.
            let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { return };
            let at = random.usize(..=last);
            match (corruption, random.bool()) {
                (Corruption::Zero, true) => bytes[at / 512 * 512..].fill(0),
                (Corruption::Zero, false) => bytes[at / 512 * 512..=(at | 511).min(last)].fill(0),
                (Corruption::Shorten, true) => bytes.truncate(at / 4096 * 4096),
                (Corruption::Shorten, false) => bytes.truncate(at),
                (Corruption::Flip | Corruption::Remove, _) => bytes[at] ^= 1 << random.u32(..8),
            }
        });
        true
    }

    fn log_dir(&self) -> PathBuf {
        data_dir(self.node).join("log")
    }
}
