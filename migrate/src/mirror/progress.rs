//! The options of a copy, its progress, and the means to stop it from following its source.

use std::cell::Cell;

use quorate_backup::Report;
use tokio::sync::oneshot;

use super::copy::CopyStats;

/// The maximum number of compare-and-repair rounds while the source keeps changing.
pub(super) const REPAIR_ROUNDS_MAX: usize = 5;

/// What to copy, and how.
#[derive(Debug)]
pub struct CopyOptions {
    /// The root of the subtree, which must be a valid path.
    pub path: String,
    /// Whether to delete the nodes that the source lacks.
    pub delete: bool,
    pub dry_run: bool,
    /// Whether an import keeps copying changes until [`Following::stop`].
    pub follow: bool,
}

/// Stops an import that follows its source.
#[derive(Default)]
pub struct Following(Cell<Option<oneshot::Sender<()>>>);

impl Following {
    /// Makes the import finish and compare the trees. Returns false if it is not following now.
    pub fn stop(&self) -> bool {
        self.0.take().is_some_and(|stop| stop.send(()).is_ok())
    }
}

/// The progress of a copy, which stays readable if the copy is cancelled.
pub struct Progress<'a> {
    pub copied: CopyStats,
    pub(super) report: &'a dyn Report,
    following: &'a Following,
}

impl<'a> Progress<'a> {
    pub fn new(report: &'a dyn Report, following: &'a Following) -> Progress<'a> {
        Progress { copied: CopyStats::default(), report, following }
    }

    /// Reports that the initial copy is complete. Returns a future that resolves on [`Following::stop`].
    pub(super) fn start_following(&self) -> impl Future<Output = ()> + use<> {
        let (stop, stopped) = oneshot::channel();
        self.following.0.set(Some(stop));
        self.report.note("initial copy complete; following changes in ZooKeeper until Ctrl-C");
        async { stopped.await.unwrap_or_default() }
    }
}
