//! The page of the tree: a node, some of its children, and its value.

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderName, header};
use quorate_core::id::SessionId;
use quorate_core::reply::ReadResult;
use quorate_core::request::ReadRequest;
use quorate_core::roles::Role;
use quorate_core::znode::Stat;
use serde::{Deserialize, Serialize};

use super::asking::{Answer, Refusal, Visitor, unexpected};

/// Children in one answer. The page asks for more when somebody wants to see them.
const PAGE: u32 = 200;

/// Which node.
#[derive(Debug, Deserialize)]
pub struct Wanted {
    path: String,
    /// Children behind this one.
    after: Option<String>,
}

/// Some children of a node, in name order.
#[derive(Debug, Serialize)]
pub struct ChildrenJson {
    children: Vec<ChildJson>,
    /// Whether others follow the last one.
    more: bool,
}

#[derive(Debug, Serialize)]
struct ChildJson {
    name: String,
    /// Absent if the caller may not read the child.
    stat: Option<StatJson>,
}

/// A node without its value.
#[derive(Debug, Serialize)]
pub struct NodeJson {
    stat: StatJson,
    /// ZooKeeper tells no value from an empty one.
    has_value: bool,
    acl: Vec<AclJson>,
}

#[derive(Debug, Serialize)]
struct AclJson {
    who: String,
    permissions: String,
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
    /// The session that an ephemeral node goes with.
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

/// A session as people write it. JavaScript's numbers are too short for one.
pub fn owner(session: SessionId) -> Option<String> {
    (session != SessionId(0)).then(|| session.to_string())
}

/// A page of a node's children.
pub async fn children(visitor: Visitor, wanted: Wanted) -> Answer<ChildrenJson> {
    let (children, more) = visitor.list(&wanted.path, wanted.after, PAGE, false).await?;
    let children =
        children.into_iter().map(|child| ChildJson { name: child.name, stat: child.stat.map(Into::into) });
    Ok(Json(ChildrenJson { children: children.collect(), more }))
}

/// What is known of a node.
pub async fn node(visitor: Visitor, wanted: Wanted) -> Answer<NodeJson> {
    let (data, stat) = visitor.get(&wanted.path).await?;
    let acl = match visitor.read(&ReadRequest::GetAcl { path: wanted.path }).await? {
        ReadResult::Acl { acl, .. } => acl.into_iter().map(|entry| AclJson {
            who: format!("{}:{}", entry.scheme, entry.id),
            permissions: entry.permissions.to_string(),
        }),
        other => return Err(unexpected(&other).into()),
    };
    Ok(Json(NodeJson { stat: stat.into(), has_value: data.is_some(), acl: acl.collect() }))
}

/// A node's value as it is stored, for the page and for whoever saves it. Whatever it is, a browser shows it as text.
pub async fn value(
    visitor: Visitor,
    wanted: Wanted,
) -> Result<([(HeaderName, &'static str); 1], Bytes), Refusal> {
    let (data, _) = visitor.get(&wanted.path).await?;
    Ok(([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], data.unwrap_or_default()))
}

/// Who follows a node.
#[derive(Debug, Serialize)]
pub struct WatchersJson {
    /// Clients of this member that hear of the node's changes.
    count: usize,
    /// Those that are sessions, for operators.
    sessions: Vec<String>,
}

/// Sessions named in one answer.
const WATCHERS_MAX: usize = 100;

/// Who watches a node at this member.
pub async fn watchers(visitor: Visitor, wanted: Wanted) -> Answer<WatchersJson> {
    let coordinator = visitor.with_role("list_watches", Role::Operator).await?.backend.coordinator.clone();
    let watchers = coordinator.watchers_of(&wanted.path);
    let sessions = watchers.iter().flatten().take(WATCHERS_MAX).map(ToString::to_string).collect();
    Ok(Json(WatchersJson { count: watchers.len(), sessions }))
}
