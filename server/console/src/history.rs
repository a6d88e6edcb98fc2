//! Lists the recent changes to a node and its descendants from the change log, newest first, one page at a
//! time.

use axum::Json;
use quorate_core::error::Error;
use quorate_core::id::{Position, Zxid};
use quorate_core::tree::path::validate;
use quorate_core::watches::change::{Change, ChangeKind, Value};
use quorate_frontends::history::{Query, read_since};
use serde::{Deserialize, Serialize};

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

/// One page of changes, newest first.
#[derive(Debug, Serialize)]
pub struct HistoryJson {
    changes: Vec<ChangeJson>,
    /// The last transaction that this member had applied before the scan.
    zxid: u64,
    /// The cursor for the next page, or `None` on the last page.
    before: Option<String>,
}

#[derive(Debug, Serialize)]
struct ChangeJson {
    path: String,
    kind: &'static str,
    zxid: u64,
    /// `None` for a deletion, whose time the change log does not record.
    time_ms: Option<i64>,
    version: i32,
    bytes: i32,
    /// The node's data after the change, if the change log retains it and it is valid UTF-8.
    text: Option<String>,
}

impl From<Change> for ChangeJson {
    fn from(change: Change) -> ChangeJson {
        let text = match change.value {
            Value::Kept(data) if change.kind != ChangeKind::Deleted => {
                String::from_utf8(data.unwrap_or_default().into()).ok()
            }
            _ => None,
        };
        ChangeJson {
            path: change.path.to_string(),
            kind: match change.kind {
                ChangeKind::Created => "created",
                ChangeKind::Deleted => "deleted",
                ChangeKind::DataChanged => "changed",
            },
            zxid: change.position.zxid.0,
            time_ms: (change.kind != ChangeKind::Deleted).then_some(change.stat.mtime.0),
            version: change.stat.version,
            bytes: change.stat.data_length,
            text,
        }
    }
}

/// Returns one page of the changes that the caller may read.
pub async fn history(principal: Principal, query: HistoryQuery) -> JsonResult<HistoryJson> {
    validate(&query.path)?;
    let before = query.before.as_deref().map(parse).transpose()?;
    let since = Zxid(query.since);
    let zxid = principal.coordinator().view().last_zxid().0;
    let query = Query { path: &query.path, is_recursive: !query.exclude_descendants, before };
    let page = read_since(principal.coordinator(), &principal.identities, query, since).await;
    Ok(Json(HistoryJson {
        zxid,
        changes: page.changes.into_iter().map(ChangeJson::from).collect(),
        before: page.next.map(|position| format!("{}.{}", position.zxid, position.ordinal)),
    }))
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
