//! Lists the recent changes to a node and its descendants from the change log, newest first, one page at a
//! time.

use axum::Json;
use quorate_core::error::Error;
use quorate_core::id::{Position, Zxid};
use quorate_core::tree::path::validate;
use quorate_core::watches::change::{Change, ChangeKind, Value};
use quorate_frontends::history::{Query, read_since};
use serde::Deserialize;
use serde_json::json;

use crate::request::{JsonResult, Principal};

/// The query of `GET /api/history`.
#[derive(Debug, Deserialize)]
pub struct HistoryQuery {
    path: String,
    /// Whether to exclude changes to the node's descendants.
    #[serde(default, rename = "alone")]
    exclude_descendants: bool,
    /// The cursor from the previous response. Only earlier changes are listed.
    before: Option<String>,
    /// The `zxid` of an earlier response. Only later changes are listed, so that a poll does not scan the whole log.
    #[serde(default)]
    since: u64,
}

fn describe(change: Change) -> serde_json::Value {
    let (kind, is_deletion) = match change.kind {
        ChangeKind::Created => ("created", false),
        ChangeKind::Deleted => ("deleted", true),
        ChangeKind::DataChanged => ("changed", false),
    };
    let text = match change.value {
        Value::Kept(data) if !is_deletion => String::from_utf8(data.unwrap_or_default().into()).ok(),
        _ => None,
    };
    json!({
        "path": *change.path,
        "kind": kind,
        "zxid": change.position.zxid.0,
        // The change log does not record the time of a deletion.
        "time_ms": (!is_deletion).then_some(change.stat.mtime.0),
        "version": change.stat.version,
        "text": text,
    })
}

/// Returns one page of the changes that the caller may read.
pub async fn history(principal: Principal, query: HistoryQuery) -> JsonResult {
    validate(&query.path)?;
    let before = query.before.as_deref().map(parse).transpose()?;
    let since = Zxid(query.since);
    let zxid = principal.coordinator().view().last_zxid().0;
    let query = Query { path: &query.path, is_recursive: !query.exclude_descendants, before };
    let page = read_since(principal.coordinator(), &principal.identities, query, since).await;
    let before = page.next.map(|position| format!("{}.{}", position.zxid, position.ordinal));
    let changes = Vec::from_iter(page.changes.into_iter().map(describe));
    Ok(Json(json!({ "changes": changes, "before": before, "zxid": zxid })))
}

fn parse(cursor: &str) -> Result<Position, Error> {
    let numbers =
        cursor.split_once('.').and_then(|(zxid, ordinal)| Some((zxid.parse().ok()?, ordinal.parse().ok()?)));
    let position = numbers.map(|(zxid, ordinal)| Position { zxid: Zxid(zxid), ordinal });
    position.ok_or_else(|| {
        Error::bad_arguments(format!(
            "before: invalid cursor {cursor:?}; use the one from the previous response"
        ))
    })
}
