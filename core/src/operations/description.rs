//! Describes each operation once: its name, its paths, the rights that it needs and what it stores.
//!
//! Limits, quotas, admission and the audit log read the description instead of matching on [`Operation`], so a new
//! operation gets all of their checks. Apply reads it too, so a released description must keep its meaning.

use crate::access::acl::Permissions;
use crate::error::Error;
use crate::kv::KvOperation;
use crate::operations::bulk::BulkOperation;
use crate::operations::command::{CloseReason, MultiOperation, Operation};
use crate::operations::step::{Effect, Extent, Rights, Step};

/// What the checks need to know about an operation.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Description<'a> {
    /// The name in the audit log, or `None` for a routine command that is not audited.
    pub name: Option<&'static str>,
    /// What the cluster version must support before a client's operation may enter the log.
    pub feature: Feature,
    /// Whether a session may send the operation.
    pub is_for_sessions: bool,
    /// What the operation does to each path.
    pub steps: Steps<'a>,
}

/// A group of operations that members learned to decode in the same release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The operations of the first release, and those that only members issue.
    Base,
    /// Bulk writes.
    Bulk,
    /// The KV store and its sessions.
    Kv,
}

/// An iterator over an operation's steps.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Steps<'a> {
    /// The only step of an operation that is no transaction, if it has a path.
    Single(Option<Step<'a>>),
    /// The operations of a multi.
    Multi(&'a [MultiOperation]),
    /// The operations of a bulk write.
    Bulk(&'a [BulkOperation]),
    /// The operations of a KV transaction.
    Kv(&'a [KvOperation]),
}

impl Operation {
    /// Describes the operation.
    #[inline]
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub fn describe(&self) -> Description<'_> {
        let (feature, is_for_sessions, (name, steps)) = match self {
            Operation::Create(create) => (Feature::Base, true, single(Step::create(create))),
            Operation::Delete { path, version: _ } => (Feature::Base, true, single(Step::delete(path))),
            Operation::DeleteRecursive { path, limit, version: _ } => {
                let extent = Extent::Subtree { limit: *limit };
                (Feature::Base, true, single(Step { name: "delete_recursive", extent, ..Step::delete(path) }))
            }
            Operation::SetData { path, data, version: _ } => {
                (Feature::Base, true, single(Step::set_data(path, data)))
            }
            Operation::SetAcl { path, acl, version: _ } => {
                let step = Step::bare("set_acl", path, Rights::Node(Permissions::ADMIN), Effect::Grow);
                (Feature::Base, true, single(Step { acl, ..step }))
            }
            Operation::Multi(parts) => (Feature::Base, true, (Some("transaction"), Steps::Multi(parts))),
            Operation::Denied { operations, error } => match (&operations[..], error.operation) {
                ([only], None) => (Feature::Base, true, single(Step::of_multi(only))),
                (parts, _) => (Feature::Base, true, (Some("transaction"), Steps::Multi(parts))),
            },
            Operation::Rejected(_) => (Feature::Base, true, pathless("refused")),
            Operation::OpenSession { .. } | Operation::OpenSessionWithClaims { .. } => {
                (Feature::Base, false, pathless("open_session"))
            }
            Operation::Attach { .. } => (Feature::Base, false, pathless("resume_session")),
            Operation::CloseSession { reason: CloseReason::Expired { .. }, .. } => {
                (Feature::Base, true, pathless("expire_session"))
            }
            Operation::CloseSession { .. } => (Feature::Base, true, pathless("close_session")),
            Operation::ExpireNode { path, .. } => (
                Feature::Base,
                false,
                single(Step::bare("expire_node", path, Rights::Cluster, Effect::Change)),
            ),
            Operation::Set(_) => (Feature::Base, false, pathless("setting")),
            Operation::Upgrade { .. } => (Feature::Base, false, pathless("upgrade")),
            Operation::PublishConfig { .. }
            | Operation::DigestMark
            | Operation::Started { .. }
            | Operation::ChargeSession { .. }
            | Operation::SkipWrites { .. }
            | Operation::RecordSilence(_) => (Feature::Base, false, (None, Steps::Single(None))),
            Operation::Bulk(write) => {
                (Feature::Bulk, false, (Some("bulk_write"), Steps::Bulk(&write.operations)))
            }
            Operation::Kv(write) => match &write.operations[..] {
                [only] => (Feature::Kv, false, single(Step::of_kv(only))),
                parts => (Feature::Kv, false, (Some("transaction"), Steps::Kv(parts))),
            },
            Operation::OpenKvSession { .. } => (Feature::Kv, false, pathless("open_session")),
        };
        Description { name, feature, is_for_sessions, steps }
    }

    /// Returns what the operation does to each path.
    #[inline]
    pub fn steps(&self) -> Steps<'_> {
        self.describe().steps
    }

    /// Returns the first of the [`paths`](Self::paths).
    pub fn path(&self) -> Option<&str> {
        self.paths().next()
    }

    /// Returns the paths that the operation modifies [with a client's rights](Step::is_client_write).
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.steps().filter(Step::is_client_write).map(|step| step.path)
    }

    /// Returns those of the [`paths`](Self::paths) that get data, with that data.
    pub fn written_data(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.steps().filter(Step::is_client_write).filter_map(|step| Some((step.path, step.data?)))
    }

    /// Returns whether the operation attaches a new or an existing session to a connection.
    pub fn attaches_session(&self) -> bool {
        matches!(
            self,
            Operation::OpenSession { .. }
                | Operation::OpenSessionWithClaims { .. }
                | Operation::Attach { .. }
        )
    }

    /// Returns whether the operation can make the tree larger.
    pub fn can_grow_tree(&self) -> bool {
        self.steps().any(|step| step.effect == Effect::Grow)
    }
}

fn single(step: Step<'_>) -> (Option<&'static str>, Steps<'_>) {
    (Some(step.name), Steps::Single(Some(step)))
}

fn pathless(name: &'static str) -> (Option<&'static str>, Steps<'static>) {
    (Some(name), Steps::Single(None))
}

impl<'a> Steps<'a> {
    /// Runs `check` on each step.
    ///
    /// # Errors
    /// The first error. In a multi or a bulk write, it has the index of its step.
    pub fn check(self, mut check: impl FnMut(Step<'a>) -> Result<(), Error>) -> Result<(), Error> {
        let is_indexed = match self {
            Steps::Multi(_) | Steps::Bulk(_) => true,
            Steps::Single(_) | Steps::Kv(_) => false,
        };
        (0..).zip(self).try_for_each(|(index, step)| {
            check(step).map_err(|error| if is_indexed { error.at_operation(index) } else { error })
        })
    }
}

impl<'a> Iterator for Steps<'a> {
    type Item = Step<'a>;

    #[inline]
    fn next(&mut self) -> Option<Step<'a>> {
        match self {
            Steps::Single(step) => step.take(),
            Steps::Multi(parts) => parts.split_off_first().map(Step::of_multi),
            Steps::Bulk(parts) => parts.split_off_first().map(Step::of_bulk),
            Steps::Kv(parts) => parts.split_off_first().map(Step::of_kv),
        }
    }
}
