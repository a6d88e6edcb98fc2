//! Finds damaged files, and replaces them.
//!
//! A running member has its whole state in memory, so `verifier` rewrites what is damaged from there. A member that
//! starts with damage may have lost entries that it has acknowledged, and its vote could then undo them:
//!
//! ```text
//!   damage at startup ─▶ mark the bootstrap file, ─▶ follow the leader ─▶ remove the marker
//!                        set the log aside           without a vote
//!                        (`opening`)                 (`catch_up`; `reverts` on the leader)
//! ```
//!
//! A loss that leaves no damage, such as a power loss with a disk that ignores syncs, is noticed by the leader. Its
//! report sets the marker too.
//!
//! The `history` counts all kinds of repair, and stops a member whose disk keeps failing.
//! docs/decisions/0033-repair.md gives the reasons.

pub(crate) mod catch_up;
mod history;
mod opening;
pub(crate) mod reverts;
pub(crate) mod verifier;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_storage::boot_counter_file::BootCounterFileError;
use quorate_storage::bootstrap_file::BootstrapFileError;
use quorate_storage::log_store::LogError;
use tokio::sync::Notify;

use self::catch_up::CatchUp;
pub use self::catch_up::RepairWait;
pub use self::history::RepairHistory;
pub use self::opening::open;
use self::verifier::Verifier;

/// Alternates between repairing this member and verifying its files. Returns only if the member must stop.
pub(crate) async fn run(
    catch_up: CatchUp,
    verifier: Verifier,
    entries_lost: Arc<Notify>,
) -> Result<(), RepairError> {
    let verifier = Arc::new(verifier);
    loop {
        catch_up.run().await?;
        tokio::select! {
            biased;
            () = entries_lost.notified() => catch_up.begin().await?,
            stopped = verifier.run() => return stopped,
        }
    }
}

/// Why a member cannot repair itself.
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
    /// The log cannot be accessed.
    #[error(transparent)]
    Log(#[from] LogError),
}

impl RepairError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> RepairError {
        move |source| RepairError::Io { path: path.into(), source }
    }
}
