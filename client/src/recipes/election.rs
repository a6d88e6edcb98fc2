//! Leader election: a lock whose holder is the leader. The leader publishes a value that other clients can
//! observe.

use bytes::Bytes;
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::operations::contenders;
use quorate_core::operations::reply::Child;
use quorate_core::operations::request::Consistency;
use quorate_core::tree::path::join;

use super::MonitoredGuard;
use super::contender::{Contender, require_stat, wait_for_event, watch_children};
use super::nearest::{AFTER_ALL, is_sdk_name};
use super::resumable::Resumable;
use super::retries::Retries;
use crate::calls::lists;
use crate::client::Client;
use crate::error::{Error, Result, if_exists};
use crate::watch::OneShot;

/// An election at a path. It is compatible with the server's `Elections` gRPC service.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::recipes::Election;
///
/// let election = Election::new(&client, "/leader/billing");
/// let leadership = election.campaign("host-1").await?;
/// assert_eq!(election.leader().await?.and_then(|leader| leader.value), Some("host-1".into()));
/// leadership.resign().await?;
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    client: Client,
    path: String,
}

/// The leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The path of the leader's contender node.
    pub path: String,
    /// The fencing token of the leadership.
    pub token: Zxid,
    /// The leader's published value.
    pub value: Option<Bytes>,
}

impl Election {
    /// Returns the election at `path`. The first candidate creates its node.
    pub fn new(client: &Client, path: impl Into<String>) -> Election {
        Election { client: client.clone(), path: path.into() }
    }

    /// Becomes a candidate and waits until it is elected. Observers then see `value` as the leader's value.
    /// If the election's node is deleted meanwhile, the candidate creates it and joins again.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `GuardFailed` if another client deleted only the node that
    /// represents this candidate.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the candidacy.
    pub async fn campaign(&self, value: impl Into<Bytes>) -> Result<Leadership> {
        let value = value.into();
        loop {
            let contender = Contender::join(&self.client, &self.path, value.clone()).await?;
            let elected = async {
                contender.wait_until_first().await?;
                // The transaction that deleted the predecessor may have deleted the whole election.
                contender.check_own_node().await
            };
            match elected.await {
                Ok(()) => return Ok(Leadership { contender }),
                Err(error)
                    if matches!(error.kind(), ErrorKind::GuardFailed | ErrorKind::NoNode)
                        && contender.is_queue_deleted().await? => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Runs `job` while this client leads, and returns its result. The job gets the fencing token. If the leadership is
    /// lost, the job's future is dropped before another client can lead, and this client campaigns again.
    ///
    /// ```
    /// # quorate_fake::with_client(async |client| {
    /// let election = quorate::recipes::Election::new(&client, "/leader/billing");
    /// let job = |token| client.transaction().guard_lock("/leader/billing", token).create("/bill", "").into_future();
    /// election.lead("host-1", job).await?;
    /// # Ok(())
    /// # });
    /// ```
    ///
    /// # Errors
    /// The error of a job that has failed while it was leading, or that of [`Election::keep_campaigning`].
    ///
    /// # Cancel safety
    /// Dropping the future drops the job and resigns.
    pub async fn lead<T, E, F>(&self, value: impl Into<Bytes>, mut job: impl FnMut(Zxid) -> F) -> Result<T, E>
    where
        E: From<Error>,
        F: Future<Output = Result<T, E>>,
    {
        let (value, mut has_led) = (value.into(), false);
        loop {
            let guard = self.keep_campaigning(value.clone(), has_led).await?.monitored();
            has_led = true;
            let outcome = tokio::select! {
                biased;
                error = guard.lost() => {
                    tracing::warn!(path = self.path, %error, "the leadership is lost; campaigning again");
                    continue;
                }
                outcome = job(guard.token()) => outcome,
            };
            // A job that has failed may have noticed the loss first.
            if guard.release().await.is_ok() || outcome.is_ok() {
                return outcome;
            }
        }
    }

    /// Like [`Election::campaign`], but waits through outages and expiries. A client that `has_led` also waits through a
    /// denial or a full budget.
    ///
    /// # Errors
    /// Fails if the client was closed, or the cluster rejects the candidacy. Also fails if the client's
    /// [writes fail](Client) for a session timeout, because the program still holds something that it has lost.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the candidacy.
    pub async fn keep_campaigning(&self, value: impl Into<Bytes>, has_led: bool) -> Result<Leadership> {
        let (value, mut retries) = (value.into(), Retries::new("cannot campaign", &self.path));
        loop {
            // A leader that cannot write would only keep others from leading.
            self.client.writable().await?;
            match self.campaign(value.clone()).await {
                Ok(leadership) => return Ok(leadership),
                Err(error) => retries.wait_after(error, has_led).await?,
            }
        }
    }

    /// Returns the leader, if there is one.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the election's nodes.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn leader(&self) -> Result<Option<Leader>> {
        self.client.sync("/").await?;
        self.known_leader().await
    }

    /// Returns an observer that reports changes of the leader and its value.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the election's nodes.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn observe(&self) -> Result<LeaderObserver> {
        // This checks the permission, and brings the member up to date.
        self.client.exists(&self.path).await?;
        Ok(LeaderObserver { election: self.clone(), last: None, change: Resumable::default() })
    }

    /// Returns the first candidate, or all if other libraries take part, whose names do not sort by age.
    async fn front(&self) -> Result<Vec<Child>> {
        let list = || self.client.list(&self.path).with_stat().with_data().consistency(Consistency::Session);
        let pages = lists(&self.client, &[list().limit(1), list().after(AFTER_ALL).limit(1)]).await?;
        let front: Vec<Child> = pages.into_iter().flat_map(|page| page.children).collect();
        if front.iter().all(|child| is_sdk_name(&child.name)) {
            return Ok(front);
        }
        Ok(list().await?.children)
    }

    /// Returns a watch that fires when `leader` is no longer current. Candidates that come and go do not fire it.
    async fn watch(&self, leader: Option<&Leader>) -> Result<OneShot> {
        let Some(leader) = leader else {
            let list = || self.client.list(&self.path).limit(1).consistency(Consistency::Session);
            return Ok(watch_children(&self.client, &self.path, list).await?.1);
        };
        Ok(self.client.exists(&leader.path).consistency(Consistency::Session).and_watch().await?.1)
    }

    /// Waits until the leader differs from the `last` that an observer has reported.
    async fn next_leader(self, last: Option<Option<Leader>>) -> Result<Option<Leader>> {
        loop {
            let changed = self.watch(last.as_ref().and_then(Option::as_ref)).await?;
            let leader = self.known_leader().await?;
            if last.as_ref() != Some(&leader) {
                return Ok(leader);
            }
            wait_for_event(changed).await?;
        }
    }

    /// Returns the leader that this client's member knows.
    async fn known_leader(&self) -> Result<Option<Leader>> {
        let children = if_exists(self.front().await)?.unwrap_or_default();
        let first =
            contenders::in_order(children, |child| &child.name).into_iter().next().map(|(_, child)| child);
        let leader = |first: Child| {
            let path = join(&self.path, &first.name);
            let token = require_stat(&path, first.stat)?.czxid;
            Ok(Leader { path, token, value: first.data })
        };
        first.map(leader).transpose()
    }
}

/// Reports changes of an election's leader. Returned by [`Election::observe`].
#[derive(Debug)]
pub struct LeaderObserver {
    election: Election,
    last: Option<Option<Leader>>,
    change: Resumable<Result<Option<Leader>>>,
}

impl LeaderObserver {
    /// Returns the current leader on the first call. Later calls wait until the leader or its value changes.
    /// Short-lived leaders may be skipped.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the election's nodes.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Result<Option<Leader>> {
        let start = || self.election.clone().next_leader(self.last.clone());
        let leader = self.change.run(start).await.output?;
        self.last = Some(leader.clone());
        Ok(leader)
    }
}

/// A guard for a won election. Leadership lasts until the guard is dropped or the session ends. Dropping the
/// guard resigns in the background.
#[derive(Debug)]
#[must_use = "dropping the guard gives up the leadership"]
pub struct Leadership {
    contender: Contender,
}

impl Leadership {
    /// Returns the fencing token, which is greater than that of every earlier leader.
    pub fn token(&self) -> Zxid {
        self.contender.token()
    }

    /// Returns the path of this leader's contender node.
    pub fn path(&self) -> &str {
        self.contender.path()
    }

    /// Changes the published value.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `GuardFailed` if this candidate is no longer the leader.
    ///
    /// # Cancel safety
    /// The change is queued when the future is first polled.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<()> {
        self.contender.proclaim(value.into()).await
    }

    /// Waits until the leadership is lost, and returns the reason.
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

    /// Gives up the leadership, and waits until the resignation is committed.
    ///
    /// # Errors
    /// Fails if the session has ended, which also ends the leadership.
    ///
    /// # Cancel safety
    /// The resignation is queued when the future is first polled.
    pub async fn resign(self) -> Result<()> {
        self.contender.leave().await
    }
}
