//! Creates, updates and deletes nodes. Updates and deletes are conditional on the version that the user saw,
//! so they cannot overwrite a concurrent change.

use axum::body::Bytes;
use quorate_core::acl::AclEntry;
use quorate_core::command::{Create, Operation};
use quorate_core::znode::CreateMode;
use serde::Deserialize;

use super::asking::{Answer, DoneJson, Visitor};

/// The maximum number of nodes in a recursive delete. `quorate delete -r` deletes larger subtrees in batches.
const GONE_MAX: u32 = 10_000;

/// The query of `POST /api/node`.
#[derive(Debug, Deserialize)]
pub struct New {
    path: String,
}

/// The query of `PUT /api/value`: a node and its expected version.
#[derive(Debug, Deserialize)]
pub struct Seen {
    path: String,
    version: i32,
}

/// The query of `DELETE /api/node`: a node and its expected version.
#[derive(Debug, Deserialize)]
pub struct Old {
    path: String,
    version: i32,
    /// Whether to delete the node's descendants too.
    #[serde(default)]
    whole: bool,
}

/// Creates a persistent node with an open ACL, as `quorate create` does.
pub async fn create(visitor: Visitor, New { path }: New, data: Bytes) -> Answer<DoneJson> {
    let create = Create { path, data: Some(data), acl: AclEntry::open(), mode: CreateMode::Persistent };
    visitor.write(Operation::Create(create)).await
}

/// Sets a node's data if the node has the expected version.
pub async fn set(visitor: Visitor, Seen { path, version }: Seen, data: Bytes) -> Answer<DoneJson> {
    visitor.write(Operation::SetData { path, data: Some(data), version }).await
}

/// Deletes a node if it has the expected version.
pub async fn delete(visitor: Visitor, Old { path, version, whole }: Old) -> Answer<DoneJson> {
    let delete = match whole {
        true => Operation::DeleteRecursive { path, version, limit: GONE_MAX },
        false => Operation::Delete { path, version },
    };
    visitor.write(delete).await
}
