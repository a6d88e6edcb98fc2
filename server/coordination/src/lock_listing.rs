//! Describes locks and elections for operators: the holder, the waiters, and how long each has held or waited.
//!
//! Reads this member's local state, so it also works without a quorum.

use bytes::Bytes;
use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Timestamp, Zxid};
use quorate_core::operations::contenders::LockKind;
use quorate_core::state::QueuedNode;
use quorate_core::tree::path::join;
use quorate_state::local_state::Acquired;

use crate::Reads;

/// Maximum number of contenders described per lock in a list. Further contenders are only counted.
const LISTED_MAX: usize = 20;
/// Maximum number of contenders described for a lock that the caller has named.
const SHOWN_MAX: usize = 5_000;
/// A contender's data is truncated to this many bytes.
const DATA_BYTES_MAX: usize = 200;

/// One lock, or one election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The path of the lock's node.
    pub path: String,
    /// How the lock is held.
    pub kind: LockKind,
    /// The number of contenders that hold the lock.
    pub holders: usize,
    /// The holders followed by the waiters in queue order. It may be truncated.
    pub queue: Vec<Contender>,
    /// The number of waiters.
    pub waiting: usize,
}

/// The holder of a lock, or a waiter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contender {
    /// The name of the contender's node.
    pub name: String,
    /// The contender's details, or `None` if the caller is no operator and may not read its node.
    pub details: Option<ContenderDetails>,
}

/// The details stored in a contender's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContenderDetails {
    /// The fencing token that the contender has while it holds the lock.
    pub token: Zxid,
    /// When the contender joined the queue.
    pub since: Timestamp,
    /// How long a holder has held the lock, or a waiter has waited.
    pub duration_ms: u64,
    /// Whether the holder may have held the lock for longer.
    pub is_lower_bound: bool,
    /// The session that owns the contender's node.
    pub session: SessionId,
    /// The start of the data that the contender stored to describe itself, if the caller may read it.
    pub data: Option<Bytes>,
}

/// Consecutive locks, in path order.
#[derive(Clone, Debug, Default)]
pub struct LockPage {
    /// The locks: all for an operator, and otherwise those that the caller may read.
    pub locks: Vec<Lock>,
    /// Whether another page follows.
    pub more: bool,
}

impl Reads {
    /// Returns the page of the locks within `root` that starts after `after`.
    pub async fn locks(
        &self,
        identities: &[Identity],
        root: &str,
        after: &str,
        page_size: usize,
    ) -> LockPage {
        let paths = self.run_long_read(|| self.local.with_state(|state| state.lock_paths(root))).await;
        let mut page = LockPage::default();
        for path in paths.into_iter().filter(|path| path.as_str() > after) {
            let shown_max = if path == root { SHOWN_MAX } else { LISTED_MAX };
            // A lock may have been released in the meantime.
            let Some(lock) = self.describe(identities, &path, shown_max).ok().filter(|lock| lock.holders > 0)
            else {
                continue;
            };
            if page.locks.len() == page_size {
                return LockPage { more: true, ..page };
            }
            page.locks.push(lock);
            tokio::task::yield_now().await;
        }
        page
    }

    /// Returns the holders and the waiters of the lock at `path`.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if the caller is no operator and may not read the lock's node.
    pub async fn lock(&self, identities: &[Identity], path: &str) -> Result<Lock, Error> {
        self.run_long_read(|| self.describe(identities, path, SHOWN_MAX)).await
    }

    fn describe(&self, identities: &[Identity], path: &str, shown_max: usize) -> Result<Lock, Error> {
        let is_operator = self.authorizer.acts_as(Role::Operator, identities);
        let now = self.replica.time();
        self.local.with_state(|state| {
            let is_denied =
                |path: &str| state.permits_path(path, Permissions::READ, identities) == Some(false);
            let is_lock_denied = is_denied(path);
            if is_lock_denied && !is_operator {
                return Err(Error::new(ErrorKind::NoAuth, path));
            }
            let queue = state.lock_queue(path).ok_or_else(|| Error::new(ErrorKind::NoNode, path))?;
            let contender = |(position, QueuedNode { name, stat, data }): (usize, &QueuedNode<'_>)| {
                let is_readable = !is_lock_denied && !is_denied(&join(path, name));
                let began = match position < queue.holders {
                    true => self.local.acquired(path, &queue, stat),
                    false => Acquired { time: stat.ctime, is_exact: true },
                };
                let details = ContenderDetails {
                    token: stat.czxid,
                    since: stat.ctime,
                    duration_ms: now.0.saturating_sub(began.time.0).try_into().unwrap_or(0),
                    is_lower_bound: !began.is_exact,
                    session: stat.ephemeral_owner,
                    data: data
                        .filter(|_| is_readable)
                        .map(|data| Bytes::copy_from_slice(&data[..data.len().min(DATA_BYTES_MAX)])),
                };
                Contender { name: (*name).into(), details: (is_readable || is_operator).then_some(details) }
            };
            Ok(Lock {
                path: path.into(),
                kind: queue.kind,
                holders: queue.holders,
                queue: queue.contenders.iter().enumerate().take(shown_max).map(contender).collect(),
                waiting: queue.contenders.len() - queue.holders,
            })
        })
    }
}
