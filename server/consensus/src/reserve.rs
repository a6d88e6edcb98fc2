//! Rejects writes that grow the tree while the leader is low on disk space or memory.
//!
//! Changes of a service instance's status are still accepted, because rejecting them would keep traffic on
//! instances that have failed or are about to stop. For the same reason, instances imported from a linked
//! cluster can still be marked as stale.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::acl::Identity;
use quorate_core::command::{Command, Create, MultiOperation, Operation};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::instance::TEXT_BYTES_MAX;
use quorate_core::registry::layout::{RegistryPath, classify};
use quorate_core::registry::registration::is_status_change;
use quorate_core::reply::ReadResult;
use quorate_core::request::ReadRequest;
use quorate_core::state::{Caller, State};
use quorate_core::znode::CreateMode;
use quorate_state::local_state::LocalState;

use crate::proposer::{Capacity, Group};

const LOW_DISK: &str = "disk: free space on the leader is below its reserve (disk_reserve_mb); delete data or free up disk space there";
const LOW_MEMORY: &str =
    "memory: the leader is almost out of memory; delete data or give the members more memory";

/// Replaces the commands that `capacity` does not allow with rejections.
pub(super) async fn enforce(local: &Arc<LocalState>, groups: &mut [Group], capacity: Capacity) {
    let why = match capacity {
        Capacity::Sufficient => return,
        Capacity::LowMemory => LOW_MEMORY,
        Capacity::LowDisk | Capacity::DiskFull => LOW_DISK,
    };
    let mut moved: Vec<Group> = groups.iter_mut().map(std::mem::take).collect();
    let admitted = local.on_state_thread(move |local| {
        moved.iter_mut().flatten().for_each(|command| reject_if_growing(local, command, why));
        moved
    });
    let mut admitted = admitted.await;
    groups.swap_with_slice(&mut admitted);
}

fn reject_if_growing(local: &LocalState, encoded: &mut Bytes, why: &'static str) {
    let Ok(mut command) = Command::decode(encoded) else { return };
    let is_exempt = |state: &State| state.is_admin_repair(&command) || changes_only_status(state, &command);
    if command.operation.grows() && !marks_imports_stale(&command) && !local.with_state(is_exempt) {
        command.operation = Operation::Rejected(Error::new(ErrorKind::Overloaded, why));
        *encoded = command.encoded();
    }
}

/// Returns whether the command comes from the superuser, and only creates the marker nodes that flag services
/// imported from a linked cluster as stale.
fn marks_imports_stale(command: &Command) -> bool {
    let Operation::Multi(operations) = &command.operation else { return false };
    let is_marker = |operation: &MultiOperation| match operation {
        MultiOperation::Create(Create { path, data: None, .. }) => {
            matches!(classify(path), RegistryPath::Stale(..))
        }
        _ => false,
    };
    command.identities.contains(&Identity::superuser()) && operations.iter().all(is_marker)
}

/// Returns whether the command is authorized and changes only the status of one service instance. It may also
/// write the node that records the instance's maintenance.
fn changes_only_status(state: &State, command: &Command) -> bool {
    let Operation::Multi(operations) = &command.operation else { return false };
    let [MultiOperation::Guard(_), MultiOperation::SetData { path, data: Some(new), .. }, further @ ..] =
        &operations[..]
    else {
        return false;
    };
    let RegistryPath::Instance(service, id) = classify(path) else { return false };
    let is_marker = |operation: &MultiOperation| match operation {
        MultiOperation::Create(Create { path, data, mode: CreateMode::Persistent, .. })
        | MultiOperation::SetData { path, data, .. } => {
            *path == service.maintenance_path(id) && data.as_ref().map_or(0, Bytes::len) <= TEXT_BYTES_MAX
        }
        other => matches!(other, MultiOperation::Delete { .. }),
    };
    let identities = [Identity::superuser()];
    let caller = Caller { identities: &identities, session: None };
    let stored = state.read(&ReadRequest::Get { path: path.clone(), watch: None }, &caller);
    let Ok(ReadResult::Data { data: Some(old), .. }) = stored else { return false };
    further.iter().all(is_marker)
        && state.authorize_write(&command.operation, &command.identities).is_ok()
        && is_status_change(path, &old, new)
}

#[cfg(test)]
mod tests {
    use quorate_core::acl::AclEntry;
    use quorate_core::command::Origin;
    use quorate_core::id::MemberId;

    use super::*;

    #[tokio::test]
    async fn the_cluster_can_mark_imports_stale_while_memory_is_low() {
        let local = LocalState::new(MemberId(1), State::new(), 1);
        let is_accepted = |node: &str, identities: Vec<Identity>| {
            let path = format!("/quorate/registry/shop/web/imports/{node}");
            let create = Create { path, data: None, acl: AclEntry::open(), mode: CreateMode::Persistent };
            let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
            let operation = Operation::Multi(vec![MultiOperation::Create(create)]);
            let original = Command { origin, identities, operation }.encoded();
            let mut encoded = original.clone();
            reject_if_growing(&local, &mut encoded, LOW_MEMORY);
            encoded == original
        };
        assert!(is_accepted("west/stale", vec![Identity::superuser()]));
        assert!(!is_accepted("west/stale", Vec::new()));
        assert!(!is_accepted("west", vec![Identity::superuser()]));
    }
}
