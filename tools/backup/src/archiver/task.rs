//! Runs a piece of work beside the log stream.

use tokio::task::JoinSet;

/// At most one running task, which is aborted on drop.
///
/// The work is a task rather than a future that the archiver polls, because the archiver pauses for each upload. A
/// paused request could time out, or hold the S3 client's lock on its credentials, which that upload needs.
pub struct Task<T>(JoinSet<T>);

impl<T: 'static> Task<T> {
    pub fn idle() -> Task<T> {
        Task(JoinSet::new())
    }

    /// Starts `work`, unless the task is running.
    pub fn start(&mut self, work: impl Future<Output = T> + 'static) {
        if !self.is_running() {
            self.0.spawn_local(work);
        }
    }

    /// Returns whether work was started whose result has not been taken.
    pub fn is_running(&self) -> bool {
        !self.0.is_empty()
    }

    /// Waits for the result. Never returns if the task is idle.
    ///
    /// # Cancel safety
    /// Cancel safe: the work continues, and its result is kept.
    pub async fn result(&mut self) -> T {
        match self.0.join_next().await {
            Some(Ok(result)) => result,
            Some(Err(failure)) => std::panic::resume_unwind(failure.into_panic()),
            None => std::future::pending().await,
        }
    }

    /// Ends the work, and waits until it has removed its temporary files.
    pub async fn abort(&mut self) {
        self.0.shutdown().await;
    }
}
