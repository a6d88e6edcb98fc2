//! Describes locks and elections for operators: the holder, the waiters, and when each joined the queue.
//!
//! Reads this member's local state, so it also works without a quorum.

use bytes::Bytes;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Timestamp, Zxid};
use quorate_core::kv::layout;
use quorate_core::operations::command::queue_number;
use quorate_core::operations::contenders::{self, LockKind, curator_lease, is_kazoo_lease};
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::ReadRequest;
use quorate_core::tree::path::{is_within, join};

use crate::Reads;

/// Maximum number of contenders described per lock. Further contenders are only counted.
const SHOWN_MAX: usize = 20;
/// A contender's data is truncated to this many bytes.
const DATA_BYTES_MAX: usize = 200;
/// The maximum number of children of a lock node that are scanned. A larger lock is listed without its queue.
/// The limit is needed because clients can create any number of children.
const CHILDREN_MAX: i32 = 10_000;

/// One lock, or one election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The path of the lock's node.
    pub path: String,
    /// How the lock is held.
    pub kind: LockKind,
    /// The number of contenders that hold the lock.
    pub holders: usize,
    /// The holders followed by the waiters in queue order, truncated to the first 20.
    pub queue: Vec<Contender>,
    /// The number of waiters, or `None` if the node has too many children to scan.
    pub waiting: Option<usize>,
}

/// The holder of a lock, or a waiter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contender {
    /// The name of the contender's node.
    pub name: String,
    /// The contender's details, or `None` if the caller lacks READ permission on its node.
    pub details: Option<ContenderDetails>,
}

/// The details stored in a contender's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContenderDetails {
    /// The fencing token that the contender has while it holds the lock.
    pub token: Zxid,
    /// When the contender joined the queue.
    pub since: Timestamp,
    /// The session that owns the contender's node.
    pub session: SessionId,
    /// The start of the data that the contender stored to describe itself.
    pub data: Option<Bytes>,
}

/// Consecutive locks, in path order.
#[derive(Clone, Debug, Default)]
pub struct LockPage {
    /// The locks that the caller may READ.
    pub locks: Vec<Lock>,
    /// The number of the others.
    pub hidden: usize,
    /// Whether another page follows.
    pub more: bool,
}

impl Reads {
    /// Returns the page of the locks within `root` that starts after `after`.
    ///
    /// # Errors
    /// The same as [`Reads::read`].
    pub async fn locks(
        &self,
        identities: &[Identity],
        root: &str,
        after: &str,
        page_size: usize,
    ) -> Result<LockPage, Error> {
        let paths = self.run_long_read(|| self.local.with_state(|state| state.lock_paths())).await;
        let mut page = LockPage::default();
        for path in
            paths.into_iter().filter(|path| path.as_str() > after && (root == "/" || is_within(path, root)))
        {
            if page.locks.len() == page_size {
                return Ok(LockPage { more: true, ..page });
            }
            match self.lock(identities, &path).await {
                Ok(lock) if !lock.queue.is_empty() || lock.waiting.is_none() => page.locks.push(lock),
                // Skip a lock that was released in the meantime.
                Ok(_) => {}
                Err(error) if error.kind == ErrorKind::NoNode => {}
                Err(error) if error.kind == ErrorKind::NoAuth => page.hidden += 1,
                Err(error) => return Err(error),
            }
        }
        Ok(page)
    }

    /// Returns the holder and the waiters of the lock at `path`.
    ///
    /// # Errors
    /// The same as [`Reads::read`].
    pub async fn lock(&self, identities: &[Identity], path: &str) -> Result<Lock, Error> {
        let get = ReadRequest::Get { path: path.into(), watch: None };
        let ReadResult::Data { data, stat } = self.read_local(identities, &get).await? else {
            return Err(Error::new(ErrorKind::Internal, "unexpected result of a get request"));
        };
        if stat.num_children > CHILDREN_MAX {
            let kind = LockKind::Exclusive;
            return Ok(Lock { path: path.into(), kind, holders: 0, queue: Vec::new(), waiting: None });
        }
        let children = self.child_names(identities, path).await?;
        let is_key = layout::key_of(path).is_some();
        let mut names = in_order(&children, |name| {
            if is_key { (name == layout::LOCK).then_some(0) } else { queue_number(name) }
        });
        let has_leases = names.is_empty() && !is_key;
        if has_leases {
            let data = data.unwrap_or_default();
            names =
                in_order(&children, |name| curator_lease(name).or(is_kazoo_lease(name, &data).then_some(0)));
        }
        let (mut queue, mut length) = (Vec::new(), names.len());
        for name in &names {
            match self.contender(identities, path, name).await {
                Some(contender) => queue.push(contender),
                None => length -= 1,
            }
            // Read on only while every contender so far is a holder.
            if queue.len() >= SHOWN_MAX && queue.len().is_power_of_two() && holders(&queue).1 < queue.len() {
                break;
            }
        }
        let (kind, holders) = match names.last() {
            _ if is_key => (LockKind::Consul, length),
            Some(last) if has_leases => {
                let waits = self.lease_waits(identities, path, last).await;
                (LockKind::Semaphore, length.saturating_sub(waits.into()))
            }
            _ => holders(&queue),
        };
        queue.truncate(SHOWN_MAX);
        Ok(Lock { path: path.into(), kind, holders, queue, waiting: Some(length - holders) })
    }

    /// Returns whether the newest lease of Curator's semaphore is a waiter's. Curator creates a lease while it holds the
    /// lock beside `leases`, and keeps that lock until a permit is free.
    async fn lease_waits(&self, identities: &[Identity], leases: &str, newest: &str) -> bool {
        let Some(semaphore) = leases.strip_suffix("/leases") else { return false };
        let lock = format!("{semaphore}/locks");
        let children = self.child_names(identities, &lock).await.unwrap_or_default();
        let Some(first) = in_order(&children, queue_number).first().copied() else { return false };
        let holder = self.contender(identities, &lock, first).await.and_then(|holder| holder.details);
        let lease = self.contender(identities, leases, newest).await.and_then(|lease| lease.details);
        holder
            .zip(lease)
            .is_some_and(|(holder, lease)| holder.session == lease.session && holder.token < lease.token)
    }

    /// Returns `None` if the contender has left.
    async fn contender(&self, identities: &[Identity], lock: &str, name: &str) -> Option<Contender> {
        let get = ReadRequest::Get { path: join(lock, name), watch: None };
        let details = match self.read_local(identities, &get).await {
            Ok(ReadResult::Data { data, stat }) => Some(ContenderDetails {
                token: stat.czxid,
                since: stat.ctime,
                session: stat.ephemeral_owner,
                data: data.map(|data| data.slice(..data.len().min(DATA_BYTES_MAX))),
            }),
            Err(error) if error.kind == ErrorKind::NoNode => return None,
            _ => None,
        };
        Some(Contender { name: name.into(), details })
    }

    async fn child_names(&self, identities: &[Identity], path: &str) -> Result<Vec<String>, Error> {
        let list = ReadRequest::List {
            path: path.into(),
            after: None,
            limit: 0,
            with_stat: false,
            with_data: false,
            watch: None,
        };
        match self.read_local(identities, &list).await? {
            ReadResult::Children { children, .. } => {
                Ok(children.into_iter().map(|child| child.name).collect())
            }
            _ => Err(Error::new(ErrorKind::Internal, "unexpected result of a list request")),
        }
    }
}

/// Returns the names that have a `position`, in its order.
fn in_order(names: &[String], position: impl Fn(&str) -> Option<u32>) -> Vec<&str> {
    let mut names: Vec<_> = names.iter().filter_map(|name| Some((position(name)?, name.as_str()))).collect();
    names.sort_unstable();
    names.into_iter().map(|(_, name)| name).collect()
}

fn holders(queue: &[Contender]) -> (LockKind, usize) {
    contenders::holders(queue.iter().map(|Contender { name, details }| {
        (name.as_str(), details.as_ref().and_then(|details| details.data.as_deref()).unwrap_or_default())
    }))
}
