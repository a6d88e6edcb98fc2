//! A member's threads, and the ways in which work moves between them.
//!
//! The table shows what each thread does, and whether it may block on the lock that guards the replicated
//! state.
//!
//! | thread | work | may block on |
//! |---|---|---|
//! | consensus | runs Raft, talks to peers and applies small log entries | nothing, not even file I/O |
//! | state | applies log entries, handles session heartbeats and expiry | the state lock |
//! | workers | serve clients, service discovery and administration | the state lock |
//!
//! The default [`Threads`] starts no thread and runs everything on the caller's runtime, which the simulator
//! relies on. docs/internals/decisions/0027-threads.md gives the reasons for this design.

use std::cell::Cell;
use std::io;
use std::num::NonZero;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::{Semaphore, oneshot};

use crate::tasks::TaskGuard;

/// The largest default number of worker threads. More workers would mostly contend for the state lock.
const DEFAULT_WORKERS_MAX: usize = 16;
/// How long shutdown waits for a runtime's threads. A thread that is stuck in a DNS lookup could otherwise
/// delay it indefinitely.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long [`Threads::on_each`] may keep a worker thread blocked after that thread has run the callback.
/// tokio cannot run a task on a chosen worker, so blocking the finished workers forces the remaining calls
/// onto the others.
const RENDEZVOUS_TIMEOUT: Duration = Duration::from_millis(2);

/// The number of calls of [`Threads::on_each`] so far, and the latest one's action.
static LATEST_ACTION: Mutex<(u64, fn())> = Mutex::new((0, || {}));

/// Limits the computations of [`long_work`]. There are at least two, so that a very long one does not hold up all others.
static LONG_WORK_TURNS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(cores().max(2)));

thread_local! {
    /// The number in [`LATEST_ACTION`] when this thread last ran blocking I/O.
    static SEEN_ACTION: Cell<Option<u64>> = const { Cell::new(None) };
    static IS_CONSENSUS_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// A runtime on which tasks can be run. The default is the caller's own runtime. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Executor(Option<Handle>);

impl Executor {
    /// Returns whether this executor is bound to a specific runtime. The default executor is not: it uses the
    /// caller's.
    pub fn has_threads(&self) -> bool {
        self.0.is_some()
    }

    /// Returns whether the caller is running on this executor.
    pub fn is_current(&self) -> bool {
        self.0.as_ref().is_none_or(|own| Handle::try_current().is_ok_and(|current| current.id() == own.id()))
    }

    /// Calls `start` on this thread. The tasks and sockets that it creates belong to this executor.
    pub fn enter<T>(&self, start: impl FnOnce() -> T) -> T {
        let _entered = self.0.as_ref().map(Handle::enter);
        start()
    }

    /// Spawns a task on this executor.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> TaskGuard {
        self.enter(|| TaskGuard::spawn(name, task))
    }

    /// Runs `work` on this executor and returns its result. Never completes if the executor has stopped.
    ///
    /// # Cancel safety
    /// Dropping the future cancels `work` at its next await point.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        if self.is_current() {
            return work.await;
        }
        let (sender, result) = oneshot::channel();
        // Sending fails only if the caller was cancelled.
        let _task = self.spawn("call from another thread", async move { drop(sender.send(work.await)) });
        match result.await {
            Ok(result) => result,
            Err(_) => std::future::pending().await,
        }
    }
}

/// The executors of one member. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Threads {
    /// Runs Raft and peer traffic.
    pub consensus: Executor,
    /// Applies log entries, and runs the tasks that keep sessions alive.
    pub state: Executor,
    /// Serves clients.
    pub workers: Executor,
}

impl Threads {
    /// Calls `action` once on the thread that applies log entries and on each worker thread, for example to
    /// free thread-local caches. This is best effort: a busy worker may be skipped.
    ///
    /// Each thread of [`blocking_io`] calls it after its next job. These threads take turns, so a few periodic jobs
    /// keep all of them alive.
    pub async fn on_each(&self, action: fn()) {
        {
            let mut latest = LATEST_ACTION.lock();
            *latest = (latest.0 + 1, action);
        }
        self.state.run(async move { action() }).await;
        let count = self.workers.0.as_ref().map_or(0, |workers| workers.metrics().num_workers());
        let missing = Arc::new((Mutex::new(count), Condvar::new()));
        let visits = (0..count).map(|_| {
            let missing = missing.clone();
            self.workers.run(async move {
                action();
                // tokio cannot address a worker. Occupy this one, so that the other calls go to the others.
                let (missing, arrived) = &*missing;
                let mut missing = missing.lock();
                *missing -= 1;
                arrived.notify_all();
                arrived.wait_while_for(&mut missing, |missing| *missing > 0, RENDEZVOUS_TIMEOUT);
            })
        });
        futures_util::future::join_all(visits).await;
    }
}

/// Owns the state thread and the worker threads. Dropping it stops them without waiting.
#[derive(Debug)]
pub struct ThreadPool {
    runtimes: Vec<Runtime>,
    threads: Threads,
    spare_threads: Vec<TaskGuard>,
}

impl ThreadPool {
    /// Starts the state thread, which applies log entries, and `workers` threads that serve clients. The
    /// calling thread, which must be running a tokio runtime, becomes the consensus thread, which runs Raft.
    ///
    /// # Errors
    /// Fails if the operating system cannot provide a thread or a file descriptor.
    pub fn start(workers: usize) -> io::Result<ThreadPool> {
        IS_CONSENSUS_THREAD.set(true);
        let mut pool =
            ThreadPool { runtimes: Vec::new(), threads: Threads::default(), spare_threads: Vec::new() };
        pool.threads = Threads {
            consensus: Executor(Some(Handle::current())),
            state: pool.add(Builder::new_multi_thread().worker_threads(1).thread_name("quorate-state"))?,
            workers: pool
                .add(Builder::new_multi_thread().worker_threads(workers).thread_name("quorate-worker"))?,
        };
        for executor in [&pool.threads.consensus, &pool.threads.state, &pool.threads.workers] {
            pool.spare_threads.push(executor.spawn("spare thread", keep_spare_thread()));
        }
        Ok(pool)
    }

    /// Returns the executors.
    pub fn threads(&self) -> &Threads {
        &self.threads
    }

    /// Drops all tasks of the pool's threads, and waits until the threads have exited.
    pub async fn stop(mut self) {
        let runtimes = std::mem::take(&mut self.runtimes);
        let stop = || runtimes.into_iter().rev().for_each(|runtime| runtime.shutdown_timeout(STOP_TIMEOUT));
        if let Err(error) = tokio::task::spawn_blocking(stop).await {
            tracing::warn!(%error, "the worker threads did not stop cleanly");
        }
    }

    fn add(&mut self, builder: &mut Builder) -> io::Result<Executor> {
        let runtime = builder.enable_all().build()?;
        let executor = Executor(Some(runtime.handle().clone()));
        self.runtimes.push(runtime);
        Ok(executor)
    }
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        self.runtimes.drain(..).for_each(Runtime::shutdown_background);
    }
}

/// Keeps one thread for blocking work alive in the current runtime. While the host has no free thread, tokio queues such
/// work if it has one, and otherwise panics.
async fn keep_spare_thread() {
    /// tokio ends a thread that has been idle for 10 s.
    const INTERVAL: Duration = Duration::from_secs(6);
    while tokio::task::spawn_blocking(|| {}).await.is_ok() {
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Runs `work` on a new thread, and waits for it. While the host has no free thread, runs it on this one.
pub fn on_new_thread<T: Send>(name: &str, work: impl FnOnce() -> T + Send) -> T {
    let mut work = Some(work);
    let mut run = || work.take().expect("a thread that cannot start runs nothing")();
    let joined = std::thread::scope(|scope| {
        std::thread::Builder::new()
            .name(name.into())
            .spawn_scoped(scope, &mut run)
            .map(|thread| thread.join())
    });
    match joined {
        Ok(outcome) => outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(error) => {
            tracing::warn!(%error, name, "cannot start a thread; check the host's limits on processes and memory");
            run()
        }
    }
}

/// Returns the default number of worker threads: the available cores, less one for consensus and apply.
pub fn default_workers() -> usize {
    (cores() - 1).clamp(1, DEFAULT_WORKERS_MAX)
}

/// Returns the number of cores that this process may use, given its CPU affinity and its cgroup's quota.
fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

/// Runs `work`, a computation that takes a millisecond or more, without stalling other tasks.
/// `block_in_place` moves the calling worker's other tasks to another thread.
///
/// At most one computation per core runs at a time, or two on a single-core machine. Further callers wait in
/// arrival order. On a single-threaded runtime, this function simply calls `work`.
pub async fn long_work<T>(work: impl FnOnce() -> T) -> T {
    if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return work();
    }
    let turn = LONG_WORK_TURNS.acquire().await;
    let result = tokio::task::block_in_place(work);
    // `block_in_place` has queued a job for tokio's blocking threads, and tokio starts a thread for each job that finds
    // none idle. Work that turns out to be short would queue hundreds before the first has run, and each thread keeps
    // a heap. So the turn lasts until that queue has advanced.
    tokio::task::spawn_blocking(move || drop(turn));
    result
}

/// Like [`long_work`], but moves `work` to another thread instead of the worker's other tasks. It runs to its end even if
/// the future is dropped.
///
/// Use this for work that a client can request at a high rate. A worker that keeps moving leaves its buffers in the heap
/// of each thread that it has visited.
pub async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return work();
    }
    let turn = LONG_WORK_TURNS.acquire().await;
    blocking_io(move || {
        let _turn = turn;
        work()
    })
    .await
}

/// Runs blocking file I/O on a background thread. In the simulator, whose files are in memory, this simply
/// calls `io`.
pub async fn blocking_io<T: Send + 'static>(io: impl FnOnce() -> T + Send + 'static) -> T {
    let is_pooled = |handle: Handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread;
    if !IS_CONSENSUS_THREAD.get() && !Handle::try_current().is_ok_and(is_pooled) {
        return io();
    }
    let job = || {
        let result = io();
        let (number, action) = *LATEST_ACTION.lock();
        if SEEN_ACTION.replace(Some(number)).is_some_and(|seen| seen != number) {
            action();
        }
        result
    };
    match tokio::task::spawn_blocking(job).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and is about to drop the caller too.
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_for_blocking_io_runs_the_action_for_each_thread_once() {
        thread_local! {
            static CALLS: Cell<u32> = const { Cell::new(0) };
        }
        let mut builder = Builder::new_current_thread();
        let runtime = builder.max_blocking_threads(1).thread_keep_alive(Duration::from_secs(3600)).build();
        IS_CONSENSUS_THREAD.set(true);
        runtime.expect("a runtime").block_on(async {
            blocking_io(|| ()).await;
            Threads::default().on_each(|| CALLS.set(CALLS.get() + 1)).await;
            for expected in [0, 1, 1] {
                assert_eq!(blocking_io(|| CALLS.get()).await, expected);
            }
        });
    }

    #[test]
    fn short_computations_do_not_queue_jobs_faster_than_the_blocking_threads_take_them() {
        const COMPUTATIONS: usize = 1000;
        let runtime = Builder::new_multi_thread().worker_threads(1).max_blocking_threads(1).build();
        let runtime = runtime.expect("a runtime");
        let (resume, is_resumed) = std::sync::mpsc::channel::<()>();
        let _stalled = runtime.spawn_blocking(move || is_resumed.recv());
        let (finished, results) = std::sync::mpsc::channel();
        let flood = runtime.spawn(async move {
            for _ in 0..COMPUTATIONS {
                long_work(|| finished.send(())).await.expect("the test is waiting");
            }
        });
        let next_result = || results.recv_timeout(Duration::from_millis(100)).ok();
        let during_stall = std::iter::from_fn(next_result).count();
        assert!(during_stall <= cores().max(2), "{during_stall} computations have queued a job");
        drop(resume);
        runtime.block_on(flood).expect("the flood ends");
        assert_eq!(during_stall + results.iter().count(), COMPUTATIONS);
    }

    #[tokio::test]
    async fn long_work_leaves_the_only_worker_to_other_tasks() {
        let pool = ThreadPool::start(1).expect("the threads start");
        let workers = &pool.threads().workers;
        let ((started, has_started), (finish, may_finish)) = (oneshot::channel(), std::sync::mpsc::channel());
        let long = workers.run(long_work(move || {
            started.send(()).expect("the test is waiting");
            may_finish.recv_timeout(Duration::from_secs(60))
        }));
        let short = async {
            has_started.await.expect("the long work starts");
            workers.run(async move { finish.send(()) }).await
        };
        assert_eq!(tokio::join!(long, short), (Ok(()), Ok(())));
        pool.stop().await;
    }
}
