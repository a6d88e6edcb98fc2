//! Builds the response of `Znodes.History`.

use quorate_core::state::State;
use quorate_core::watches::change::{Change, ChangeKind, Value};
use quorate_frontends::history::Page;
use quorate_proto::v1;

/// How many of the oldest changes are searched for one that has a time.
const OLDEST_MAX: usize = 1000;

/// Converts a page, and adds how far back the change log reaches.
pub(crate) fn response(state: &State, page: Page) -> v1::HistoryResponse {
    let floor = state.change_log_floor();
    let mut oldest = state.changes_since(floor).into_iter().flatten().take(OLDEST_MAX);
    let oldest_time = oldest.find_map(|change| change.stat.time_of_change(change.position.zxid));
    v1::HistoryResponse {
        changes: page.changes.into_iter().map(event).collect(),
        next: page.next.map(Into::into),
        has_denied: page.has_denied,
        retained_after: floor.zxid.0,
        oldest_time_ms: oldest_time.map(|time| time.0),
    }
}

fn event(change: Change) -> v1::WatchEvent {
    let kind = match change.kind {
        ChangeKind::Created => v1::EventKind::NodeCreated,
        ChangeKind::Deleted => v1::EventKind::NodeDeleted,
        ChangeKind::DataChanged => v1::EventKind::NodeDataChanged,
    };
    let value = match change.value {
        Value::Kept(data) => v1::EventValue { data, ..Default::default() },
        Value::NotKept => v1::EventValue { not_kept: true, ..Default::default() },
    };
    v1::WatchEvent {
        position: Some(change.position.into()),
        kind: kind.into(),
        path: change.path.to_string(),
        stat: Some(change.stat.into()),
        value: (change.kind != ChangeKind::Deleted).then_some(value),
        ..Default::default()
    }
}
