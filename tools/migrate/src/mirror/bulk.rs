//! A cluster as its admin reads and writes it: with bulk requests, which keep all metadata.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use quorate::admin::Admin;
use quorate_backup::now_ms;
use quorate_core::error::Error as Rejection;
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::operations::bulk::{BulkOperation, NodeImage};
use quorate_core::operations::command::Operation;
use quorate_proto::v1;
use quorate_subtree::{BatchLimits, Mode, Node, Nodes, Outcome, Quota, Tree, Writer};
use tokio::sync::Mutex;

use super::quotas::Quotas;
use crate::loader::{Loader, Scan, batch_limits, check_access, check_node};
use crate::{Cause, Error, Result};

pub struct Bulk {
    /// Scans and writes take turns on one connection. Each holds the lock for one request.
    pub(super) loader: Mutex<Loader<Admin>>,
    cluster: v1::DescribeBulkResponse,
    mode: Mode,
    quotas: Quotas,
}

impl Bulk {
    pub(super) fn new(loader: Loader<Admin>, quotas: Quotas) -> Bulk {
        let cluster = loader.description().clone();
        let mode = Mode::Bulk { zxid: Zxid(cluster.zxid + 1), time: Timestamp(now_ms()) };
        Bulk { loader: Mutex::new(loader), cluster, mode, quotas }
    }

    /// Returns the roots of the subtrees that were being imported when the connection was opened.
    pub(super) fn imports(&self) -> &[String] {
        &self.cluster.imports
    }

    /// Checks that the cluster would accept `node` from this caller. The error names the path.
    pub(super) fn check(&self, node: &NodeImage) -> Result<(), Rejection> {
        check_node(&self.cluster, node)
    }
}

impl Tree<Error> for Bulk {
    fn scan(&self, top: &str) -> Nodes<'_, Error> {
        let next = move |mut scan: Scan| async move {
            let node = match scan.next_in_memory()? {
                // A request's future is large, and would otherwise be moved for each node.
                None => Box::pin(async { self.loader.lock().await.next_node(&mut scan).await }).await?,
                node => node,
            };
            Ok(node.map(|node| (Node::exact(node), scan)))
        };
        stream::try_unfold(Scan::new(top), next).boxed()
    }

    fn node<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Option<Node>>> {
        async move { Ok(self.loader.lock().await.node(path).await?.map(Node::exact)) }.boxed()
    }
}

impl Writer<Error> for Bulk {
    fn mode(&self) -> &Mode {
        &self.mode
    }

    fn limits(&self) -> BatchLimits {
        let (operations, bytes) = batch_limits(&self.cluster);
        BatchLimits::UpTo { operations, bytes }
    }

    fn validate(&self, operation: &BulkOperation) -> Result<(), Rejection> {
        match operation {
            BulkOperation::Put { node, .. } => self.check(node),
            other => check_access(&self.cluster, other.path()),
        }
    }

    fn quotas<'a>(&'a self, top: &'a str) -> BoxFuture<'a, Result<Vec<Quota>>> {
        self.quotas.within(top)
    }

    fn submit(&self, operation: Operation) -> BoxFuture<'_, Result<Outcome>> {
        async move {
            let Operation::Bulk(write) = operation else { unreachable!("the mode allows only bulk writes") };
            match self.loader.lock().await.write(write.operations).await {
                Ok(skipped) => Ok(Outcome::Applied { skipped: skipped as u64 }),
                Err(failure) => match &*failure.cause {
                    Cause::Rejected { error } => Ok(Outcome::Rejected(error.clone())),
                    _ => Err(failure),
                },
            }
        }
        .boxed()
    }
}
