//! Implements `--follow`: watches the source tree, and copies its changes to the target until stopped. ACL
//! changes trigger no watch event, so only the final comparison of the two trees finds them.
//!
//! Deletions are copied even if they happen while the source is disconnected: after a reconnect and at the
//! end, every node previously seen in the source is checked again. Target nodes that never existed in the
//! source are kept, unless `--delete` is given.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use quorate::failover::Backoff;
use quorate_subtree::is_user_path;
use tokio::time::{Instant, timeout, timeout_at};

use crate::zookeeper::Event;
use crate::{Error, Report, Result};

/// Events that arrive within this interval of each other are copied as one batch.
const BATCH_WINDOW: Duration = Duration::from_millis(20);

/// The maximum time spent collecting one batch of events. Without it, a constantly changing source would keep
/// the batch open and nothing would be copied.
const BATCH_DURATION_MAX: Duration = Duration::from_millis(500);
const BATCH_EVENTS_MAX: usize = 10_000;

/// The changes that remain to be copied.
#[derive(Default)]
pub(super) struct PendingChanges {
    /// The paths that events have named.
    pub paths: BTreeSet<String>,
    /// Whether events may have been missed, so that the whole tree must be rescanned.
    pub needs_rescan: bool,
}

/// Collects watch events from `changed` into batches, and calls `pass` to copy each batch. `pass` returns the
/// text for the progress bar. When `stop` resolves, the current call is allowed to finish, and `pass` is
/// called once more to rescan the whole tree. A failed pass is repeated if `may_recover` accepts its error.
pub(super) async fn drive(
    mut changed: impl AsyncFnMut() -> Event,
    stop: impl Future<Output = ()>,
    report: &dyn Report,
    may_recover: impl Fn(&Error) -> bool,
    mut pass: impl AsyncFnMut(&PendingChanges) -> Result<String>,
) -> Result {
    let mut stop = pin!(stop);
    let mut is_stopping = false;
    let mut due = PendingChanges::default();
    let mut backoff = Backoff::default();
    while !is_stopping {
        let mut events = Vec::new();
        let retry = (due.needs_rescan || !due.paths.is_empty()).then(|| backoff.next_delay());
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
                Event::Node { path, .. } => due.paths.extend(Some(path).filter(|path| is_user_path(path))),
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
            // A server is unavailable, or a credential, right or quota that has worked is missing. Rescan afterwards.
            Err(failure) if may_recover(&failure) => {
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

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use quorate_backup::Silent;
    use quorate_core::watches::change::EventKind;

    use super::*;

    #[tokio::test]
    async fn a_constantly_changing_source_is_copied_and_can_be_stopped() {
        let (passes, mut number) = (RefCell::new(Vec::new()), 0);
        // Events arrive at intervals shorter than `BATCH_WINDOW`, so the source never goes quiet long enough
        // to end a batch.
        let changed = async || {
            tokio::time::sleep(BATCH_WINDOW / 2).await;
            number += 1;
            Event::Node { kind: EventKind::NodeCreated, path: format!("/{number}") }
        };
        let stop = async {
            while passes.borrow().is_empty() {
                tokio::time::sleep(BATCH_WINDOW).await;
            }
        };
        let pass = async |due: &PendingChanges| {
            passes.borrow_mut().push((due.paths.contains("/1"), due.needs_rescan));
            Ok(String::new())
        };
        let following =
            timeout(Duration::from_secs(60), drive(changed, stop, &Silent, Error::is_outage, pass));
        following.await.expect("stops in time").expect("every pass succeeds");
        let passes = passes.into_inner();
        assert_eq!((passes[0], passes[passes.len() - 1]), ((true, false), (false, true)));
    }

    #[tokio::test]
    async fn stop_during_a_pass_finishes_it_and_rescans() {
        let (begun, finished, is_stopped) = (Cell::new(0), Cell::new(0), Cell::new(false));
        let mut next_event = Some(Event::Missed);
        let changed = async || match next_event.take() {
            Some(event) => event,
            None => std::future::pending().await,
        };
        let stop = async {
            while begun.get() == 0 {
                tokio::task::yield_now().await;
            }
            is_stopped.set(true);
        };
        let pass = async |due: &PendingChanges| {
            begun.set(begun.get() + 1);
            while !is_stopped.get() {
                tokio::task::yield_now().await;
            }
            finished.set(finished.get() + u32::from(due.needs_rescan));
            Ok(String::new())
        };
        let following =
            timeout(Duration::from_secs(60), drive(changed, stop, &Silent, Error::is_outage, pass));
        following.await.expect("stops in time").expect("every pass succeeds");
        assert_eq!((begun.get(), finished.get()), (2, 2));
    }
}
