//! Tracks the ephemeral nodes that the application has created with plain writes, and so without a guard.

use std::collections::BTreeSet;

use quorate_core::id::SessionId;
use quorate_core::operations::reply::WriteResult;
use quorate_core::tree::path::join;
use quorate_proto::v1::{Request, multi_operation, request};

/// The nodes of one session. A node that another client has deleted still counts.
#[derive(Debug, Default)]
pub(super) struct PlainNodes(BTreeSet<String>);

impl PlainNodes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a write that has succeeded.
    pub(super) fn record(&mut self, request: &Request, result: &WriteResult) {
        match (&request.operation, result) {
            (Some(request::Operation::Delete(delete)), _) => _ = self.0.remove(&delete.path),
            (Some(request::Operation::DeleteRecursive(delete)), _) => {
                let below = join(&delete.path, "");
                self.0.retain(|path| *path != delete.path && !path.starts_with(&below));
            }
            (Some(request::Operation::Multi(multi)), WriteResult::Multi(results)) => {
                for (step, result) in multi.operations.iter().zip(results) {
                    match &step.operation {
                        Some(multi_operation::Operation::Delete(delete)) => _ = self.0.remove(&delete.path),
                        _ => self.record_creation(result),
                    }
                }
            }
            _ => self.record_creation(result),
        }
    }

    fn record_creation(&mut self, result: &WriteResult) {
        if let WriteResult::Created { path, stat } = result
            && stat.ephemeral_owner != SessionId(0)
        {
            self.0.insert(path.clone());
        }
    }
}
