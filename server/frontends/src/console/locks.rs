//! The page of locks and elections: who holds each, and who waits.

use axum::Json;
use serde::{Deserialize, Serialize};

use super::asking::{Answer, Visitor};
use super::tree::owner;
use quorate_coordination::locks::{Contender, Lock};

/// Locks in one answer.
const PAGE: usize = 50;
/// Bytes of what a contender says of itself.
const TOLD: usize = 200;

/// Behind which lock to begin.
#[derive(Debug, Default, Deserialize)]
pub struct WantedLocks {
    /// A path; all of them if it is empty.
    #[serde(default)]
    after: String,
}

/// Which lock.
#[derive(Debug, Deserialize)]
pub struct WantedLock {
    path: String,
}

/// Some locks, by path.
#[derive(Debug, Serialize)]
pub struct LocksJson {
    locks: Vec<LockJson>,
    more: bool,
}

/// One lock.
#[derive(Debug, Serialize)]
pub struct LockJson {
    path: String,
    /// The holder first. There may be more than these.
    queue: Vec<ContenderJson>,
    /// All that wait behind the holder, if there are not too many to look through.
    waiting: Option<usize>,
}

#[derive(Debug, Serialize)]
struct ContenderJson {
    name: String,
    /// What follows is absent if the caller may not read the contender's node.
    token: Option<u64>,
    since_ms: Option<i64>,
    session: Option<String>,
    told: Option<String>,
}

/// A page of the locks that the caller may see.
pub async fn locks(visitor: Visitor, wanted: WantedLocks) -> Answer<LocksJson> {
    let (locks, more) = visitor.coordinator().locks(&visitor.identities, &wanted.after, PAGE).await?;
    Ok(Json(LocksJson { locks: locks.into_iter().map(Into::into).collect(), more }))
}

/// One lock.
pub async fn lock(visitor: Visitor, wanted: WantedLock) -> Answer<LockJson> {
    Ok(Json(visitor.coordinator().lock(&visitor.identities, &wanted.path).await?.into()))
}

impl From<Lock> for LockJson {
    fn from(lock: Lock) -> LockJson {
        let queue = lock.queue.into_iter().map(Into::into).collect();
        LockJson { path: lock.path, queue, waiting: lock.waiting }
    }
}

impl From<Contender> for ContenderJson {
    fn from(Contender { name, known }: Contender) -> ContenderJson {
        let told = known.as_ref().and_then(|known| known.data.as_ref());
        ContenderJson {
            name,
            told: told.map(|data| String::from_utf8_lossy(&data[..data.len().min(TOLD)]).into_owned()),
            token: known.as_ref().map(|known| known.token.0),
            since_ms: known.as_ref().map(|known| known.since.0),
            session: known.and_then(|known| owner(known.session)),
        }
    }
}
