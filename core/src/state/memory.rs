//! Optimises where the nodes are in memory. Nothing here changes what is replicated or stored.

use super::State;
use crate::operations::command::Command;
use crate::tree::Defragmented;

impl State {
    /// Loads the nodes that `commands` refer to into the CPU cache. This is an optional optimisation to run
    /// before apply, and changes nothing.
    pub fn prefetch(&self, commands: &[Command]) {
        if !self.tree.needs_prefetch() {
            return;
        }
        let mut paths = Vec::with_capacity(commands.len());
        for command in commands {
            paths.extend(command.operation.steps().map(|step| step.path));
        }
        self.tree.prefetch(&paths);
    }

    /// Visits some nodes from position `first` on, and copies each allocation for which `should_move` is true. The
    /// first position is 0.
    pub fn defragment(&mut self, first: u32, should_move: impl Fn(&[u8]) -> bool) -> Defragmented {
        self.tree.defragment(first, should_move)
    }
}
