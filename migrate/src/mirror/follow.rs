//! Implements `--follow`: watches the source tree, and copies its changes to the target until stopped. ACL
//! changes trigger no watch event, so only the final comparison of the two trees finds them.
//!
//! Deletions are copied even if they happen while the source is disconnected: after a reconnect and at the
//! end, every node previously seen in the source is checked again. Target nodes that never existed in the
//! source are kept, unless `--delete` is given.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use quorate::failover::Backoff;
use quorate_backup::{Error, Report, Result};
use quorate_core::watches::change::EventKind;
use tokio::time::{Instant, timeout, timeout_at};

use super::compare::paths_of;
use super::copy::{self, CopyStats, is_user_path};
use super::tree_handle::TreeHandle;
use crate::zookeeper::Event;

/// Events that arrive within this interval of each other are copied as one batch.
const BATCH_WINDOW: Duration = Duration::from_millis(20);

/// The maximum time spent collecting one batch of events. Without it, a constantly changing source would keep
/// the batch open and nothing would be copied.
const BATCH_DURATION_MAX: Duration = Duration::from_millis(500);
const BATCH_EVENTS_MAX: usize = 10_000;

/// The changes that remain to be copied.
#[derive(Default)]
pub(super) struct PendingChanges {
    /// The last event for each path, grouped by depth so that parents are created before their children.
    pub levels: BTreeMap<usize, BTreeMap<String, EventKind>>,
    /// Whether events may have been missed, so that the whole tree must be rescanned.
    pub needs_rescan: bool,
}

/// Keeps copying the source's changes to the target until `stop` resolves. The changes are written with
/// ordinary client requests, and [`drive`] groups them into batches.
pub(super) async fn run(
    source: &TreeHandle<'_>,
    target: &TreeHandle<'_>,
    (top, delete): (&str, bool),
    mut changed: impl AsyncFnMut() -> Event,
    stop: impl Future<Output = ()>,
    copied: &mut CopyStats,
    report: &dyn Report,
) -> Result {
    let changed = async || {
        let event = changed().await;
        if let Event::Node { kind: EventKind::NodeDeleted, path } = &event {
            source.seen().remove(path);
        }
        event
    };
    let pass = async |due: &PendingChanges| {
        copy_pending(source, target, (top, delete), due, copied, report).await?;
        Ok(copied.summary())
    };
    drive(changed, stop, report, pass).await
}

/// Collects watch events from `changed` into batches, and calls `pass` to copy each batch. `pass` returns the
/// text for the progress bar. When `stop` resolves, the current call is allowed to finish, and `pass` is
/// called once more to rescan the whole tree.
pub(super) async fn drive(
    mut changed: impl AsyncFnMut() -> Event,
    stop: impl Future<Output = ()>,
    report: &dyn Report,
    mut pass: impl AsyncFnMut(&PendingChanges) -> Result<String>,
) -> Result {
    let mut stop = pin!(stop);
    let mut is_stopping = false;
    let mut due = PendingChanges::default();
    let mut backoff = Backoff::default();
    while !is_stopping {
        let mut events = Vec::new();
        let retry = (due.needs_rescan || !due.levels.is_empty()).then(|| backoff.next_delay());
        tokio::select! {
            biased;
            () = &mut stop => is_stopping = true,
            () = gather(&mut changed, retry, &mut events) => {}
        }
        for event in events {
            match event {
                Event::Ended(cause) => {
                    return Err(Error::unavailable(format!(
                        "stopped copying changes because the ZooKeeper session has ended: {cause:?}"
                    ))
                    .with_hint("run the command again to resume"));
                }
                Event::Missed => due.needs_rescan = true,
                Event::Node { kind, path } if is_user_path(&path) => {
                    let depth = path.matches('/').count();
                    due.levels.entry(depth).or_default().insert(path, kind);
                }
                Event::Node { .. } => {}
            }
        }
        if is_stopping {
            break;
        }
        let done = {
            let mut pass = pin!(pass(&due));
            tokio::select! {
                done = &mut pass => done,
                () = &mut stop => {
                    is_stopping = true;
                    // Let the current copy pass finish. It may have detected deletions that it has not yet
                    // applied to the target, and cancelling it would lose them.
                    pass.await
                }
            }
        };
        let message = match done {
            Ok(summary) => {
                due = PendingChanges::default();
                backoff.reset();
                report.connected();
                summary
            }
            // A server is unavailable and the client is failing over. Rescan afterwards.
            Err(failure) if failure.is_unavailable() => {
                due.needs_rescan = true;
                report.disconnected(failure);
                "waiting for a connection".into()
            }
            Err(failure) => return Err(failure),
        };
        report.set_status(&message);
    }
    // Always rescan at the end, because ZooKeeper 3.8.0 can lose a persistent recursive watch.
    due.needs_rescan = true;
    pass(&due).await.map(drop)
}

/// Collects one batch of watch events from `changed` into `events`. Waits for the first event, but only
/// for `retry` if earlier changes still have to be copied.
async fn gather(changed: &mut impl AsyncFnMut() -> Event, retry: Option<Duration>, events: &mut Vec<Event>) {
    let first = timeout(retry.unwrap_or(Duration::MAX), changed()).await.ok();
    events.extend(first);
    let end = Instant::now() + BATCH_DURATION_MAX;
    while events.len() < BATCH_EVENTS_MAX
        && !matches!(events.last(), Some(Event::Ended(_)))
        && let Ok(event) = timeout_at(end.min(Instant::now() + BATCH_WINDOW), changed()).await
    {
        events.push(event);
    }
}

async fn copy_pending(
    source: &TreeHandle<'_>,
    target: &TreeHandle<'_>,
    (top, delete): (&str, bool),
    due: &PendingChanges,
    copied: &mut CopyStats,
    report: &dyn Report,
) -> Result {
    target.reconnect().await?;
    if due.needs_rescan {
        let before = source.seen().clone();
        let now = paths_of(source, top).await?;
        let gone: BTreeMap<String, EventKind> =
            before.difference(&now).map(|path| (path.clone(), EventKind::NodeDeleted)).collect();
        source.seen().retain(|path| !gone.contains_key(path));
        if let Err(failure) = copy::changed(source, target, gone.clone(), delete, copied).await {
            source.seen().extend(gone.into_keys());
            return Err(failure);
        }
        copy::tree(source, target, top, delete, copied, report).await?;
    }
    for level in due.levels.values() {
        copy::changed(source, target, level.clone(), delete, copied).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_backup::Silent;

    use super::super::memory::MemoryTree;
    use super::*;

    /// Copies changes from `source` to `target` until `stop` resolves. Panics if that takes longer than a
    /// minute.
    async fn follow(
        (source, target): (&MemoryTree, &MemoryTree),
        changed: impl AsyncFnMut() -> Event,
        stop: impl Future<Output = ()>,
    ) -> CopyStats {
        let (source, target) = (TreeHandle::memory(source.clone()), TreeHandle::memory(target.clone()));
        let mut copied = CopyStats::default();
        let report = Silent;
        let following = run(&source, &target, ("/", false), changed, stop, &mut copied, &report);
        timeout(Duration::from_secs(60), following).await.expect("stops in time").expect("copy succeeds");
        copied
    }

    #[tokio::test]
    async fn stop_works_while_the_source_changes_constantly() {
        let (source, target) = (MemoryTree::new(&[]), MemoryTree::new(&[]));
        let mut number = 0;
        // Events arrive at intervals shorter than `BATCH_WINDOW`, so the source never goes quiet long enough
        // to end a batch.
        let changed = async || {
            tokio::time::sleep(BATCH_WINDOW / 2).await;
            number += 1;
            let path = format!("/{number}");
            source.put(&path);
            Event::Node { kind: EventKind::NodeCreated, path }
        };
        let begun = Instant::now();
        let copied = follow((&source, &target), changed, tokio::time::sleep(Duration::from_secs(1))).await;
        assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", begun.elapsed());
        assert_eq!(source.paths(), target.paths());
        assert!(copied.created > 1, "{copied:?}");
    }

    #[tokio::test]
    async fn a_constantly_changing_source_is_copied() {
        let (source, target) = (MemoryTree::new(&[]), MemoryTree::new(&[]));
        let changed = async || {
            tokio::time::sleep(BATCH_WINDOW / 2).await;
            source.put("/a");
            Event::Node { kind: EventKind::NodeCreated, path: "/a".into() }
        };
        let is_copied = async {
            while target.read("/a").is_none() {
                tokio::time::sleep(BATCH_WINDOW).await;
            }
        };
        follow((&source, &target), changed, is_copied).await;
    }

    #[tokio::test]
    async fn stop_during_a_pass_finishes_it_and_rescans() {
        let (source_tree, target_tree) =
            (MemoryTree::new(&["/gone"]), MemoryTree::new(&["/gone", "/not-ours"]));
        let (source, target) =
            (TreeHandle::memory(source_tree.clone()), TreeHandle::memory(target_tree.clone()));
        source.read("/gone").await.expect("the read marks the node as seen");
        source_tree.delete("/gone");
        let mut next_event = Some(Event::Missed);
        let changed = async || match next_event.take() {
            Some(event) => event,
            None => std::future::pending().await,
        };
        let stop = async {
            // Wait until the pass has detected the deletion.
            while source.seen().contains("/gone") {
                tokio::task::yield_now().await;
            }
            assert!(target_tree.read("/gone").is_some(), "the pass should still be running");
            source_tree.put("/untold");
        };
        let mut copied = CopyStats::default();
        let report = Silent;
        let following = run(&source, &target, ("/", false), changed, stop, &mut copied, &report);
        timeout(Duration::from_secs(60), following).await.expect("stops in time").expect("copy succeeds");
        assert_eq!(target_tree.paths(), ["/", "/not-ours", "/untold"]);
        assert_eq!((copied.created, copied.deleted), (1, 1), "{copied:?}");
    }
}
