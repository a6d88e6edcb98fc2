//! The read API of the Tree page: a node's metadata, children, value and watchers.

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderName, header};
use quorate_core::access::roles::Role;
use quorate_core::error::ErrorKind;
use quorate_core::id::SessionId;
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::ReadRequest;
use quorate_core::text::escape;
use quorate_core::tree::znode::Stat;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::request::{ApiError, JsonResult, Principal};

/// The maximum number of children in one response. The page loads more on demand.
const PAGE_SIZE: u32 = 200;

/// The query of the routes that read one node.
#[derive(Debug, Deserialize)]
pub struct NodeQuery {
    path: String,
    /// Lists the children after this name. Only `GET /api/children` uses it.
    after: Option<String>,
}

/// One page of a node's children, ordered by name.
#[derive(Debug, Serialize)]
pub struct ChildrenJson {
    children: Vec<ChildJson>,
    /// Whether more children follow this page.
    more: bool,
}

#[derive(Debug, Serialize)]
struct ChildJson {
    name: String,
    /// The name for people, if it is percent-encoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_name: Option<String>,
    /// The child's metadata, or `None` if the caller may not read the child.
    stat: Option<StatJson>,
}

#[derive(Debug, Serialize)]
struct StatJson {
    created_zxid: u64,
    changed_zxid: u64,
    children_zxid: u64,
    created_ms: i64,
    changed_ms: i64,
    version: i32,
    children_version: i32,
    acl_version: i32,
    /// The session that owns the node, if the node is ephemeral.
    owner: Option<String>,
    bytes: i32,
    children: i32,
}

impl From<Stat> for StatJson {
    fn from(stat: Stat) -> StatJson {
        StatJson {
            created_zxid: stat.czxid.0,
            changed_zxid: stat.mzxid.0,
            children_zxid: stat.pzxid.0,
            created_ms: stat.ctime.0,
            changed_ms: stat.mtime.0,
            version: stat.version,
            children_version: stat.cversion,
            acl_version: stat.aversion,
            owner: owner(stat.ephemeral_owner),
            bytes: stat.data_length,
            children: stat.num_children,
        }
    }
}

/// Formats the session id of a node's owner as a hexadecimal string, or returns `None` for id 0 (no owner).
/// The id is sent as a string because a JavaScript number cannot hold all 64 bits.
pub fn owner(session: SessionId) -> Option<String> {
    (session != SessionId(0)).then(|| session.to_string())
}

/// Returns one page of a node's children.
pub async fn children(principal: Principal, query: NodeQuery) -> JsonResult<ChildrenJson> {
    let (children, more) = principal.list(&query.path, query.after, PAGE_SIZE, false).await?;
    let children = children.into_iter().map(|child| ChildJson {
        decoded_name: Some(escape(&quorate_decode::name(&child.name)).into_owned())
            .filter(|decoded| child.name.contains('%') && *decoded != child.name),
        name: child.name,
        stat: child.stat.map(Into::into),
    });
    Ok(Json(ChildrenJson { children: children.collect(), more }))
}

/// Returns a node's metadata and ACL.
pub async fn node(principal: Principal, query: NodeQuery) -> JsonResult {
    let (data, stat) = match principal.get(&query.path).await {
        Err(error)
            if error.kind == ErrorKind::NoAuth
                && principal
                    .coordinator()
                    .authorizer()
                    .access()
                    .is_traversable(&query.path, &principal.identities) =>
        {
            return match principal.read(&ReadRequest::Exists { path: query.path, watch: None }).await? {
                // The node only leads to the caller's subtree, so its value and its ACL are withheld.
                ReadResult::Exists(stat) => Ok(Json(json!({ "stat": StatJson::from(stat), "denied": true }))),
                other => Err(other.unexpected().into()),
            };
        }
        read => read?,
    };
    let acl = principal.read(&ReadRequest::GetAcl { path: query.path }).await?.into_acl()?;
    let acl = acl.into_iter().map(|entry| {
        json!({ "who": format!("{}:{}", entry.scheme, entry.id), "permissions": entry.permissions.to_string() })
    });
    Ok(Json(json!({ "stat": StatJson::from(stat), "has_value": data.is_some(), "acl": Vec::from_iter(acl) })))
}

/// Returns a node's raw data. It is always served as `text/plain`, so that a browser never renders it as
/// HTML.
pub async fn value(
    principal: Principal,
    query: NodeQuery,
) -> Result<([(HeaderName, &'static str); 1], Bytes), ApiError> {
    let (data, _) = principal.get(&query.path).await?;
    Ok(([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], data.unwrap_or_default()))
}

/// The maximum number of session ids in one response.
const WATCHERS_MAX: usize = 100;

/// Returns a node's watchers on this member. Requires the operator role.
pub async fn watchers(principal: Principal, query: NodeQuery) -> JsonResult {
    let coordinator =
        principal.require_role("list_watches", Role::Operator).await?.backend.coordinator.clone();
    let watchers = coordinator.view().watchers_of(&query.path);
    let sessions = Vec::from_iter(watchers.iter().flatten().take(WATCHERS_MAX).map(ToString::to_string));
    Ok(Json(json!({ "count": watchers.len(), "sessions": sessions })))
}
