//! Lists the recent changes to a node and its descendants from the change log, newest first, one page at a
//! time.

use std::time::Duration;

use axum::Json;
use quorate_core::access::acl::{self, Permissions};
use quorate_core::error::Error;
use quorate_core::id::{Position, Zxid};
use quorate_core::tree::path::{is_within, validate};
use quorate_core::watches::change::{Change, ChangeKind, Value};
use serde::{Deserialize, Serialize};
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::request::{JsonResult, Principal};

/// The maximum time spent scanning the change log for one page of results. The scan stops sooner if it finds
/// [`PAGE_SIZE`] changes. It reads the log in batches, so it can exceed either limit by one batch.
const SCAN_TIME_MAX: Duration = Duration::from_millis(50);
const PAGE_SIZE: usize = 50;
/// The number of change log batches scanned before yielding to other tasks.
const YIELD_INTERVAL: usize = 8;

/// The query of `GET /api/history`.
#[derive(Debug, Deserialize)]
pub struct HistoryQuery {
    path: String,
    /// Whether to exclude changes to the node's descendants.
    #[serde(default, rename = "alone")]
    exclude_descendants: bool,
    /// The cursor from the previous response. Only earlier changes are listed.
    before: Option<String>,
}

/// One page of changes, newest first.
#[derive(Debug, Serialize)]
pub struct HistoryJson {
    changes: Vec<ChangeJson>,
    /// The cursor for the next page, or `None` on the last page.
    before: Option<String>,
}

#[derive(Debug, Serialize)]
struct ChangeJson {
    path: String,
    kind: &'static str,
    zxid: u64,
    time_ms: i64,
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
            time_ms: change.stat.mtime.0,
            version: change.stat.version,
            bytes: change.stat.data_length,
            text,
        }
    }
}

/// Returns one page of the changes that the caller may read.
pub async fn history(principal: Principal, query: HistoryQuery) -> JsonResult<HistoryJson> {
    validate(&query.path)?;
    let is_selected =
        |path: &str| path == query.path || !query.exclude_descendants && is_within(path, &query.path);
    let mut position = query.before.as_deref().map_or(Ok(Position::after(Zxid(u64::MAX))), parse)?;
    let (began, mut found, mut batches) = (Instant::now(), Vec::new(), 0);
    let before = loop {
        let part = principal.coordinator().view().with_state(|state| {
            let may_read = |change: &Change| {
                state.roles_permit_read(&change.path, &principal.identities)
                    && acl::permits(&change.acl, Permissions::READ, &principal.identities)
            };
            let (first, changes) = state.changes_before(position, is_selected)?;
            Some((
                first,
                changes.into_iter().rev().filter(may_read).map(ChangeJson::from).collect::<Vec<_>>(),
            ))
        });
        let Some((first, changes)) = part else { break None };
        found.extend(changes);
        position = first;
        batches += 1;
        if found.len() >= PAGE_SIZE || began.elapsed() > SCAN_TIME_MAX {
            break Some(format!("{}.{}", position.zxid, position.ordinal));
        }
        if batches % YIELD_INTERVAL == 0 {
            yield_now().await;
        }
    };
    Ok(Json(HistoryJson { changes: found, before }))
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
