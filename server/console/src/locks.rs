//! The API of the Locks page: the holder and the waiters of each lock and election.

use axum::Json;
use quorate_coordination::lock_listing::{Contender, Lock, LockPage};
use serde::{Deserialize, Serialize};

use crate::request::{JsonResult, Principal};
use crate::tree::owner;

/// The maximum number of locks in one response.
const PAGE_SIZE: usize = 50;

/// The query of `GET /api/locks`.
#[derive(Debug, Default, Deserialize)]
pub struct LocksQuery {
    /// Lists the locks after this path. If empty, the list starts at the first lock.
    #[serde(default)]
    after: String,
}

/// The query of `GET /api/lock`.
#[derive(Debug, Deserialize)]
pub struct LockQuery {
    path: String,
}

/// One page of locks, ordered by path.
#[derive(Debug, Serialize)]
pub struct LocksJson {
    locks: Vec<LockJson>,
    more: bool,
}

/// A lock and its queue of contenders.
#[derive(Debug, Serialize)]
pub struct LockJson {
    path: String,
    kind: &'static str,
    /// The number of contenders that hold the lock.
    holders: usize,
    /// The first contenders in queue order, starting with the holders. The list may be truncated.
    queue: Vec<ContenderJson>,
    /// The total number of waiters.
    waiting: usize,
}

#[derive(Debug, Serialize)]
struct ContenderJson {
    name: String,
    /// The contender's fencing token, or `None` if the caller may not read the contender's znode.
    token: Option<u64>,
    since_ms: Option<i64>,
    /// How long it has held the lock, or has waited.
    duration_ms: Option<u64>,
    is_lower_bound: bool,
    session: Option<String>,
    #[serde(rename = "told")]
    data: Option<String>,
}

/// Returns one page of the locks that the caller may see.
pub async fn locks(principal: Principal, query: LocksQuery) -> JsonResult<LocksJson> {
    let LockPage { locks, more } =
        principal.coordinator().reads().locks(&principal.identities, "/", &query.after, PAGE_SIZE).await;
    Ok(Json(LocksJson { locks: locks.into_iter().map(Into::into).collect(), more }))
}

/// Returns the lock at the given path.
pub async fn lock(principal: Principal, query: LockQuery) -> JsonResult<LockJson> {
    Ok(Json(principal.coordinator().reads().lock(&principal.identities, &query.path).await?.into()))
}

impl From<Lock> for LockJson {
    fn from(lock: Lock) -> LockJson {
        let queue = lock.queue.into_iter().map(Into::into).collect();
        LockJson {
            path: lock.path,
            kind: lock.kind.name(),
            holders: lock.holders,
            queue,
            waiting: lock.waiting,
        }
    }
}

impl From<Contender> for ContenderJson {
    fn from(Contender { name, details }: Contender) -> ContenderJson {
        let data = details.as_ref().and_then(|details| details.data.as_ref());
        ContenderJson {
            name,
            data: data.map(|data| String::from_utf8_lossy(data).into_owned()),
            token: details.as_ref().map(|details| details.token.0),
            since_ms: details.as_ref().map(|details| details.since.0),
            duration_ms: details.as_ref().map(|details| details.duration_ms),
            is_lower_bound: details.as_ref().is_some_and(|details| details.is_lower_bound),
            session: details.and_then(|details| owner(details.session)),
        }
    }
}
