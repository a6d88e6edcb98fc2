//! Group membership: each member is an ephemeral node with data, and leaves when its session ends.

use bytes::Bytes;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
use quorate_core::tree::path::join;

use super::contender::{Contender, require_stat};
use super::resumable::Resumable;
use super::{MonitoredGuard, TreeCache};
use crate::client::Client;
use crate::error::{Error, Result, if_exists};
use crate::session::Access;

/// A group at a path.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::recipes::Group;
///
/// let workers = Group::new(&client, "/workers");
/// let membership = workers.join("host-1").await?;
/// assert_eq!(workers.members().await?[0].data, Some("host-1".into()));
/// membership.leave().await?;
/// assert!(workers.members().await?.is_empty());
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Group {
    client: Client,
    path: String,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The path of the member's node.
    pub path: String,
    /// The zxid at which the member joined. A member that joined later has a higher value.
    pub token: Zxid,
    /// The data that the member published.
    pub data: Option<Bytes>,
}

impl Group {
    /// Returns the group at `path`. The first member creates its node.
    pub fn new(client: &Client, path: impl Into<String>) -> Group {
        Group { client: client.clone(), path: path.into() }
    }

    /// Joins the group. The member stays in the group until the returned guard is dropped or the session
    /// ends.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not create a node in the group.
    ///
    /// # Cancel safety
    /// If the future is dropped, this member leaves the group.
    pub async fn join(&self, data: impl Into<Bytes>) -> Result<Membership> {
        let contender = Contender::join(&self.client, &self.path, data.into()).await?;
        Ok(Membership { contender })
    }

    /// Returns the members, in the order of joining.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the group's nodes.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn members(&self) -> Result<Vec<Member>> {
        let list =
            self.client.list(&self.path).with_stat().with_data().consistency(Consistency::Linearizable).await;
        let children = if_exists(list)?.map(|list| list.children).unwrap_or_default();
        let member = |found: quorate_core::operations::reply::Child| {
            let path = join(&self.path, &found.name);
            let token = require_stat(&path, found.stat)?.czxid;
            Ok(Member { path, token, data: found.data })
        };
        children.into_iter().map(member).collect()
    }

    /// Returns an observer that reports changes of the members and their data. It ends with the session if the client
    /// holds a guard, such as a membership.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the group's nodes.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn observe(&self) -> Result<GroupObserver> {
        // A cache would omit the members that this client may not read, instead of reporting the denial.
        self.members().await?;
        let mut group = self.clone();
        // A member that waits for changes must not go on as if it were still in the group.
        if self.client.chosen(Access::Write).retains(Access::Write) {
            group.client = self.client.pinned();
        }
        Ok(GroupObserver { group, loading: Resumable::default(), cache: None, last: None })
    }
}

/// Reports changes of a group's members. Returned by [`Group::observe`].
#[derive(Debug)]
pub struct GroupObserver {
    group: Group,
    /// Started by the first call, which therefore sees the client's earlier writes.
    loading: Resumable<Result<TreeCache>>,
    cache: Option<TreeCache>,
    last: Option<Vec<Member>>,
}

impl GroupObserver {
    /// Returns the current members on the first call. Later calls wait until the members or their data
    /// change.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the group's nodes.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Result<Vec<Member>> {
        let cache = match &mut self.cache {
            Some(cache) => cache,
            None => {
                let group = self.group.clone();
                let start = || async move { TreeCache::start(&group.client, group.path).await };
                self.cache.insert(self.loading.run(start).await.output?)
            }
        };
        loop {
            if let Some(error) = cache.error() {
                return Err(error);
            }
            let prefix = join(&self.group.path, "");
            let is_member = |path: &str| {
                path.strip_prefix(&prefix).is_some_and(|name| !name.is_empty() && !name.contains('/'))
            };
            let nodes = cache.snapshot().into_iter().filter(|(path, _)| is_member(path));
            let members: Vec<Member> =
                nodes.map(|(path, node)| Member { path, token: node.stat.czxid, data: node.data }).collect();
            if self.last.as_ref() != Some(&members) {
                self.last = Some(members.clone());
                return Ok(members);
            }
            cache.changed().await?;
        }
    }
}

/// A guard for a group membership, which lasts until the guard is dropped or the session ends. Dropping the
/// guard leaves the group in the background.
#[derive(Debug)]
#[must_use = "dropping the guard leaves the group"]
pub struct Membership {
    contender: Contender,
}

impl Membership {
    /// Returns the path of this member's node.
    pub fn path(&self) -> &str {
        self.contender.path()
    }

    /// Returns the zxid at which this member joined.
    pub fn token(&self) -> Zxid {
        self.contender.token()
    }

    /// Changes the member's data.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoNode` if this member's node has been deleted.
    ///
    /// # Cancel safety
    /// The change is queued when the future is first polled.
    pub async fn set(&self, data: impl Into<Bytes>) -> Result<()> {
        // If the group was deleted and recreated, another member may have a node with the same path.
        match self.contender.proclaim(data.into()).await {
            Err(Error::Refused { error, zxid }) if error.kind == ErrorKind::GuardFailed => {
                Err(Error::Refused { error: Rejection::new(ErrorKind::NoNode, self.path()), zxid })
            }
            result => result,
        }
    }

    /// Waits until the membership is lost, and returns the reason.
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

    /// Leaves the group, and waits until the removal is committed.
    ///
    /// # Errors
    /// Fails if the session has ended, which also ends the membership.
    ///
    /// # Cancel safety
    /// The request to leave is queued when the future is first polled.
    pub async fn leave(self) -> Result<()> {
        self.contender.leave().await
    }
}
