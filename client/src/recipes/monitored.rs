//! A lock or leadership whose loss can be polled, and is reported ahead of the session's expiry.
//!
//! Invariants:
//! - a loss is final, even if the session recovers;
//! - a loss does not delete the holder's node, so that the holder has as long as possible to stop.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use tokio::sync::watch;

use super::contender::{Contender, lost};
use crate::error::{Error, Result};
use crate::sync::OwnedTask;

/// A guard that watches for its own loss in the background. Dropping it releases the lock or leadership.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// let guard = quorate::recipes::Lock::new(&client, "/lock").acquire().await?.monitored();
/// assert!(guard.check().is_ok());
/// client.delete_recursive("/lock").await?;
/// assert_eq!(Err(guard.lost().await), guard.check());
/// # Ok(())
/// # });
/// ```
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct MonitoredGuard {
    task: OwnedTask,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    contender: Contender,
    loss: watch::Sender<Option<Error>>,
}

impl MonitoredGuard {
    pub(super) fn new(contender: Contender) -> MonitoredGuard {
        let shared = Arc::new(Shared { contender, loss: watch::Sender::new(None) });
        let task = shared.contender.client().handle.runtime.spawn(shared.clone().monitor());
        MonitoredGuard { task: OwnedTask(task), shared }
    }

    /// Returns the fencing token, which is greater than that of every earlier holder.
    pub fn token(&self) -> Zxid {
        self.shared.contender.token()
    }

    /// Returns the path of the holder's contender node.
    pub fn path(&self) -> &str {
        self.shared.contender.path()
    }

    /// Checks that the lock is held, without a request. It reads the clock, and so is right immediately after a
    /// pause of the process.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] once only a tenth of the session timeout was left; `GuardFailed` if another
    /// client deleted the holder's node; [`Error::Closed`] after a release; or the error that ended the session.
    pub fn check(&self) -> Result<()> {
        if let Some(error) = self.shared.contender.client().session.loss() {
            self.shared.record(error);
        }
        self.shared.loss.borrow().clone().map_or(Ok(()), Err)
    }

    /// Waits until [`MonitoredGuard::check`] fails, and returns its error.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) -> Error {
        let mut loss = self.shared.loss.subscribe();
        loop {
            if let Err(error) = self.check() {
                return error;
            }
            loss.changed().await.expect("this guard owns the sender");
        }
    }

    /// Changes the data of the holder's node, like [`Leadership::proclaim`](super::Leadership::proclaim).
    ///
    /// # Errors
    /// Fails if the session has ended, or with `GuardFailed` if the lock is lost.
    ///
    /// # Cancel safety
    /// The change is queued when the future is first polled.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<()> {
        self.shared.contender.proclaim(value.into()).await
    }

    /// Releases the lock, and waits until that is committed or the session ends.
    ///
    /// # Errors
    /// Fails like [`MonitoredGuard::check`] if the lock was lost before this call, even unnoticed.
    ///
    /// # Cancel safety
    /// The release is queued before this method returns.
    pub fn release(&self) -> impl Future<Output = Result<()>> + use<> {
        let (held, token) = (self.check(), self.token());
        self.shared.record(Error::Closed);
        self.task.0.abort();
        let session = self.shared.contender.client().session.clone();
        let deletion = self.shared.contender.delete();
        async move {
            held?;
            match deletion.await {
                Err(error) if matches!(error.kind(), ErrorKind::GuardFailed | ErrorKind::NoNode) => {
                    Err(lost(token))
                }
                // The node ends with the session.
                Err(_) if session.ended.get().is_some() => Ok(()),
                result => result,
            }
        }
    }
}

impl Drop for MonitoredGuard {
    fn drop(&mut self) {
        // The aborted task drops the contender only later, and the client's next write must not fail meanwhile.
        self.shared.contender.hold.release();
    }
}

impl Shared {
    async fn monitor(self: Arc<Shared>) {
        self.record(tokio::select! {
            error = self.contender.lost() => error,
            () = self.contender.client().session.lapsed() => Error::SessionExpired,
        });
    }

    fn record(&self, error: Error) {
        self.loss.send_modify(|loss| _ = loss.get_or_insert(error));
    }
}
