//! A barrier: processes wait while its node exists.

use bytes::Bytes;
use quorate_core::error::ErrorKind;
use quorate_core::operations::request::Consistency;
use quorate_core::tree::znode::Stat;

use super::contender::wait_for_event;
use super::resumable::{Finished, Resumable};
use crate::client::Client;
use crate::error::{Result, if_exists};
use crate::watch::OneShot;

/// A barrier at a path.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::recipes::Barrier;
///
/// let maintenance = Barrier::new(&client, "/maintenance");
/// maintenance.close().await?;
/// // Usually other processes wait.
/// tokio::try_join!(maintenance.wait(), maintenance.open())?;
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Barrier {
    client: Client,
    path: String,
    reading: Resumable<Result<(Option<Stat>, OneShot)>>,
}

impl Barrier {
    /// Returns the barrier at `path`. It is open until [`Barrier::close`].
    pub fn new(client: &Client, path: impl Into<String>) -> Barrier {
        Barrier { client: client.clone(), path: path.into(), reading: Resumable::default() }
    }

    /// Closes the barrier, and returns whether it was open. It stays closed after the session ends.
    ///
    /// # Errors
    /// Same as [`Client::create`], except `NodeExists`.
    ///
    /// # Cancel safety
    /// A request that was already queued is applied even if the future is dropped.
    pub async fn close(&self) -> Result<bool> {
        loop {
            match self.client.create(&self.path, Bytes::new()).await {
                Ok(_) => return Ok(true),
                Err(error) if error.kind() == ErrorKind::NodeExists => return Ok(false),
                Err(error) if error.kind() == ErrorKind::NoNode => {
                    let parent = self.path.rsplit_once('/').map_or("/", |(parent, _)| parent);
                    self.client.ensure_path(parent).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Opens the barrier, and returns whether it was closed.
    ///
    /// # Errors
    /// Same as [`Client::delete`], except `NoNode`.
    ///
    /// # Cancel safety
    /// A request that was already queued is applied even if the future is dropped.
    pub async fn open(&self) -> Result<bool> {
        Ok(if_exists(self.client.delete(&self.path).await)?.is_some())
    }

    /// Waits until the barrier opens, even if it closes again at once.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the barrier's node.
    ///
    /// # Cancel safety
    /// This method is cancel safe. The next call uses the read that was in flight, unless the client has since learnt
    /// of a change. It does not see that the barrier was open between the two calls.
    pub async fn wait(&self) -> Result<()> {
        let mut consistency = Consistency::Linearizable;
        let mut closed_at = None;
        loop {
            let Finished { output, was_resumed } = self.reading.run(|| self.clone().read(consistency)).await;
            let (stat, changed) = output?;
            if was_resumed && changed.has_fired() {
                continue;
            }
            // Another node shows that the barrier was open in between.
            if stat.is_none_or(|stat| *closed_at.get_or_insert(stat.czxid) != stat.czxid) {
                return Ok(());
            }
            wait_for_event(changed).await?;
            // Only the first read must be linearizable. The watch has reported every change since then, so
            // later reads can use session consistency.
            consistency = Consistency::Session;
        }
    }

    async fn read(self, consistency: Consistency) -> Result<(Option<Stat>, OneShot)> {
        self.client.exists(&self.path).consistency(consistency).and_watch().await
    }
}
