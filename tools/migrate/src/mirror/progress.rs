//! The options of a copy, its progress, and the means to stop it from following its source.

use std::cell::Cell;

use quorate_backup::Report;
use quorate_subtree::{Options, Origin, Scope};
use tokio::sync::oneshot;

use super::outcome::CopyStats;

/// The maximum number of compare-and-repair rounds while the source keeps changing.
pub(super) const REPAIR_ROUNDS_MAX: usize = 5;

/// How to continue a copy that has stopped.
pub const RESUME_HINT: &str = "run the command again to resume, `cp` with --overwrite";

/// What to copy, and how.
#[derive(Clone, Debug, Default)]
pub struct CopyOptions {
    /// The root of the subtree, which must be a valid path.
    pub path: String,
    /// Whether to delete the nodes that the source lacks.
    pub delete: bool,
    pub dry_run: bool,
    /// Whether an import keeps copying changes until [`Following::stop`].
    pub follow: bool,
    /// Whether to create those missing ancestors that the source lacks too.
    pub parents: bool,
    /// Whether the caller has confirmed the [harms](quorate_subtree::Plan::harms) of the copy.
    pub force: bool,
}

impl CopyOptions {
    pub(super) fn for_copier<'a>(&self, scope: Scope, origin: Origin<'a>) -> Options<'a> {
        Options {
            scope,
            origin,
            delete: self.delete,
            creates_parents: self.parents,
            lists_changes: self.dry_run,
        }
    }
}

/// Passes the progress of each pass on to a [`Report`].
pub(super) struct Steps<'a>(pub &'a dyn Report);

impl quorate_subtree::Progress for Steps<'_> {
    fn begin(&self, step: &str) {
        self.0.begin(step);
    }

    fn advance(&self) {
        self.0.advance(1);
    }

    fn stopped(&self, done: u64, total: u64) {
        self.0.warn(&format!("the copy stopped after {done} of {total} writes; {RESUME_HINT}"));
    }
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

/// The progress of a copy.
pub struct Progress<'a> {
    pub(super) copied: CopyStats,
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
