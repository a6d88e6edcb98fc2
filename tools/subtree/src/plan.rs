//! What a comparison has found: the changes that a copy would make, and everything that it cannot keep.

use quorate_core::error::Error;
use serde::Serialize;

/// The number of items that a [`List`] keeps. The others are only counted.
const LISTED_MAX: usize = 1_000;

/// The first items of a list of any length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct List<T = String> {
    pub items: Vec<T>,
    /// The length of the whole list.
    pub count: u64,
}

impl<T> Default for List<T> {
    fn default() -> Self {
        List { items: Vec::new(), count: 0 }
    }
}

impl<T> List<T> {
    pub fn push(&mut self, item: impl Into<T>) {
        self.count += 1;
        if self.items.len() < LISTED_MAX {
            self.items.push(item.into());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl<T> FromIterator<T> for List<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut list = List::default();
        items.into_iter().for_each(|item| list.push(item));
        list
    }
}

/// What a copy does to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Create,
    Change,
    Delete,
}

/// One node that a copy writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    pub action: Action,
    pub path: String,
}

/// Something that a copy cannot keep, with the nodes that it concerns.
#[derive(Clone, Copy, Debug)]
pub struct Warning<'a> {
    pub heading: &'static str,
    pub paths: &'a List,
}

impl<'a> Warning<'a> {
    /// Returns those of the warnings that concern any node.
    pub(crate) fn select(all: impl IntoIterator<Item = (&'a List, &'static str)>) -> Vec<Warning<'a>> {
        let found = all.into_iter().filter(|(paths, _)| !paths.is_empty());
        found.map(|(paths, heading)| Warning { heading, paths }).collect()
    }
}

/// The result of comparing a source with a target. The target is a copy if nothing is [`differing`](Self::differing).
#[derive(Debug, Default)]
pub struct Plan {
    /// The number of nodes to copy, including those that need no change.
    pub nodes: u64,
    pub created: u64,
    pub changed: u64,
    pub deleted: u64,
    /// The number of nodes that the target has already.
    pub same: u64,
    /// The number of persistent nodes that only the target has, and that are kept.
    pub extra: u64,
    /// The number of writes, which also counts the deletions of replaced nodes.
    pub writes: u64,
    /// Every change, if [`Options::lists_changes`](crate::Options::lists_changes) is set.
    pub changes: Vec<Change>,
    /// The roots of the subtrees that a bulk import from ZooKeeper creates or replaces.
    pub new_roots: Vec<String>,
    /// The reasons why the copy must not start. Each names its node.
    pub problems: List<Error>,
    /// The nodes that would be written, or that are [`blocked`](Self::blocked).
    pub differing: List,
    /// The nodes that cannot be written or deleted, because an ephemeral node is in the way.
    pub blocked: List,
    /// The nodes whose version, sequence counter or zxid stays higher in the target than in the source.
    pub raised: List,
    /// The source's ephemeral nodes.
    pub ephemerals: List,
    /// The target's held keys that differ from the source.
    pub held: List,
    /// The digests of the source's nodes, and of the target's nodes at the same paths.
    pub digests: [u128; 2],
    pub(crate) has_deletes: bool,
    pub(crate) omitted: List,
    pub(crate) placeholders: List,
    pub(crate) without_acl: List,
    pub(crate) other_kind: List,
    pub(crate) queues: List,
    pub(crate) opened: List,
    pub(crate) checked: List,
    pub(crate) over_quota: List,
}

impl Plan {
    /// Returns what the copy cannot keep, apart from counters and kinds that its source or its writer lacks.
    pub fn warnings(&self) -> Vec<Warning<'_>> {
        let mut warnings = self.harms(false);
        warnings.extend(self.losses());
        warnings
    }

    /// Returns those of the warnings that a caller must confirm, because they affect other clients.
    pub fn harms(&self, is_restore: bool) -> Vec<Warning<'_>> {
        let mut harms = Warning::select([
            (
                &self.opened,
                "the source's ACL of these nodes grants permissions that their ACL in the target denies",
            ),
            (
                &self.queues,
                "this copy cannot keep sequence counters, so new sequential children of these nodes would precede \
                 the copied ones, or collide with them",
            ),
        ]);
        let others = Warning::select([
            (
                &self.placeholders,
                "these ancestors cannot be read in the source, so they are created empty and with an open ACL",
            ),
            (&self.over_quota, "the copy exceeds these quotas, so clients cannot add anything afterwards"),
        ]);
        // A restore brings back what was there, whatever the quota. It must not bring back access that was withdrawn.
        harms.extend(others.into_iter().filter(|_| !is_restore));
        harms
    }

    fn losses(&self) -> Vec<Warning<'_>> {
        Warning::select([
            (&self.ephemerals, "these nodes end with their sessions, and are not copied"),
            (
                &self.omitted,
                "these subtrees are reserved, or were unreadable in the export, and are left as they are",
            ),
            (&self.held, "these keys are locked in the target, and are left as they are"),
            (
                &self.blocked,
                "these nodes cannot be copied or deleted, because they conflict with ephemeral nodes in the target",
            ),
            (
                &self.without_acl,
                "the file has no ACLs for these nodes: an existing node keeps its ACL, and a new one gets its parent's",
            ),
            (
                &self.other_kind,
                "these nodes keep the kind that they have in the target, because only a bulk write can change it",
            ),
            (
                &self.checked,
                "these instances have health checks, and are changed or deleted: Consul's sessions that depend on the \
                 checks may end, and lose their locks",
            ),
        ])
    }
}
