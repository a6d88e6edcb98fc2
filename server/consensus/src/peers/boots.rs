//! Counts this member's boots (process starts), to detect a data directory that was rolled back to an older
//! copy.
//!
//! After each start, the member waits until a majority of the voters has accepted its handshake. It then
//! increments its boot counter: first on disk, then through the Raft log. If a peer knows of a later boot
//! than the disk does, the disk was rolled back. A rollback goes undetected if the copy was made since the
//! latest boot, or if the peers have not learned of that boot; see docs/operate/operations.md.
//!
//! A directory with no recorded boot is ambiguous: the bootstrap may have been interrupted, or the directory
//! may be an old copy made during bootstrap. A member that starts from such a directory asks its peers before
//! it exchanges any Raft messages. It waits for enough responses to be sure of learning about any committed
//! boot. A directory that this process has just created needs no such check.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::cluster::Boot;
use quorate_core::operations::command::{Command, Operation, Origin};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::threads::blocking_io;
use quorate_state::local_state::LocalState;
use quorate_storage::boot_counter_file::{BootCounter, BootCounterFile};
use tokio::time::{sleep, timeout};

use super::Peers;
use super::table::{LocalMember, PeerTable};
use crate::bootstrap::BootstrapError;
use crate::proposals::queue::ProposalQueue;
use crate::reads::Reads;

/// The minimum pause between checks of the cluster version. A member that has started must wait for cluster
/// version 2 before it can record its boot in the Raft log.
const VERSION_POLL_DELAY: Duration = Duration::from_millis(20);

impl LocalMember {
    /// Returns whether this member's disk was rolled back to an older copy. That is the case if the disk has
    /// no record of `known`, the latest start of this member that the cluster has recorded.
    fn is_rolled_back(&self, known: Boot) -> bool {
        let found = self.latest_boot();
        // The cluster may know the boot of this process, the one on the disk, or an earlier one.
        known.mark != self.mark && known != found && known.number >= found.number
    }

    /// Returns the latest boot recorded on this member's disk. A boot is written to disk before it is
    /// proposed to the cluster.
    fn latest_boot(&self) -> Boot {
        match self.boot_counter {
            BootCounter::Latest(found) => found,
            BootCounter::Bootstrapped | BootCounter::RolledBack { .. } => Boot::default(),
        }
    }

    /// Returns how many peers must accept this member's handshake before the member may exchange any Raft
    /// messages. The number is usually zero. It is higher if the data directory might be an old copy made
    /// during bootstrap, because only the peers can detect such a copy.
    pub(super) fn peers_required(&self) -> usize {
        if self.is_verified || self.boot_counter != BootCounter::Bootstrapped {
            return 0;
        }
        // If this member's first boot was committed, at least `members / 2` peers know of it. Require enough
        // responses that one of those peers must be among them.
        let members = self.initial_members.len();
        (members - members / 2).min(members.saturating_sub(1))
    }
}

/// What this member knows of its own boots and those of its peers.
pub(crate) struct Boots {
    pub table: Arc<PeerTable>,
    pub local: Arc<LocalState>,
    /// Each member's latest boot in the log entries that were not yet applied at startup.
    pub in_log: BTreeMap<u64, Boot>,
    pub file: BootCounterFile,
}

impl Boots {
    /// Returns the latest known boot (process start) of `member`. The boot comes from the applied state, or
    /// from the entries that were in this member's log at startup, whichever is later.
    pub(super) fn latest(&self, member: u64) -> Boot {
        let applied = self.local.cluster().boots.get(&member).copied();
        applied.max(self.in_log.get(&member).copied()).unwrap_or_default()
    }

    /// Checks that this member's disk was not rolled back to an older copy. `known` is the latest start of
    /// this member that the cluster has recorded. If the disk has no record of that start, this permanently
    /// marks the disk as rolled back and fails.
    pub(super) fn check_rollback(&self, known: Boot) -> Result<(), BootstrapError> {
        if !self.table.own.is_rolled_back(known) {
            return Ok(());
        }
        self.file.write(BootCounter::RolledBack { known: known.number })?;
        Err(BootstrapError::rolled_back(self.table.own.member, self.file.directory(), known.number))
    }
}

/// Records that this member has started, so that a later rollback of its disk can be detected. Waits until a
/// majority of the voters has accepted the member's handshake, writes the incremented boot counter to disk,
/// and then proposes the counter to the Raft log.
pub(crate) async fn record_boot(
    boots: Arc<Boots>,
    peers: Arc<Peers>,
    reads: Arc<Reads>,
    queue: ProposalQueue,
) -> Result<(), BootstrapError> {
    let mut changes = boots.table.changes();
    let mut backoff = Backoff::BACKGROUND;
    while !peers.is_accepted_by_majority() {
        if let Ok(Err(_)) = timeout(backoff.next_delay(), changes.changed()).await {
            return Ok(());
        }
    }
    let own = &boots.table.own;
    if own.is_verified || own.boot_counter == BootCounter::Bootstrapped {
        // Catch up with the log before recording the first boot. If this disk is a copy from before an
        // earlier boot, that boot is then in the applied state, and the rollback is detected.
        while reads.barrier().await.is_err() {
            backoff.wait().await;
        }
        boots.check_rollback(boots.latest(own.member))?;
    }
    let number = own.latest_boot().number + 1;
    let start = Boot { number, mark: own.mark };
    let writer = boots.clone();
    blocking_io(move || writer.file.write(BootCounter::Latest(start))).await?;
    let operation = Operation::Started { member: peers.node.member, start };
    let encoded = Command { origin: Origin::Internal, identities: [].into(), operation }.encoded();
    let mut progress = boots.local.progress();
    loop {
        progress.mark_unchanged();
        let cluster = boots.local.cluster();
        let is_supported = cluster.cluster_version.has_cluster_record();
        let known = cluster.boots.get(&own.member).copied();
        if let Some(known) = known
            && known.number >= number
        {
            tracing::debug!(number, "this member's start is recorded in the Raft log");
            // The replicated boot counter may be higher than any that a peer has reported. Check again whether
            // this member was started from an outdated copy of its data directory.
            return boots.check_rollback(known);
        }
        if is_supported && let Err(error) = queue.try_push(vec![encoded.clone().into()]) {
            tracing::debug!(%error, "failed to record this member's restart in the Raft log; will retry");
        }
        if is_supported {
            backoff.wait().await;
        } else {
            // The cluster version does not support boot records yet. Any entry may raise it, for example
            // during log replay after a restart, so check again after the next one.
            sleep(VERSION_POLL_DELAY).await;
            if progress.changed().await.is_err() {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::table::AdvertisedAddress;

    #[test]
    fn boot_recorded_by_another_copy_reveals_a_rollback() {
        let start = |number, mark| Boot { number, mark };
        let own = |boot_counter| LocalMember {
            member: 3,
            boot_counter,
            is_verified: false,
            mark: 30,
            address: AdvertisedAddress::default(),
            initial_members: BTreeMap::new(),
        };
        let latest = own(BootCounter::Latest(start(2, 20)));
        assert!(!latest.is_rolled_back(Boot::default()), "the cluster has recorded no boot");
        assert!(!latest.is_rolled_back(start(1, 10)) && !latest.is_rolled_back(start(2, 20)));
        assert!(!latest.is_rolled_back(start(3, 30)), "the current boot");
        assert!(latest.is_rolled_back(start(3, 31)), "a later boot");
        assert!(latest.is_rolled_back(start(2, 21)), "another copy's second boot");
        assert!(
            own(BootCounter::Bootstrapped).is_rolled_back(start(1, 10)),
            "a copy from before the first boot"
        );
        assert!(!own(BootCounter::Bootstrapped).is_rolled_back(Boot::default()), "an interrupted bootstrap");
        assert!(
            !own(BootCounter::Latest(Boot::default())).is_rolled_back(Boot::default()),
            "no boot was ever recorded"
        );
    }
}
