//! The API of the Locks page: the holder and the waiters of each lock and election.

use std::collections::BTreeMap;

use axum::Json;
use quorate_coordination::lock_listing::{Contender, Lock, LockPage};
use quorate_core::id::SessionId;
use serde::Deserialize;
use serde_json::{Value, json};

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

/// Returns one page of the locks that the caller may see.
pub async fn locks(principal: Principal, query: LocksQuery) -> JsonResult {
    let LockPage { locks, more } =
        principal.coordinator().reads().locks(&principal.identities, "/", &query.after, PAGE_SIZE).await;
    let labels = principal.labels(&Vec::from_iter(locks.iter().flat_map(sessions_of))).await;
    let locks = Vec::from_iter(locks.into_iter().map(|lock| describe(lock, &labels)));
    Ok(Json(json!({ "locks": locks, "more": more })))
}

/// Returns the lock at the given path.
pub async fn lock(principal: Principal, query: LockQuery) -> JsonResult {
    let lock = principal.coordinator().reads().lock(&principal.identities, &query.path).await?;
    let labels = principal.labels(&Vec::from_iter(sessions_of(&lock))).await;
    Ok(Json(describe(lock, &labels)))
}

fn sessions_of(lock: &Lock) -> impl Iterator<Item = SessionId> {
    lock.queue.iter().filter_map(|contender| Some(contender.details.as_ref()?.session))
}

/// Describes a lock. Its queue starts with the holders, and may be truncated.
fn describe(
    Lock { path, kind, holders, queue, waiting, .. }: Lock,
    labels: &BTreeMap<SessionId, String>,
) -> Value {
    let queue = Vec::from_iter(queue.into_iter().map(|each| contender(each, labels)));
    json!({ "path": path, "kind": kind.name(), "holders": holders, "queue": queue, "waiting": waiting })
}

/// Describes a contender. Only its name is known if the caller may not read its node.
fn contender(Contender { name, details }: Contender, labels: &BTreeMap<SessionId, String>) -> Value {
    let details = details.as_ref();
    json!({
        "name": name,
        "told": details.and_then(|details| details.data.as_deref()).map(String::from_utf8_lossy),
        "token": details.map(|details| details.token.0),
        "since_ms": details.map(|details| details.since.0),
        "duration_ms": details.map(|details| details.duration_ms),
        "is_lower_bound": details.is_some_and(|details| details.is_lower_bound),
        "session": details.and_then(|details| owner(details.session)),
        "label": details.and_then(|details| labels.get(&details.session)),
    })
}
