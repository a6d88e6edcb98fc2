//! Keeps the values of denied writes out of the log, and so out of the backups.
//!
//! A member that foresees a denial proposes [`Operation::Denied`] instead of the write. Apply still tries the
//! operations, because an earlier one of a transaction may fail first, and clients can observe which.

use super::State;
use super::transaction::Transaction;
use crate::access::acl::Identity;
use crate::error::Error;
use crate::operations::command::{Create, MultiOperation, Operation};
use crate::operations::step::Effect;

impl State {
    /// Returns the operation to propose in place of `operation`, if that has a value and this state denies it. The
    /// result is binding only if the state has all writes that precede the operation.
    pub fn without_denied_values(&self, operation: &Operation, identities: &[Identity]) -> Option<Operation> {
        // Every state has two ACLs: the open one, and the read-only one of `/zookeeper/config`. Without rules or
        // further ACLs, every client can write somewhere, so the check is not worth its cost for each write.
        if self.access.is_open() && self.acls.id_end() <= 2 {
            return None;
        }
        operation.written_data().find(|(_, data)| !data.is_empty())?;
        let mut steps = operation.steps().enumerate();
        let (index, denied, error) = steps
            .find_map(|(index, step)| Some((index, step, self.authorize_step(step, identities).err()?)))?;
        // A transaction may replace the node whose ACL denies the step.
        let mut earlier = operation.steps().take(index);
        if earlier.any(|step| step.effect == Effect::Change && denied.path.starts_with(step.path)) {
            return None;
        }
        let (operations, error) = match operation {
            Operation::Create(create) => (vec![MultiOperation::Create(emptied(create))], error),
            Operation::SetData { path, version, .. } => (vec![empty_set(path, *version)], error),
            Operation::Multi(parts) => {
                (parts.iter().map(without_value).collect(), error.at_operation(index as u32))
            }
            // A denial fails a transaction of the KV store whatever its other operations do.
            _ => return Some(Operation::Rejected(error)),
        };
        Some(Operation::Denied { operations, error })
    }

    /// Returns the error of the first operation that fails, or `error` if the caller has gained its rights meanwhile.
    pub(super) fn deny(
        &mut self,
        transaction: &mut Transaction<'_>,
        operations: &[MultiOperation],
        error: &Error,
    ) -> Error {
        let tried = operations.len().min(error.operation.unwrap_or(0) as usize + 1);
        match self.multi(transaction, &operations[..tried]) {
            Ok(_) => {
                self.roll_back(transaction);
                error.clone()
            }
            Err(first) => Error { operation: error.operation.and(first.operation), ..first },
        }
    }
}

fn without_value(operation: &MultiOperation) -> MultiOperation {
    match operation {
        MultiOperation::Create(create) => MultiOperation::Create(emptied(create)),
        MultiOperation::SetData { path, version, .. } => empty_set(path, *version),
        MultiOperation::Delete { .. } | MultiOperation::Check { .. } | MultiOperation::Guard(_) => {
            operation.clone()
        }
    }
}

fn emptied(create: &Create) -> Create {
    Create { data: None, ..create.clone() }
}

fn empty_set(path: &str, version: i32) -> MultiOperation {
    MultiOperation::SetData { path: path.into(), data: None, version }
}
