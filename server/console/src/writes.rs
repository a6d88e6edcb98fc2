//! Creates, updates and deletes nodes. Updates and deletions are conditional on the zxids that the user saw. A
//! version would not show that a node was deleted and created again.

use axum::Json;
use axum::body::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_core::access::policy;
use quorate_core::access::roles::is_admin_only;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Create, Guard, MultiOperation, Operation};
use quorate_core::operations::request::ReadRequest;
use quorate_core::tree::path::parent;
use quorate_core::tree::znode::{CreateMode, Stat};
use quorate_frontends::listing::{Cursor, Visit};
use serde::Deserialize;
use serde_json::json;

use crate::request::{JsonResult, Principal, WriteJson, conflict, fingerprint};
use crate::subtree::describe_acl;

/// The maximum number of nodes in a deletion. Each takes two of a transaction's 10,000 operations.
const DELETED_NODES_MAX: usize = 5_000;

/// The query of `POST /api/node` and `GET /api/deletion`.
#[derive(Debug, Deserialize)]
pub struct PathQuery {
    path: String,
}

/// The query of `PUT /api/value` and `DELETE /api/node`.
#[derive(Debug, Deserialize)]
pub struct SeenQuery<T> {
    path: String,
    /// The zxid that last changed the value, or the field of the deletion's preview.
    seen: T,
}

/// Creates a persistent node with an open ACL, as `quorate create` does.
pub async fn create(
    principal: Principal,
    PathQuery { path }: PathQuery,
    data: Bytes,
) -> JsonResult<WriteJson> {
    let create =
        Create { path: path.clone(), data: Some(data), acl: AclEntry::open(), mode: CreateMode::Persistent };
    principal.write(Operation::Create(create)).await.map_err(|error| match error.0.kind {
        ErrorKind::NoNode => {
            Error::new(ErrorKind::NoNode, format!("the parent {} does not exist", parent(&path))).into()
        }
        _ => error,
    })
}

/// Sets a node's data, as `quorate edit` does.
pub async fn set(
    principal: Principal,
    SeenQuery { path, seen }: SeenQuery<u64>,
    data: Bytes,
) -> JsonResult<WriteJson> {
    let set = MultiOperation::SetData { path: path.clone(), data: Some(data), version: -1 };
    principal.write(Operation::Multi(vec![unchanged(&path, Zxid(seen)), set])).await
}

/// Returns the precondition that a node's data was last set by `zxid`.
pub(crate) fn unchanged(path: &str, zxid: Zxid) -> MultiOperation {
    MultiOperation::Guard(Guard::Modified { path: path.into(), zxid })
}

/// Lists a node and its descendants, each with its ACL if the caller may read that.
pub async fn preview_deletion(principal: Principal, PathQuery { path }: PathQuery) -> JsonResult {
    let (subtree, seen) = read_subtree(&principal, &path).await?;
    let mut nodes = Vec::new();
    for (path, _) in subtree {
        let acl =
            principal.read(&ReadRequest::GetAcl { path: path.clone() }).await.and_then(|acl| acl.into_acl());
        nodes.push((path, acl.ok().map(|acl| describe_acl(&acl))));
    }
    Ok(Json(json!({ "nodes": nodes, "seen": seen })))
}

/// Deletes exactly the nodes of the preview, in one transaction. That fails if one of them has a new child.
pub async fn delete(
    principal: Principal,
    SeenQuery { path, seen }: SeenQuery<String>,
) -> JsonResult<WriteJson> {
    let (subtree, current) = read_subtree(&principal, &path).await?;
    if seen != current {
        return Err(conflict(&format!("the subtree {path}")).into());
    }
    let operations = subtree.into_iter().rev().flat_map(|(path, stat)| {
        let guard = stat.map(|stat| unchanged(&path, stat.mzxid));
        guard.into_iter().chain([MultiOperation::Delete { path, version: -1 }])
    });
    principal.write(Operation::Multi(operations.collect())).await
}

/// Returns a subtree's nodes, parents first, and their fingerprint.
async fn read_subtree(
    principal: &Principal,
    top: &str,
) -> Result<(Vec<(String, Option<Stat>)>, String), Error> {
    // Rights must not vanish as a part of something else.
    let check = |path: &str| {
        if path == policy::PATH || is_admin_only(path) && !is_admin_only(top) {
            return Err(Error::bad_arguments(format!(
                "deleting {top} would remove the access policy, roles or accounts in {path}"
            )));
        }
        Ok(())
    };
    check(top)?;
    principal.catch_up().await?;
    let mut nodes = vec![(top.to_owned(), Some(principal.get(top).await?.1))];
    let mut cursor = Cursor::new(top, None, usize::MAX);
    while let Some(Visit { path, node, .. }) = cursor.next(&mut principal.lister(false)).await? {
        check(&path)?;
        if nodes.len() == DELETED_NODES_MAX {
            let detail =
                format!("cannot delete {top}: it exceeds {DELETED_NODES_MAX} nodes; use `quorate delete -r`");
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        nodes.push((path, node.stat));
    }
    let zxids = nodes.iter().map(|(path, stat)| (path, stat.map(|stat| (stat.mzxid.0, stat.aversion))));
    let seen = fingerprint(Vec::from_iter(zxids));
    Ok((nodes, seen))
}
