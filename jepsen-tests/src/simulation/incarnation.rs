//! One incarnation of a simulated process, from its start to its crash.
//!
//! A crash aborts the process's tasks. openraft's own tasks cannot be aborted and are shut down later. Until
//! then they have no effect, because the disk, the network and connections check [`Incarnation::is_alive`]
//! before every action.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_runtime::scheduler::Scheduler;
use tokio::task::JoinSet;

/// An address on the simulated network. Members use their ids, and clients use higher numbers.
pub type Node = u64;

/// One run of a process, from start to crash. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Incarnation {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    node: Node,
    is_alive: AtomicBool,
    scheduler: Scheduler,
    tasks: Mutex<JoinSet<()>>,
}

impl Incarnation {
    /// Starts a new incarnation at the given address.
    pub fn begin(node: Node) -> Incarnation {
        Incarnation::begin_under(node, Scheduler::default())
    }

    /// Starts a new incarnation whose tasks `scheduler` can pause.
    pub fn begin_under(node: Node, scheduler: Scheduler) -> Incarnation {
        let inner = Inner { node, is_alive: AtomicBool::new(true), scheduler, tasks: Mutex::default() };
        Incarnation { inner: Arc::new(inner) }
    }

    /// Returns the network address of the process.
    pub fn node(&self) -> Node {
        self.inner.node
    }

    /// Returns true until the process crashes.
    pub fn is_alive(&self) -> bool {
        self.inner.is_alive.load(Ordering::Relaxed)
    }

    /// Runs a task until it is done or the process crashes.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if !self.is_alive() {
            return;
        }
        let mut tasks = self.inner.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(self.inner.scheduler.adopt(Box::pin(task)));
    }

    /// Crashes the process: aborts its tasks and fences it off from the disk and the network.
    pub fn end(&self) {
        self.inner.is_alive.store(false, Ordering::Relaxed);
        self.inner.tasks.lock().abort_all();
    }
}
