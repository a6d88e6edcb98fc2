//! The API of the Configuration page. It serves the versioned configuration values that `quorate config` also
//! manages.

use axum::Json;
use axum::body::Bytes;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::Child;
use quorate_core::registry::configuration::{self, ROOT};
use quorate_core::tree::znode::{CreateMode, Stat};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::request::{JsonResult, Principal, WriteJson, conflict};
use crate::writes::unchanged;

/// The maximum number of values in one response.
const PAGE_SIZE: u32 = 500;

/// The query of `GET /api/settings`.
#[derive(Debug, Deserialize)]
pub struct SettingsQuery {
    after: Option<String>,
}

/// The query of `GET /api/setting`.
#[derive(Debug, Deserialize)]
pub struct SettingQuery {
    name: String,
}

/// Describes a revision. Its text is null if it is not UTF-8.
fn describe(revision: u32, data: Option<Bytes>, stat: Stat) -> Value {
    let data = data.unwrap_or_default();
    let text = str::from_utf8(&data).ok();
    json!({ "revision": revision, "zxid": stat.mzxid.0, "time_ms": stat.mtime.0, "bytes": data.len(), "text": text })
}

/// The query of `PUT /api/setting`: a value's name and the zxid that last changed it, which is 0 for a new value.
#[derive(Debug, Deserialize)]
pub struct PutQuery {
    name: String,
    seen: u64,
}

/// The query of `POST /api/rollback`: a value's name, the revision to restore, and the zxids of both.
#[derive(Debug, Deserialize)]
pub struct RollbackQuery {
    name: String,
    seen: u64,
    to: u32,
    to_seen: u64,
}

/// Returns one page of configuration values.
pub async fn settings(principal: Principal, query: SettingsQuery) -> JsonResult {
    let (children, more) = list_or_empty(&principal, ROOT, query.after, PAGE_SIZE, false).await?;
    let settings = children.into_iter().filter_map(|child| {
        let stat = child.stat?;
        let revision = configuration::revision_of(stat.version);
        Some(json!({ "name": child.name, "revision": revision, "changed_ms": stat.mtime.0 }))
    });
    Ok(Json(json!({ "settings": Vec::from_iter(settings), "more": more })))
}

/// Returns a value and its retained revisions, newest first. They lack the value if its node was written directly.
pub async fn setting(principal: Principal, SettingQuery { name }: SettingQuery) -> JsonResult {
    let path = configuration::path(&name)?;
    let (data, stat) = principal.get(&path).await?;
    let (revisions, _) = list_or_empty(&principal, &path, None, 0, true).await?;
    let revisions = revisions.into_iter().rev().filter_map(|child| {
        Some(describe(configuration::parse_revision(&child.name)?, child.data, child.stat?))
    });
    let current = describe(configuration::revision_of(stat.version), data, stat);
    Ok(Json(json!({ "current": current, "revisions": Vec::from_iter(revisions) })))
}

/// Sets a value if it is still the one that the user saw.
pub async fn put(
    principal: Principal,
    PutQuery { name, seen }: PutQuery,
    value: Bytes,
) -> JsonResult<WriteJson> {
    publish(&principal, &name, Zxid(seen), value).await
}

/// Rolls a value back by writing an earlier revision's content as a new revision.
pub async fn roll_back(principal: Principal, query: RollbackQuery) -> JsonResult<WriteJson> {
    let (data, stat) = principal.get(&configuration::revision_path(&query.name, query.to)?).await?;
    if stat.mzxid.0 != query.to_seen {
        return Err(conflict(&format!("revision {}", query.to)).into());
    }
    publish(&principal, &query.name, Zxid(query.seen), data.unwrap_or_default()).await
}

async fn publish(principal: &Principal, name: &str, seen: Zxid, value: Bytes) -> JsonResult<WriteJson> {
    let path = configuration::path(name)?;
    if seen == Zxid(0) {
        let (_, operations) = configuration::put(name, value, None, [])?;
        let parents = configuration::PARENTS.map(|path| (path.to_owned(), CreateMode::Persistent));
        principal.coordinator().writes().create_missing_nodes(parents, &principal.identities).await?;
        return principal.write(Operation::Multi(operations)).await;
    }
    let version = principal.get(&path).await?.1.version;
    let (revisions, _) = list_or_empty(principal, &path, None, 0, false).await?;
    let revisions = revisions.iter().map(|child| child.name.as_str());
    let (_, mut operations) = configuration::put(name, value, Some(version), revisions)?;
    operations.insert(0, unchanged(&path, seen));
    principal.write(Operation::Multi(operations)).await
}

/// Lists children like [`Principal::list`], but treats a missing node as having no children.
async fn list_or_empty(
    principal: &Principal,
    path: &str,
    after: Option<String>,
    limit: u32,
    with_data: bool,
) -> Result<(Vec<Child>, bool), Error> {
    match principal.list(path, after, limit, with_data).await {
        Err(error) if error.kind == ErrorKind::NoNode => Ok((Vec::new(), false)),
        listed => listed,
    }
}
