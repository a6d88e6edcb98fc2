//! Spawned tasks with an owner: dropping a task's guard ends it.

use std::future::Future;

use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;

/// Owns a task; the task ends, at its next await, when this is dropped.
#[derive(Debug)]
pub struct TaskGuard {
    name: &'static str,
    handle: JoinHandle<()>,
}

impl TaskGuard {
    /// Spawns a task on the current runtime. Boxed: tokio's machinery is then compiled once, not once a task.
    pub fn spawn(name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> TaskGuard {
        TaskGuard { name, handle: tokio::spawn(Box::pin(task) as BoxFuture<'static, ()>) }
    }

    /// Whether the task has ended by itself.
    pub fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }

    /// What the task is for.
    pub fn name(&self) -> &'static str {
        self.name
    }
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.handle.abort();
    }
}
