//! Prefetches the nodes that a batch of commands will access, to reduce cache misses during apply.

use super::State;
use crate::operations::command::Command;

impl State {
    /// Loads the nodes that `commands` refer to into the CPU cache. This is an optional optimisation to run
    /// before apply, and changes nothing.
    pub fn prefetch(&self, commands: &[Command]) {
        let mut paths = Vec::with_capacity(commands.len());
        for command in commands {
            paths.extend(command.operation.steps().map(|step| step.path));
        }
        self.tree.prefetch(&paths);
    }
}
