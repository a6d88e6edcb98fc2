//! Admission control: the leader checks each command before proposing it. If a command fails a check, the
//! leader proposes a placeholder instead, which returns the error to the client.
//!
//! The leader checks each command against the [write rate quotas](crate::proposals::throttle). If free disk space or
//! memory is below its [reserve], the leader also rejects most commands that would grow the tree.
//!
//! Both checks read the replicated state. The thread that runs Raft must not lock that state, so the checks
//! run on the thread that applies commands. They are skipped if no rate quota is set and no resource is low.

use quorate_core::operations::command::{Command, Operation};
use quorate_core::operations::reserve::{self, Shortage, Source};

use super::throttle::Throttle;
use super::{Capacity, Group};

/// Checks the commands in `groups` before the leader proposes them. A command that exceeds a rate quota, or
/// needs scarce disk space or memory, is replaced with `Operation::Rejected`.
///
/// `first` says who issued the commands in `groups[0]`: the leader itself or a client. All other commands
/// come from clients.
pub(super) async fn admit(
    throttle: &mut Throttle,
    groups: &mut Vec<Group>,
    first: Source,
    capacity: Capacity,
) {
    let shortage = match capacity {
        Capacity::Sufficient => None,
        Capacity::LowMemory => Some(Shortage::Memory),
        Capacity::LowDisk | Capacity::DiskFull => Some(Shortage::Disk),
    };
    if throttle.reload().is_none() && shortage.is_none() {
        return;
    }
    let local = throttle.local().clone();
    let mut moved = std::mem::replace(throttle, Throttle::new(local.clone()));
    let mut checked = std::mem::take(groups);
    let admitted = local.on_state_thread(move |local| {
        // Entries that were applied during the handoff may have changed the quotas.
        let quotas = moved.reload();
        for (position, group) in checked.iter_mut().enumerate() {
            let source = if position == 0 { first } else { Source::Client };
            for encoded in group.iter_mut().map(|proposal| &mut proposal.command) {
                let Ok(mut command) = Command::decode(encoded) else { continue };
                let mut result = quotas.as_ref().map_or(Ok(()), |quotas| moved.check(quotas, &command));
                if let (Ok(()), Some(shortage)) = (&result, shortage) {
                    result = local.with_state(|state| reserve::check(state, &command, source, shortage));
                }
                if let Err(error) = result {
                    command.operation = Operation::Rejected(error);
                    *encoded = command.encoded();
                }
            }
        }
        (moved, checked)
    });
    (*throttle, *groups) = admitted.await;
}
