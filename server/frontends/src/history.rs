//! Reads the recent changes to a node from this member's change log, newest first, with a caller's rights.

use std::time::Duration;

use quorate_coordination::Coordinator;
use quorate_core::access::acl::{self, Identity, Permissions};
use quorate_core::access::roles::is_admin_only;
use quorate_core::id::{Position, Zxid};
use quorate_core::tree::path::is_within;
use quorate_core::watches::change::{Change, Value};
use tokio::task::yield_now;
use tokio::time::Instant;

/// The maximum time spent scanning the change log for one page of results. The scan stops sooner if it finds
/// [`PAGE_SIZE`] changes. It reads the log in batches, so it can exceed either limit by one batch.
const SCAN_TIME_MAX: Duration = Duration::from_millis(50);
const PAGE_SIZE: usize = 50;
/// The number of change log batches scanned before yielding to other tasks.
const YIELD_INTERVAL: usize = 8;

/// Which changes to read.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    pub path: &'a str,
    /// Whether to include the node's descendants.
    pub is_recursive: bool,
    /// The `next` of the previous page.
    pub before: Option<Position>,
}

/// One page of changes.
#[derive(Debug, Default)]
pub struct Page {
    pub changes: Vec<Change>,
    /// Where the next page starts, or `None` on the last page.
    pub next: Option<Position>,
    /// Whether the page omits changes that the caller may not read.
    pub has_denied: bool,
}

/// Returns one page of the changes that `identities` may read.
pub async fn read(coordinator: &Coordinator, identities: &[Identity], query: Query<'_>) -> Page {
    read_since(coordinator, identities, query, Zxid(0)).await
}

/// Like [`read`], but ends at the transaction `since`, which it omits.
pub async fn read_since(
    coordinator: &Coordinator,
    identities: &[Identity],
    query: Query<'_>,
    since: Zxid,
) -> Page {
    let is_selected = |path: &str| path == query.path || query.is_recursive && is_within(path, query.path);
    let began = Instant::now();
    let mut page = Page { next: query.before.or(Some(Position::after(Zxid(u64::MAX)))), ..Page::default() };
    let mut batches = 0_usize;
    while let Some(position) = page.next.take() {
        coordinator.view().with_state(|state| {
            let Some((first, changes)) = state.changes_before(position, is_selected) else { return };
            page.next = (first.zxid > since).then_some(first);
            for mut change in changes.into_iter().rev().take_while(|change| change.position.zxid > since) {
                let may_read = state.roles_permit_read(&change.path, identities)
                    && acl::permits(&change.acl, Permissions::READ, identities)
                    && !state.acl_hides_change(&change, identities);
                if may_read && state.hides_value_of(&change, identities) {
                    change.value = Value::NotKept;
                }
                // Roles and links hold no client's data, and nearly every history of the root would lack them.
                page.has_denied |= !may_read && (is_admin_only(query.path) || !is_admin_only(&change.path));
                page.changes.extend(may_read.then_some(change));
            }
        });
        if page.changes.len() >= PAGE_SIZE || began.elapsed() > SCAN_TIME_MAX {
            break;
        }
        batches += 1;
        if batches.is_multiple_of(YIELD_INTERVAL) {
            yield_now().await;
        }
    }
    page
}
