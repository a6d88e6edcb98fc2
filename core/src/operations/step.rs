//! What an operation does to one path.
//!
//! The enums are deliberately exhaustive, so that a new variant stops every check that reads them from compiling.

use bytes::Bytes;

use crate::access::acl::{AclEntry, Permissions};
use crate::kv::{Action, KvOperation, LockChange};
use crate::operations::bulk::BulkOperation;
use crate::operations::command::{Create, Guard, MultiOperation};

/// One access to a path. A transaction has a step for each of its operations.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Step<'a> {
    /// The step's name in the audit log.
    pub name: &'static str,
    /// The path, which has not been validated.
    pub path: &'a str,
    /// The nodes that the path stands for.
    pub extent: Extent,
    /// What the caller needs.
    pub rights: Rights<'a>,
    /// What happens to the tree.
    pub effect: Effect,
    /// The data that the step stores, if any. Null data is empty.
    pub data: Option<&'a [u8]>,
    /// The ACL that the step stores. Empty if it stores none.
    pub acl: &'a [AclEntry],
}

/// The nodes that a step's path stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// The node itself.
    Node,
    /// A node whose path has a sequence number appended.
    Sequential,
    /// The node and its descendants.
    Subtree {
        /// The maximum number of nodes.
        limit: u32,
    },
    /// A key's node, and its metadata nodes.
    Key,
    /// All keys with a prefix.
    KeyPrefix,
}

/// What a step requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights<'a> {
    /// This permission, from both the ACL and the roles.
    Node(Permissions),
    /// The permission that this action needs, which depends on whether the key exists.
    Key(&'a Action),
    /// Those of a transaction's precondition, which only apply checks.
    Precondition,
    /// Those of a bulk write, which bypasses ACLs, quotas and unfinished imports.
    Bulk,
    /// None, because only the cluster issues the step.
    Cluster,
}

/// What a step does to the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing. Unlike a read, a [`Guard`] may name a path beyond the limits.
    Guard,
    /// Nothing.
    Read,
    /// A change that cannot make the tree larger.
    Change,
    /// A change that can.
    Grow,
}

impl<'a> Step<'a> {
    /// Returns whether the step is a change that the rules for its path apply to, such as quotas.
    #[inline]
    pub fn is_client_write(&self) -> bool {
        match (self.rights, self.effect) {
            (Rights::Node(_) | Rights::Key(_), Effect::Change | Effect::Grow) => true,
            (Rights::Precondition | Rights::Bulk | Rights::Cluster, _)
            | (_, Effect::Guard | Effect::Read) => false,
        }
    }

    /// Returns whether the step also affects the descendants of its path, outside the KV store.
    pub fn is_recursive(&self) -> bool {
        match self.extent {
            Extent::Subtree { .. } => true,
            Extent::Node | Extent::Sequential | Extent::Key | Extent::KeyPrefix => false,
        }
    }

    /// Describes a step on one node that stores neither data nor an ACL.
    pub(super) fn bare(name: &'static str, path: &'a str, rights: Rights<'a>, effect: Effect) -> Step<'a> {
        Step { name, path, extent: Extent::Node, rights, effect, data: None, acl: &[] }
    }

    pub(super) fn create(Create { path, data, acl, mode }: &'a Create) -> Step<'a> {
        let extent = if mode.is_sequential() { Extent::Sequential } else { Extent::Node };
        let step = Step::bare("create", path, Rights::Node(Permissions::CREATE), Effect::Grow);
        Step { extent, data: stored(data), acl, ..step }
    }

    pub(super) fn delete(path: &'a str) -> Step<'a> {
        Step::bare("delete", path, Rights::Node(Permissions::DELETE), Effect::Change)
    }

    pub(super) fn set_data(path: &'a str, data: &'a Option<Bytes>) -> Step<'a> {
        Step { data: stored(data), ..Step::bare("set", path, Rights::Node(Permissions::WRITE), Effect::Grow) }
    }

    pub(super) fn of_multi(part: &'a MultiOperation) -> Step<'a> {
        match part {
            MultiOperation::Create(create) => Step::create(create),
            MultiOperation::Delete { path, version: _ } => Step::delete(path),
            MultiOperation::SetData { path, data, version: _ } => Step::set_data(path, data),
            MultiOperation::Check { path, version: _ } => {
                Step::bare("check", path, Rights::Precondition, Effect::Read)
            }
            MultiOperation::Guard(
                Guard::Lock { path, .. }
                | Guard::Modified { path, .. }
                | Guard::Created { path, .. }
                | Guard::Absent { path },
            ) => Step::bare("guard", path, Rights::Precondition, Effect::Guard),
        }
    }

    pub(super) fn of_kv(KvOperation { path, action, condition: _ }: &'a KvOperation) -> Step<'a> {
        let (name, extent, effect, data) = match action {
            Action::Check => ("check", Extent::Key, Effect::Read, None),
            Action::Get => ("get", Extent::Key, Effect::Read, None),
            Action::GetTree => ("list", Extent::KeyPrefix, Effect::Read, None),
            Action::Put(put) => {
                let name = match put.lock {
                    LockChange::Keep => "set",
                    LockChange::Acquire(_) => "acquire",
                    LockChange::Release(_) => "release",
                };
                (name, Extent::Key, Effect::Grow, Some(&put.value[..]))
            }
            Action::Delete => ("delete", Extent::Key, Effect::Change, None),
            Action::DeleteTree => ("delete_prefix", Extent::KeyPrefix, Effect::Change, None),
        };
        Step { name, path, extent, rights: Rights::Key(action), effect, data, acl: &[] }
    }

    pub(super) fn of_bulk(part: &'a BulkOperation) -> Step<'a> {
        let (name, effect, node) = match part {
            BulkOperation::Put { node, .. } => ("put", Effect::Grow, Some(node)),
            BulkOperation::Replace { node } => ("replace", Effect::Grow, Some(node)),
            BulkOperation::Delete { .. } => ("delete", Effect::Change, None),
            BulkOperation::BeginImport { .. } => ("begin_import", Effect::Change, None),
            BulkOperation::EndImport { .. } => ("end_import", Effect::Change, None),
            BulkOperation::PutSession { .. } => ("put_session", Effect::Change, None),
            BulkOperation::DeleteSession { .. } => ("delete_session", Effect::Change, None),
            BulkOperation::Check { .. } => ("check", Effect::Read, None),
        };
        let step = Step::bare(name, part.path(), Rights::Bulk, effect);
        node.map_or(step, |node| Step { data: stored(&node.data), acl: &node.acl, ..step })
    }
}

fn stored(data: &Option<Bytes>) -> Option<&[u8]> {
    Some(data.as_deref().unwrap_or_default())
}
