//! The worker that runs checkpoint jobs: writing a checkpoint, building a snapshot from the checkpoint, and
//! installing a received snapshot. The worker has a dedicated thread, because these jobs take from
//! milliseconds to seconds and must not run concurrently.

use std::sync::Arc;
use std::thread::JoinHandle;

use quorate_core::record::RecordWrite;
use tokio::sync::{mpsc, oneshot};

use super::compaction::{FullSource, compact};
use super::{CheckpointError, CheckpointMeta, CheckpointStore};

/// The number of bytes that a checkpoint reads from the in-memory state at a time. Each read locks the state,
/// which blocks applying log entries. A chunk of this size holds a few hundred records and takes well below a
/// millisecond to read.
pub(super) const CHUNK: usize = 64 << 10;
/// Capacity of the job queue. When it is full, callers wait.
const QUEUE: usize = 16;

/// A frozen view of the state that is read in chunks.
pub trait FrozenSource: Send + Sync + 'static {
    /// Begins a checkpoint, and returns the metadata of the frozen view that the checkpoint will store. The
    /// view is the exact state after the log entry [`CheckpointMeta::applied`]. An implementation may freeze
    /// the view in this call or beforehand. Returns `None` if there is nothing to write.
    fn begin(&self) -> Option<CheckpointMeta>;

    /// Returns the next chunk of the records that have changed since the previous checkpoint, limited to
    /// about `bytes_max` bytes. Returns an empty list once all of them have been returned.
    fn chunk(&self, bytes_max: usize) -> Vec<RecordWrite>;

    /// Discards the frozen views of the state, which may be only partly read. Called when writing the
    /// checkpoint fails, for example because a snapshot has replaced the state.
    fn abandon(&self);

    /// Returns a view of all records at the same log entry, if this checkpoint should be a compaction.
    fn full(&self) -> Option<&dyn FullSource> {
        None
    }
}

/// Where checkpoint jobs run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkMode {
    /// On a dedicated thread.
    Thread,
    /// Synchronously in the caller. Used by the simulator.
    Inline,
}

type Work = Box<dyn FnOnce() + Send>;

/// Runs checkpoint jobs one at a time. Clones share one thread, which exits when the last clone is dropped.
#[derive(Clone)]
pub struct Checkpointer {
    store: Arc<dyn CheckpointStore>,
    worker: Arc<Worker>,
}

enum Worker {
    Thread { queue: Option<mpsc::Sender<Work>>, thread: Option<JoinHandle<()>> },
    Inline,
}

impl Checkpointer {
    /// Creates the checkpointer and, with [`WorkMode::Thread`], starts its thread.
    pub fn start(store: Arc<dyn CheckpointStore>, mode: WorkMode) -> std::io::Result<Checkpointer> {
        let worker = match mode {
            WorkMode::Inline => Worker::Inline,
            WorkMode::Thread => {
                let (sender, mut receiver) = mpsc::channel::<Work>(QUEUE);
                let own = store.clone();
                let thread =
                    std::thread::Builder::new().name("quorate-checkpoint".into()).spawn(move || {
                        // Free the buffers that the store still holds from loading the checkpoint at startup.
                        own.release_resources();
                        while let Some(work) = receiver.blocking_recv() {
                            // Run each job on a new thread, because the allocator returns a thread's freed
                            // memory to the OS when the thread exits.
                            quorate_runtime::threads::on_new_thread("quorate-checkpoint", || {
                                work();
                                if receiver.is_empty() {
                                    own.release_resources();
                                }
                            });
                        }
                    })?;
                Worker::Thread { queue: Some(sender), thread: Some(thread) }
            }
        };
        Ok(Checkpointer { store, worker: Arc::new(worker) })
    }

    /// Writes a durable checkpoint of the point-in-time view of the state that `source` provides. Returns
    /// `None` if there is nothing to write.
    ///
    /// # Errors
    ///
    /// After [damage](CheckpointError::damage), the next checkpoint must be a full one. After any other `Io` error,
    /// the member must stop, because the contents of the disk are unknown.
    ///
    /// A `Superseded` error is harmless. It means that a snapshot has replaced both the checkpoint and the
    /// state. After `Postponed`, the next checkpoint includes this one's changes.
    ///
    /// # Cancel safety
    ///
    /// A cancelled call does not stop the work; only its outcome is lost.
    pub async fn checkpoint(
        &self,
        source: Arc<dyn FrozenSource>,
    ) -> Result<Option<CheckpointMeta>, CheckpointError> {
        self.run(move |store| write_checkpoint(store, source.as_ref())).await?
    }

    /// Runs `work` on the checkpoint thread, after all jobs submitted earlier.
    ///
    /// # Errors
    ///
    /// `Stopped` if the thread has ended.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn CheckpointStore) -> T + Send + 'static,
    ) -> Result<T, CheckpointError> {
        let store = self.store.clone();
        match &*self.worker {
            Worker::Inline => Ok(work(store.as_ref())),
            Worker::Thread { queue, .. } => {
                let (done, result) = oneshot::channel();
                let work: Work = Box::new(move || {
                    // Sending fails only if the caller was cancelled, so the error is ignored.
                    drop(done.send(work(store.as_ref())));
                });
                let queue = queue.as_ref().ok_or(CheckpointError::Stopped)?;
                queue.send(work).await.map_err(|_| CheckpointError::Stopped)?;
                result.await.map_err(|_| CheckpointError::Stopped)
            }
        }
    }

    /// Returns the store. Use it only for the methods that do not block.
    pub fn store(&self) -> &dyn CheckpointStore {
        self.store.as_ref()
    }
}

impl Drop for Worker {
    /// Waits for the queued jobs to finish, so that the checkpoint directory is no longer in use when it is
    /// reopened.
    fn drop(&mut self) {
        let Worker::Thread { queue, thread } = self else { return };
        queue.take();
        if let Some(thread) = thread.take()
            && thread.thread().id() != std::thread::current().id()
            && thread.join().is_err()
        {
            tracing::error!("the checkpoint thread panicked");
        }
    }
}

fn write_checkpoint(
    store: &dyn CheckpointStore,
    source: &dyn FrozenSource,
) -> Result<Option<CheckpointMeta>, CheckpointError> {
    let Some(meta) = source.begin() else { return Ok(None) };
    write(store, source, &meta).inspect_err(|_| source.abandon())?;
    Ok(Some(meta))
}

fn write(
    store: &dyn CheckpointStore,
    source: &dyn FrozenSource,
    meta: &CheckpointMeta,
) -> Result<(), CheckpointError> {
    if let Some(full) = source.full() {
        return compact(store, full, meta);
    }
    let ticket = store.begin()?;
    loop {
        let writes = source.chunk(CHUNK);
        if writes.is_empty() {
            break;
        }
        store.stage(ticket, writes)?;
    }
    store.commit(ticket, meta)
}
