//! Creates, updates and deletes nodes. Updates and deletes are conditional on the version that the user saw,
//! so they cannot overwrite a concurrent change.

use axum::body::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_core::operations::command::{Create, Operation};
use quorate_core::tree::znode::CreateMode;
use serde::Deserialize;

use crate::request::{JsonResult, Principal, WriteJson};

/// The maximum number of nodes in a recursive delete. `quorate delete -r` deletes larger subtrees in batches.
const DELETED_NODES_MAX: u32 = 10_000;

/// The query of `POST /api/node`.
#[derive(Debug, Deserialize)]
pub struct CreateQuery {
    path: String,
}

/// The query of `PUT /api/value`: a node and its expected version.
#[derive(Debug, Deserialize)]
pub struct SetQuery {
    path: String,
    version: i32,
}

/// The query of `DELETE /api/node`: a node and its expected version.
#[derive(Debug, Deserialize)]
pub struct DeleteQuery {
    path: String,
    version: i32,
    /// Whether to delete the node's descendants too.
    #[serde(default, rename = "whole")]
    recursive: bool,
}

/// Creates a persistent node with an open ACL, as `quorate create` does.
pub async fn create(
    principal: Principal,
    CreateQuery { path }: CreateQuery,
    data: Bytes,
) -> JsonResult<WriteJson> {
    let create = Create { path, data: Some(data), acl: AclEntry::open(), mode: CreateMode::Persistent };
    principal.write(Operation::Create(create)).await
}

/// Sets a node's data if the node has the expected version.
pub async fn set(
    principal: Principal,
    SetQuery { path, version }: SetQuery,
    data: Bytes,
) -> JsonResult<WriteJson> {
    principal.write(Operation::SetData { path, data: Some(data), version }).await
}

/// Deletes a node if it has the expected version.
pub async fn delete(
    principal: Principal,
    DeleteQuery { path, version, recursive }: DeleteQuery,
) -> JsonResult<WriteJson> {
    let delete = match recursive {
        true => Operation::DeleteRecursive { path, version, limit: DELETED_NODES_MAX },
        false => Operation::Delete { path, version },
    };
    principal.write(delete).await
}
