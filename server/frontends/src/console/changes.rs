//! Changes to a node, by hand. Each names the version that the person has seen, so nobody's change is lost in silence.

use axum::body::Bytes;
use quorate_core::acl::AclEntry;
use quorate_core::command::{Create, Operation};
use quorate_core::znode::CreateMode;
use serde::Deserialize;

use super::asking::{Answer, DoneJson, Visitor};

/// Nodes that go at once: `quorate delete -r` removes more, in parts.
const GONE_MAX: u32 = 10_000;

/// Where to create a node.
#[derive(Debug, Deserialize)]
pub struct New {
    path: String,
}

/// A node as somebody has seen it.
#[derive(Debug, Deserialize)]
pub struct Seen {
    path: String,
    version: i32,
}

/// What is to go.
#[derive(Debug, Deserialize)]
pub struct Old {
    path: String,
    version: i32,
    /// With everything below it.
    #[serde(default)]
    whole: bool,
}

/// Creates a node with this value, which everybody may read and change, as `quorate create` does.
pub async fn create(visitor: Visitor, New { path }: New, data: Bytes) -> Answer<DoneJson> {
    let create = Create { path, data: Some(data), acl: AclEntry::open(), mode: CreateMode::Persistent };
    visitor.write(Operation::Create(create)).await
}

/// Gives a node another value.
pub async fn set(visitor: Visitor, Seen { path, version }: Seen, data: Bytes) -> Answer<DoneJson> {
    visitor.write(Operation::SetData { path, data: Some(data), version }).await
}

/// Removes a node.
pub async fn delete(visitor: Visitor, Old { path, version, whole }: Old) -> Answer<DoneJson> {
    let delete = match whole {
        true => Operation::DeleteRecursive { path, version, limit: GONE_MAX },
        false => Operation::Delete { path, version },
    };
    visitor.write(delete).await
}
