//! Warns about the nodes that users have created in `/zookeeper`, which a copy leaves out.

use quorate_core::path::{self, is_within};

use super::copy::SYSTEM_ROOT;
use super::{Progress, report};

/// Lists the subtrees that a copy of `top` leaves out. `children` returns the names in the source's
/// [`SYSTEM_ROOT`], or `None` if they cannot be read. It is awaited only if the copy overlaps that node.
pub(super) async fn warn(
    progress: &Progress<'_>,
    top: &str,
    children: impl Future<Output = Option<Vec<String>>>,
) {
    let overlaps = |path: &str| is_within(path, top) || is_within(top, path);
    if !overlaps(SYSTEM_ROOT) {
        return;
    }
    let mut paths = match children.await {
        Some(names) => names.iter().map(|name| path::join(SYSTEM_ROOT, name)).collect(),
        None => vec![format!("{SYSTEM_ROOT}/*")],
    };
    paths.retain(|path| !path::is_reserved(path) && overlaps(path));
    paths.sort();
    let heading = "these subtrees are in /zookeeper, so they are neither copied nor compared";
    progress.bar.suspend(|| report::list(&progress.output, heading, &paths));
}
