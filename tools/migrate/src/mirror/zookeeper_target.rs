//! A ZooKeeper ensemble as the target of an export.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use quorate_core::error::ErrorKind;
use quorate_core::operations::bulk::NodeImage;
use quorate_core::operations::command::{MultiOperation, Operation};
use quorate_core::tree::path::is_within;
use quorate_subtree::{BatchLimits, Mode, Node, Outcome, Reader, Writer, is_user_path};

use super::zookeeper_source::failure;
use crate::zookeeper::Client;
use crate::zookeeper::Error::Rejected;
use crate::{Error, Result};

/// An ensemble, and the root of the subtree that is copied.
#[derive(Clone, Copy)]
pub(super) struct Ensemble<'a>(pub &'a Client, pub &'a str);

impl Reader for Ensemble<'_> {
    type Error = Error;

    async fn node(&self, path: &str) -> Result<Option<(Node, bool)>> {
        match tokio::try_join!(self.0.data(path), self.0.acl(path)) {
            Ok(((data, stat), (acl, _))) => {
                let node = Node::without_kind(NodeImage::from_stat(path.into(), data, acl, &stat));
                Ok(Some((node, stat.num_children > 0 && is_user_path(path))))
            }
            Err(Rejected(ErrorKind::NoNode)) => Ok(None),
            // The caller need not be allowed to read what the copy leaves alone.
            Err(Rejected(ErrorKind::NoAuth)) if !is_within(path, self.1) || !is_user_path(path) => {
                Ok(Some((Node::denied(path.into()), false)))
            }
            Err(error) => Err(failure(&error, path)),
        }
    }

    async fn children(&self, path: &str, _: Option<&str>) -> Result<(Vec<String>, bool)> {
        let mut names = match self.0.children(path).await {
            Err(Rejected(ErrorKind::NoNode)) => Vec::new(),
            names => names.map_err(|error| failure(&error, path))?,
        };
        names.sort_unstable();
        Ok((names, false))
    }
}

impl Ensemble<'_> {
    /// Applies one operation. Returns whether it conflicted with the tree.
    async fn apply(&self, operation: &MultiOperation) -> Result<bool> {
        let (path, result) = match operation {
            MultiOperation::Create(create) => {
                (&create.path, self.0.create(&create.path, create.data.as_deref(), &create.acl).await)
            }
            MultiOperation::SetData { path, data, .. } => {
                (path, self.0.set_data(path, data.as_deref()).await)
            }
            MultiOperation::Delete { path, .. } => (path, self.0.delete(path).await),
            MultiOperation::Check { .. } | MultiOperation::Guard(_) => return Ok(false),
        };
        is_conflict(result, path)
    }

    /// Applies the operations of a transaction one by one, because ZooKeeper has no such preconditions. Those of
    /// one depth are sent together. Returns the number of conflicts.
    async fn apply_all(&self, operations: Vec<MultiOperation>) -> Result<u64> {
        let depth = |path: &str| path.matches('/').count().cast_signed();
        let mut levels = BTreeMap::<isize, Vec<MultiOperation>>::new();
        for operation in operations {
            let level = match &operation {
                MultiOperation::Delete { path, .. } => -depth(path),
                MultiOperation::Create(create) => depth(&create.path),
                _ => 0,
            };
            levels.entry(level).or_default().push(operation);
        }
        let mut skipped = 0;
        for level in levels.into_values() {
            let writes = Vec::from_iter(level.iter().map(|operation| self.apply(operation)));
            skipped += try_join_all(writes).await?.into_iter().map(u64::from).sum::<u64>();
        }
        Ok(skipped)
    }
}

fn is_conflict(result: Result<(), crate::zookeeper::Error>, path: &str) -> Result<bool> {
    use ErrorKind::{NoChildrenForEphemerals, NoNode, NodeExists, NotEmpty};
    match result {
        Ok(()) => Ok(false),
        Err(Rejected(NoNode | NodeExists | NotEmpty | NoChildrenForEphemerals)) => Ok(true),
        Err(error) => Err(failure(&error, path)),
    }
}

impl Writer<Error> for Ensemble<'_> {
    fn mode(&self) -> &Mode {
        &Mode::ZooKeeper
    }

    fn limits(&self) -> BatchLimits {
        BatchLimits::UpTo { operations: 128, bytes: 4 << 20 }
    }

    fn submit(&self, operation: Operation) -> BoxFuture<'_, Result<Outcome>> {
        async move {
            let skipped = match operation {
                Operation::SetAcl { path, acl, .. } => {
                    is_conflict(self.0.set_acl(&path, &acl).await, &path)?.into()
                }
                Operation::Multi(operations) => self.apply_all(operations).await?,
                _ => unreachable!("the mode allows only transactions and ACL changes"),
            };
            Ok(Outcome::Applied { skipped })
        }
        .boxed()
    }
}
