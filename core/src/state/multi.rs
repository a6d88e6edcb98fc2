//! Applies a multi: several operations, atomically and under one zxid. Each sees the effects of the earlier
//! ones.

use super::State;
use super::transaction::Transaction;
use crate::error::Error;
use crate::operations::command::MultiOperation;
use crate::operations::reply::WriteResult;

impl State {
    /// Runs the operations in order. The first failure rolls back all changes, and its error carries the
    /// operation's index.
    pub(super) fn multi(
        &mut self,
        transaction: &mut Transaction<'_>,
        operations: &[MultiOperation],
    ) -> Result<WriteResult, Error> {
        transaction.undo = Some(Vec::with_capacity(operations.len()));
        let mut results = Vec::with_capacity(operations.len());
        for (index, operation) in operations.iter().enumerate() {
            let result = match operation {
                MultiOperation::Create(create) => self.create(transaction, create),
                MultiOperation::Delete { path, version } => self.delete(transaction, path, *version),
                MultiOperation::SetData { path, data, version } => {
                    self.set_data(transaction, path, data.as_ref(), *version)
                }
                MultiOperation::Check { path, version } => self.check(transaction, path, *version),
                MultiOperation::Guard(guard) => self.guard(transaction, guard),
            };
            match result {
                Ok(result) => results.push(result),
                Err(error) => {
                    self.roll_back(transaction);
                    return Err(error.at_operation(index as u32));
                }
            }
        }
        Ok(WriteResult::Multi(results))
    }
}
