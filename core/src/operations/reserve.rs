//! Decides which writes a leader accepts while it is low on disk space or memory.
//!
//! The leader checks a command before it proposes it. The state machine does not repeat the check, so these
//! rules may change without a new cluster version. Writes that can make the tree larger are rejected, with
//! these exceptions:
//! - Changes to roles and to links with other clusters are accepted, as are an admin's changes to ACLs and
//!   quotas. An admin can thus stop the client that filled the disk, and delete its data.
//! - The write that aborts a data migration is accepted.
//! - Writes that change a service instance's status, or that flag services copied from another cluster as
//!   stale, are accepted. Otherwise traffic would keep going to instances that have failed or are stopping.
//! - If only disk space is low, the writes that the leader generates itself are accepted. These include the
//!   updates to services copied from other clusters.

use bytes::Bytes;

use crate::access::acl::Identity;
use crate::access::roles::{Role, is_admin_only};
use crate::access::tenants::QUOTA_ROOT;
use crate::codec::reason::shortage_error;
use crate::error::Error;
use crate::operations::bulk::BulkOperation;
use crate::operations::command::{Command, Create, MultiOperation, Operation};
use crate::operations::step::Effect;
use crate::registry::Instance;
use crate::registry::instance::TEXT_BYTES_MAX;
use crate::registry::layout::{RegistryPath, classify};
use crate::registry::registration::is_status_change;
use crate::state::State;
use crate::tree::path::{is_reserved, is_within};
use crate::tree::znode::CreateMode;

/// The resource that the leader is running out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Free disk space.
    Disk,
    /// Available memory.
    Memory,
}

/// Where a command that the leader is about to propose came from: the leader itself, or a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The leader generated the write itself, such as a session expiry. The write may be proposed only in the
    /// term in which it was generated.
    Leader,
    /// Any other write, from this member or a follower.
    Client,
}

/// Checks that the leader may propose `command` while it is low on disk space or memory.
///
/// # Errors
/// Returns `Overloaded` if the command can make the tree larger, unless it is one of the essential writes
/// that the module documentation lists, such as an admin's change to a quota.
pub fn check(state: &State, command: &Command, source: Source, shortage: Shortage) -> Result<(), Error> {
    let is_accepted = !command.operation.can_grow_tree()
        || aborts_migration(&command.operation)
        || (source == Source::Leader && shortage == Shortage::Disk)
        || changes_only_roles_or_links(&command.operation)
        || is_admin_repair(state, command)
        || marks_imports_stale(command)
        || changes_only_status(state, command);
    if is_accepted { Ok(()) } else { Err(shortage_error(shortage)) }
}

/// Returns whether a bulk write stores only what the abort of a data migration needs.
///
/// An operator must be able to abort on a full disk. An abort replaces reserved system nodes, and the node whose
/// version is checked at the start of the write.
fn aborts_migration(operation: &Operation) -> bool {
    let Operation::Bulk(write) = operation else { return false };
    let guard = match write.operations.first() {
        Some(BulkOperation::Check { path, version: Some(_) }) => Some(path),
        _ => None,
    };
    write.operations.iter().zip(operation.steps()).all(|(part, step)| match part {
        BulkOperation::Replace { node } => guard == Some(&node.path) || is_reserved(&node.path),
        _ => step.effect != Effect::Grow,
    })
}

fn changes_only_roles_or_links(operation: &Operation) -> bool {
    operation.path().is_some() && operation.paths().all(is_admin_only)
}

/// Returns whether the command is an admin's change to an ACL or a quota.
fn is_admin_repair(state: &State, command: &Command) -> bool {
    let is_repair = match &command.operation {
        Operation::SetAcl { .. } => true,
        // Clients also try to create the reserved ancestors of a quota's nodes.
        operation @ (Operation::Create(_) | Operation::SetData { .. }) => {
            operation.paths().all(|path| is_within(path, QUOTA_ROOT) || is_reserved(path))
        }
        _ => false,
    };
    is_repair && state.has_role(&command.identities, Role::Admin)
}

/// Returns whether the command comes from the superuser and only creates staleness markers. Such a marker is
/// an empty node which says that the local copy of another cluster's service is out of date.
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

/// Returns whether the command changes only the health or the mode of one instance, and not its reported load.
pub fn changes_only_health(state: &State, command: &Command) -> bool {
    let Operation::Multi(operations) = &command.operation else { return false };
    let [_, MultiOperation::SetData { path, data: Some(new), .. }] = &operations[..] else { return false };
    let Some((old, _)) = state.system_node(path) else { return false };
    let load = |data: &[u8]| Instance::decode(data).ok().map(|instance| instance.load);
    changes_only_status(state, command) && old != &new[..] && load(old) == load(new)
}

/// Returns whether the command is an authorized update of one service instance that changes only its status.
/// The same transaction may also delete nodes, and may write the instance's maintenance marker. That marker
/// is a node that keeps the instance in maintenance mode across restarts.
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
    let Some((old, _)) = state.system_node(path) else { return false };
    further.iter().all(is_marker)
        && state.authorize_write(&command.operation, &command.identities).is_ok()
        && is_status_change(path, old, new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::AclEntry;
    use crate::id::MemberId;
    use crate::operations::command::Origin;

    #[test]
    fn the_cluster_can_mark_imports_stale_while_memory_is_low() {
        let state = State::new();
        let is_accepted = |node: &str, identities: Vec<Identity>| {
            let path = format!("/quorate/registry/shop/web/imports/{node}");
            let create = Create { path, data: None, acl: AclEntry::open(), mode: CreateMode::Persistent };
            let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
            let operation = Operation::Multi(vec![MultiOperation::Create(create)]);
            check(
                &state,
                &Command { origin, identities: identities.into(), operation },
                Source::Leader,
                Shortage::Memory,
            )
            .is_ok()
        };
        assert!(is_accepted("west/stale", vec![Identity::superuser()]));
        assert!(!is_accepted("west/stale", Vec::new()));
        assert!(!is_accepted("west", vec![Identity::superuser()]));
    }
}
