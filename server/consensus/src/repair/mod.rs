//! Finds damaged files, and replaces them.
//!
//! A running member has its whole state in memory, so `verifier` rewrites what is damaged from there. A member that
//! starts with damage may have lost entries that it has acknowledged, and its vote could then undo them. But its files
//! may also come back, so it changes nothing until its peers are known to have the data:
//!
//! ```text
//!   read all files ──fault──▶ wait, and ──a quorum of intact──▶ raise the generation, ─▶ follow the leader
//!   (`inspection`)            read again  members has a leader  set the log aside        without a vote
//!         ▲                   (`waiting`)                       (`opening`, `identity`)  (`catch_up`, `reverts`)
//!         └────────────────────────┘
//! ```
//!
//! A member that waits or is under repair confirms no leader. A repair therefore never begins unless a majority stays
//! intact, and that majority can end it.
//!
//! A loss that leaves no damage, such as a power loss with a disk that ignores syncs, is noticed by the leader. Its
//! report begins a repair too. If the leader itself lacks committed entries, `lost_writes` stops the member that has
//! them.
//!
//! The `history` counts all kinds of repair, and stops a member whose disk keeps failing.
//! docs/internals/decisions/0033-repair.md gives the reasons.
//!
//! For a stopped member, `remains` reads what is usable, `findings` lists the damage, and [`report`] gives the remedy.

pub(crate) mod catch_up;
mod error;
mod findings;
mod history;
pub(crate) mod identity;
mod inspection;
mod leader_search;
pub(crate) mod lost_writes;
mod opening;
pub(crate) mod remains;
pub mod report;
pub(crate) mod reverts;
pub(crate) mod verifier;
mod waiting;

use std::sync::Arc;

use tokio::sync::Notify;

use self::catch_up::CatchUp;
pub use self::catch_up::RepairWait;
pub use self::error::RepairError;
pub use self::history::RepairHistory;
pub use self::inspection::{Fault, FaultKind, Inspection};
pub use self::opening::DataDirectory;
use self::verifier::Verifier;
pub use self::waiting::{open, wait_for_identity};

/// The generation of a member that need not have owner files, a vote file or a boot counter yet.
pub(crate) const NO_GENERATION: u64 = 0;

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
