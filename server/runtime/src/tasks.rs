//! Owned tasks: dropping a task's guard aborts the task.

use std::future::Future;

use tokio::task::JoinHandle;

use crate::scheduler;

/// Owns a spawned task. Dropping the guard aborts the task at its next await point.
#[derive(Debug)]
pub struct TaskGuard {
    name: &'static str,
    handle: JoinHandle<()>,
}

impl TaskGuard {
    /// Spawns a task on the current runtime. The future is boxed so that tokio's generic task code is
    /// compiled once, instead of once per future type.
    pub fn spawn(name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> TaskGuard {
        TaskGuard { name, handle: scheduler::spawn(Box::pin(task)) }
    }

    /// Returns whether the task has finished.
    pub fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }

    /// Returns the name given to [`TaskGuard::spawn`].
    pub fn name(&self) -> &'static str {
        self.name
    }
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.handle.abort();
    }
}
