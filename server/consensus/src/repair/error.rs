//! The errors that keep a member from using or repairing its files.

use std::io;
use std::path::{Path, PathBuf};

use quorate_storage::boot_counter_file::BootCounterFileError;
use quorate_storage::bootstrap_file::BootstrapFileError;
use quorate_storage::log_store::LogError;
use quorate_storage::owner_file::OwnerFileError;

use super::{history, lost_writes};

/// Why a member cannot use or repair its files.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The disk has damaged files too often.
    #[error(
        "the disk of {} has damaged files {count} times within a week, so this member does not repair itself again \
         (the last time: {damage}). Replace the disk, and the member with `quorate cluster replace`, or with \
         peers `quorate cluster reconcile`. If the disk is not the cause, delete {} and start the member",
        directory.display(), directory.join(history::NAME).display()
    )]
    Repeated {
        /// The data directory.
        directory: PathBuf,
        /// How often damage was found.
        count: usize,
        /// The latest damage.
        damage: String,
    },
    /// The log or the checkpoint is of another generation than the bootstrap file.
    #[error("{}", describe_generation(directory, *found, *expected))]
    Generation {
        /// The directory of the log or the checkpoint.
        directory: PathBuf,
        /// Its generation, or `None` if it has no owner file.
        found: Option<u64>,
        /// The generation in the bootstrap file.
        expected: u64,
    },
    /// The log or the checkpoint is from another data directory.
    #[error("{} belongs to another data directory, of a member with the id {member}", directory.display())]
    Foreign {
        /// The directory of the log or the checkpoint.
        directory: PathBuf,
        /// The id in its owner file.
        member: u64,
    },
    /// The bootstrap file or the boot counter is missing.
    #[error("{} is missing", path.display())]
    NoIdentity {
        /// The file.
        path: PathBuf,
    },
    /// The log's or the checkpoint's directory is a symbolic link to nothing.
    #[error("{} is a link to a directory that is missing; mount its volume, or create that directory", path.display())]
    DanglingLink {
        /// The link.
        path: PathBuf,
    },
    /// The cluster has lost writes that this member has.
    #[error(
        "the cluster has lost acknowledged writes that this member still has: {evidence}. Another member has probably \
         run from an older copy of its disk. This member keeps its files, and does not start while {} exists. To save \
         the writes, run `quorated recover --from {} --data-dir NEW_DIR --member-id 1`, start that directory on \
         other addresses, and copy what the cluster lacks with `quorate cp`. Then replace this member with `quorate \
         cluster replace`, or with peers `quorate cluster reconcile`",
        directory.join(lost_writes::NAME).display(), directory.display()
    )]
    LostWrites {
        /// The data directory.
        directory: PathBuf,
        /// The entries that contradict each other.
        evidence: String,
    },
    /// A file or directory cannot be accessed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The bootstrap file cannot be accessed.
    #[error(transparent)]
    BootstrapFile(#[from] BootstrapFileError),
    /// The boot counter cannot be accessed.
    #[error(transparent)]
    BootCounter(#[from] BootCounterFileError),
    /// An owner file cannot be accessed.
    #[error(transparent)]
    OwnerFile(#[from] OwnerFileError),
    /// The log cannot be accessed.
    #[error(transparent)]
    Log(#[from] LogError),
}

impl RepairError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> RepairError {
        move |source| RepairError::Io { path: path.into(), source }
    }
}

fn describe_generation(directory: &Path, found: Option<u64>, expected: u64) -> String {
    let directory = directory.display();
    match found {
        None => format!("{directory} is missing, is not mounted or is an older copy: it has no file OWNER"),
        Some(found) if found < expected => format!(
            "{directory} is from before this member's last repair (generation {found}, not {expected}); if a volume \
             was mounted there since, it hides the current files"
        ),
        Some(found) => format!(
            "the file \"founding\" is an older copy: it has generation {expected}, but {directory} has {found}"
        ),
    }
}
