//! An ephemeral node that returns after an expiry or a deletion.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::error::ErrorKind;
use quorate_core::id::{SessionId, Zxid};
use quorate_core::tree::znode::CreateMode;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::contender::{wait_for_event, wait_for_loss};
use super::retries::Retries;
use crate::client::Client;
use crate::error::{Error, Result};

/// An ephemeral node that its client creates again whenever it is lost. Dropping this value deletes the node.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// let node = client.keep_ephemeral("/host-1", "10.0.0.1").await?;
/// node.set("10.0.0.2").await?;
/// assert!(node.is_held());
/// node.close().await?;
/// assert!(client.exists("/host-1").await?.is_none());
/// # Ok(())
/// # });
/// ```
#[derive(Debug)]
#[must_use = "dropping this value deletes the node"]
pub struct KeptNode {
    path: String,
    /// The data that a new node gets.
    data: watch::Sender<Bytes>,
    latest: watch::Receiver<Option<Created>>,
    /// Dropping this sender makes the task delete the node and end.
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<()>>,
}

/// A node, with a client that is pinned to its session.
#[derive(Clone, Debug)]
struct Created {
    client: Client,
    token: Zxid,
}

struct Keeper {
    client: Client,
    path: String,
    data: watch::Receiver<Bytes>,
    latest: watch::Sender<Option<Created>>,
}

impl Client {
    /// Creates an ephemeral node, and keeps it through expiries until the result is dropped. If another session's
    /// ephemeral node has the path, as after a restart of the process, this waits for up to two session timeouts.
    ///
    /// # Errors
    /// Same as [`Client::create`].
    ///
    /// # Cancel safety
    /// Dropping the future deletes the node.
    pub async fn keep_ephemeral(&self, path: &str, data: impl Into<Bytes>) -> Result<KeptNode> {
        let (data, latest) = (watch::Sender::new(data.into()), watch::Sender::new(None));
        let (stop, stopped) = oneshot::channel();
        let mut node = latest.subscribe();
        let keeper = Keeper { client: self.clone(), path: path.into(), data: data.subscribe(), latest };
        let task = self.handle.runtime.spawn(keeper.run(stopped));
        if node.changed().await.is_err() {
            return Err(task.await.ok().and_then(Result::err).unwrap_or(Error::Closed));
        }
        Ok(KeptNode { path: path.into(), data, latest: node, stop, task })
    }
}

impl KeptNode {
    /// Returns whether the node is known to exist now.
    pub fn is_held(&self) -> bool {
        self.latest.borrow().as_ref().is_some_and(|node| node.client.session.loss().is_none())
    }

    /// Replaces the node's data, which every later node gets too. While there is no node, this waits for the next.
    ///
    /// # Errors
    /// Same as [`Client::set`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the data may or may not have been set.
    pub async fn set(&self, data: impl Into<Bytes>) -> Result<()> {
        let (data, mut latest) = (data.into(), self.latest.clone());
        loop {
            let node = latest.borrow_and_update().clone();
            if let Some(Created { client, token }) = node {
                match client
                    .transaction()
                    .guard_created(&self.path, token)
                    .set(&self.path, data.clone())
                    .await
                {
                    Ok(_) => {
                        self.data.send_replace(data.clone());
                        // A node that has replaced this one meanwhile may have the old data.
                        if client
                            .exists(&self.path)
                            .await
                            .is_ok_and(|stat| stat.is_some_and(|stat| stat.czxid == token))
                        {
                            return Ok(());
                        }
                    }
                    Err(Error::SessionExpired | Error::OutcomeUnknown) => {}
                    Err(error) if error.kind() == ErrorKind::GuardFailed => {}
                    Err(error) => return Err(error),
                }
            }
            latest.changed().await.map_err(|_| Error::Closed)?;
        }
    }

    /// Deletes the node, and waits until that is committed.
    ///
    /// # Errors
    /// Fails with the error that has made the client give the node up, if any.
    ///
    /// # Cancel safety
    /// The deletion continues if the future is dropped.
    pub async fn close(self) -> Result<()> {
        drop(self.stop);
        self.task.await.unwrap_or(Err(Error::Closed))
    }
}

impl Keeper {
    async fn run(self, mut stop: oneshot::Receiver<()>) -> Result<()> {
        let mut patience = Some(2 * self.client.session_timeout());
        loop {
            let mut retries = Retries::new("cannot create the ephemeral node", &self.path);
            let node = loop {
                let client = tokio::select! {
                    biased;
                    _ = &mut stop => return Ok(()),
                    client = self.wait_until_free(patience) => client,
                };
                // The create is not cancelled, because its node could then not be deleted.
                match async { self.create(client?).await }.await {
                    Ok(node) => break node,
                    Err(error) => tokio::select! {
                        _ = &mut stop => return Ok(()),
                        waited = retries.wait_after(error, patience.is_none()) => waited?,
                    },
                }
            };
            patience = None;
            self.latest.send_replace(Some(node.clone()));
            let is_stopped = tokio::select! {
                _ = &mut stop => true,
                () = self.lost(&node) => false,
            };
            self.latest.send_replace(None);
            if is_stopped {
                let deleted = node.client.delete_own(&self.path, node.token).await;
                // The node ends with its session.
                return deleted.or_else(|error| node.client.session.ended.get().map(drop).ok_or(error));
            }
        }
    }

    /// Waits for a session, and for at most `limit` until no ephemeral node has the path. Returns a pinned client.
    async fn wait_until_free(&self, limit: Option<Duration>) -> Result<Client> {
        let client = self.client.ensure_session().await?.pinned_to_latest();
        let free = async {
            // The create reports any error that matters.
            while let Ok((Some(stat), changed)) = client.exists(&self.path).and_watch().await {
                let may_expire =
                    stat.ephemeral_owner != SessionId(0) && stat.ephemeral_owner != client.session_id();
                if !may_expire || wait_for_event(changed).await.is_err() {
                    break;
                }
            }
        };
        let _ = tokio::time::timeout(limit.unwrap_or(Duration::MAX), free).await;
        Ok(client)
    }

    async fn create(&self, client: Client) -> Result<Created> {
        let data = self.data.borrow().clone();
        let token = client.create(&self.path, data).mode(CreateMode::Ephemeral).await?.stat.czxid;
        Ok(Created { client, token })
    }

    /// Waits until the node is deleted or its session has ended.
    async fn lost(&self, node: &Created) {
        let mut retries = Retries::new("cannot watch the ephemeral node", &self.path);
        loop {
            let error = wait_for_loss(node.client.clone(), self.path.clone(), node.token).await;
            if error.kind() != ErrorKind::NoAuth || retries.wait_after(error, true).await.is_err() {
                return;
            }
        }
    }
}
