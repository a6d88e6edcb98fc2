//! Prefetches the nodes that a batch of commands will access, to reduce cache misses during apply.

use super::State;
use crate::operations::bulk::BulkOperation;
use crate::operations::command::{Command, MultiOperation, Operation};

impl State {
    /// Loads the nodes that `commands` refer to into the CPU cache. This is an optional optimisation to run
    /// before apply, and changes nothing.
    pub fn prefetch(&self, commands: &[Command]) {
        let mut paths = Vec::with_capacity(commands.len());
        for command in commands {
            match &command.operation {
                Operation::Create(create) => paths.push(&*create.path),
                Operation::Delete { path, .. }
                | Operation::SetData { path, .. }
                | Operation::SetAcl { path, .. } => paths.push(path),
                Operation::Multi(operations) => paths.extend(operations.iter().filter_map(path_of)),
                Operation::Bulk(write) => paths.extend(write.operations.iter().map(BulkOperation::path)),
                _ => {}
            }
        }
        self.tree.prefetch(&paths);
    }
}

fn path_of(operation: &MultiOperation) -> Option<&str> {
    match operation {
        MultiOperation::Create(create) => Some(&create.path),
        MultiOperation::Delete { path, .. }
        | MultiOperation::SetData { path, .. }
        | MultiOperation::Check { path, .. } => Some(path),
        MultiOperation::Guard(_) => None,
    }
}
