//! A fair distributed semaphore: a limited number of holders at a time.

use bytes::Bytes;
use quorate_core::id::Zxid;
use quorate_core::operations::contenders::{Sharing, check_permits, in_order, semaphore_data};
use quorate_core::operations::reply::Child;
use quorate_core::operations::request::Consistency;

use super::MonitoredGuard;
use super::contender::{Contender, wait_for_event};
use super::line::{Place, Recipe};
use crate::client::Client;
use crate::error::{Error, Result, rejected};

/// With more permits than this, a waiter watches the whole queue instead of single nodes.
const WATCHES_MAX: usize = 128;

/// A semaphore at a path. While it has holders, it rejects a client with another number of permits.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::recipes::Semaphore;
///
/// let uploads = Semaphore::new(&client, "/uploads", 2);
/// let (first, _second) = (uploads.acquire().await?, uploads.acquire().await?);
/// assert!(uploads.try_acquire().await?.is_none());
/// first.release().await?;
/// assert!(uploads.try_acquire().await?.is_some());
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Semaphore {
    client: Client,
    path: String,
    permits: usize,
}

impl Semaphore {
    /// Returns the semaphore at `path`. Its node is created on first use.
    pub fn new(client: &Client, path: impl Into<String>, permits: usize) -> Semaphore {
        Semaphore { client: client.clone(), path: path.into(), permits }
    }

    /// Waits for a permit.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `GuardFailed` if another client deleted the node that
    /// represents this client in the wait queue. Fails with `BadArguments` if the semaphore has 0 permits, or
    /// its holders use another number.
    ///
    /// # Cancel safety
    /// Dropping the future removes this contender from the wait queue.
    pub async fn acquire(&self) -> Result<Permit> {
        let contender = Contender::join(&self.client, &self.path, self.data()?).await?;
        if self.blockers(&contender).await?.is_none() {
            return Ok(Permit { contender });
        }
        // Permits are granted in order, so this task cannot get one before the session's earlier tasks.
        let _place = Place::wait(&self.client, Recipe::Semaphore, &self.path, Some(contender.token())).await;
        tokio::select! {
            granted = self.wait(&contender) => granted?,
            error = contender.lost() => return Err(error),
        }
        Ok(Permit { contender })
    }

    fn data(&self) -> Result<Bytes> {
        if self.permits == 0 {
            return Err(Error::BadArguments("a semaphore needs at least one permit".into()));
        }
        Ok(semaphore_data(self.permits).into())
    }

    async fn wait(&self, contender: &Contender) -> Result<()> {
        loop {
            let mut changed = None;
            if self.permits > WATCHES_MAX {
                let list = contender.client().list(&self.path).limit(1).consistency(Consistency::Session);
                changed = Some(list.and_watch().await?.1);
            }
            match (self.blockers(contender).await?, changed) {
                (None, _) => return Ok(()),
                (Some(_), Some(changed)) => drop(wait_for_event(changed).await?),
                (Some(blockers), None) => contender.wait_for_any_deletion(&blockers).await?,
            }
        }
    }

    /// Returns predecessors of which at least one must leave, or `None` if the contender has a permit.
    async fn blockers(&self, contender: &Contender) -> Result<Option<Vec<String>>> {
        let permits = u32::try_from(self.permits).unwrap_or(u32::MAX);
        let ahead = contender.ahead(permits);
        let list = contender.client().list(&self.path).with_data().consistency(Consistency::Session);
        let (front, own) = (list.limit(permits).into_future(), contender.number()?);
        let mut ahead = ahead.await?;
        let front = in_order(front.await?.children, |child| &child.name);
        let front =
            Vec::from_iter(front.into_iter().filter(|(number, _)| *number < own).map(|(_, child)| child));
        let data = |child: &Child| child.data.clone().unwrap_or_default();
        if let Some(first) = front.first() {
            check_permits(&self.path, self.permits, &data(first)).map_err(rejected)?;
        }
        // A contender with another number must first be rejected, or become the first and have this one rejected.
        let sharing = Sharing::Permits(self.permits);
        let blocks =
            |(position, child): (usize, &Child)| sharing.waits_for(position, &child.name, &data(child));
        Ok(match ahead.len().checked_sub(self.permits) {
            Some(surplus) => Some(ahead.split_off(surplus)),
            None => front.iter().enumerate().any(blocks).then_some(ahead),
        })
    }

    /// Takes a permit if one is free, and returns `None` otherwise.
    ///
    /// # Errors
    /// Fails if the session has ended.
    ///
    /// # Cancel safety
    /// Dropping the future removes this client from the semaphore's wait queue.
    pub async fn try_acquire(&self) -> Result<Option<Permit>> {
        let contender = Contender::try_join(&self.client, &self.path, self.data()?).await?;
        if self.blockers(&contender).await?.is_none() {
            return Ok(Some(Permit { contender }));
        }
        contender.leave().await?;
        Ok(None)
    }
}

/// An acquired permit. It is held until this value is dropped or the session ends. Dropping it releases the
/// permit in the background.
#[derive(Debug)]
#[must_use = "dropping the permit releases it"]
pub struct Permit {
    contender: Contender,
}

impl Permit {
    /// Returns the fencing token. To make a transaction conditional on this permit, pass [`Permit::path`] and
    /// the token to [`guard_created`](crate::Transaction::guard_created).
    pub fn token(&self) -> Zxid {
        self.contender.token()
    }

    /// Returns the path of the holder's contender node.
    pub fn path(&self) -> &str {
        self.contender.path()
    }

    /// Waits until the permit is lost, and returns the reason.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) -> Error {
        self.contender.lost().await
    }

    /// Returns a guard whose loss can be polled, and is reported before the session can expire.
    pub fn monitored(self) -> MonitoredGuard {
        MonitoredGuard::new(self.contender)
    }

    /// Releases the permit, and waits until the release is committed.
    ///
    /// # Errors
    /// Fails if the session has ended, which also releases the permit.
    ///
    /// # Cancel safety
    /// The release is queued when the future is first polled.
    pub async fn release(self) -> Result<()> {
        self.contender.leave().await
    }
}
