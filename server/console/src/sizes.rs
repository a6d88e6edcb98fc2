//! Adds up the nodes and bytes of each child's subtree. Each request scans a part, and returns a cursor for the next.

use axum::Json;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::operations::request::ReadRequest;
use quorate_core::tree::znode::memory_of;
use quorate_frontends::listing::{Cursor, Visit};
use serde::{Deserialize, Serialize};
use tokio::task::yield_now;

use crate::request::{JsonResult, Principal};

/// The number of nodes that one request scans.
const SCANNED_MAX: usize = 20_000;
/// The number of nodes scanned before yielding to other tasks.
const YIELD_INTERVAL: usize = 500;

/// The query of `GET /api/sizes`.
#[derive(Debug, Deserialize)]
pub struct SizesQuery {
    path: String,
    /// Resumes the scan after the node with this path.
    after: Option<String>,
}

/// The sizes in one part of the subtree.
#[derive(Debug, Default, Serialize)]
pub struct SizesJson {
    /// In name order. The first may continue the last of the previous response.
    children: Vec<SizeJson>,
    /// The cursor for the next request, or `None` when the scan is complete.
    after: Option<String>,
}

#[derive(Debug, Default, Serialize)]
struct SizeJson {
    name: String,
    nodes: u64,
    bytes: u64,
    /// The estimated memory that the nodes take in a member.
    memory: u64,
    /// The number of nodes that the caller may not read. Their descendants are not counted.
    denied: u64,
}

/// Scans the next part of the subtree.
pub async fn sizes(mut principal: Principal, query: SizesQuery) -> JsonResult<SizesJson> {
    // `quorate du` counts all nodes for a caller that may use bulk requests.
    let coordinator = principal.coordinator();
    if coordinator.authorizer().acts_as(Role::Admin, &principal.identities)
        && coordinator.view().with_state(|state| state.authorize_bulk_write(&principal.identities)).is_ok()
    {
        principal.identities.push(Identity::superuser());
    }
    // The traversal would skip a missing or unreadable root silently.
    principal.read(&ReadRequest::Exists { path: query.path.clone(), watch: None }).await?;
    let (mut cursor, mut response) =
        (Cursor::new(&query.path, query.after.as_deref(), usize::MAX), SizesJson::default());
    for scanned in 1..=SCANNED_MAX {
        let Some(Visit { path, node, .. }) = cursor.next(&mut principal.lister(false)).await? else { break };
        let name = path[query.path.len()..].split('/').find(|name| !name.is_empty()).unwrap_or_default();
        let same = response.children.pop_if(|last| last.name == name);
        let mut size = same.unwrap_or_else(|| SizeJson { name: name.into(), ..SizeJson::default() });
        size.nodes += 1;
        let bytes = node.stat.map_or(0, |stat| stat.data_length.unsigned_abs().into());
        size.bytes += bytes;
        size.memory += memory_of(&path, bytes);
        size.denied += u64::from(node.stat.is_none());
        response.children.push(size);
        response.after = (scanned == SCANNED_MAX).then_some(path);
        if scanned.is_multiple_of(YIELD_INTERVAL) {
            yield_now().await;
        }
    }
    Ok(Json(response))
}
