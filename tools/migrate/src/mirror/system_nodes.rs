//! Warns about the nodes that users have created in `/zookeeper`, which a copy leaves out.

use quorate_core::tree::path::{self, is_within};
use quorate_subtree::SYSTEM_ROOT;

use super::outcome;
use super::progress::Progress;

/// Warns that user-created subtrees of `/zookeeper` are skipped when the subtree at `top` is copied.
///
/// `children` yields the names of the children of [`SYSTEM_ROOT`] in the source tree, or `None` if they
/// cannot be read. It is awaited only if the subtree at `top` overlaps `/zookeeper`.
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
    let heading =
        "these subtrees are under the reserved path /zookeeper, so they are neither copied nor compared";
    outcome::list(progress.report, heading, &paths.into_iter().collect());
}
