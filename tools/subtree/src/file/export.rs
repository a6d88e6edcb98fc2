//! Writes a subtree as a file, node by node.

use futures_util::TryStreamExt;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::text::escape_json;
use quorate_core::tree::path::parent;

use super::FORMAT;
use super::entry::Entry;
use crate::consul::is_lock_state;
use crate::{Failure, List, Progress, Scope, Tree, Warning, WithoutSessionKeys, is_masked, is_user_path};

/// What an export contains.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExportOptions {
    /// Whether to write versions, zxids, times and sequence counters.
    pub with_counters: bool,
    /// Whether to finish the file although the caller may not read some nodes or ACLs.
    pub allows_partial: bool,
}

/// The result of an export.
#[derive(Debug, Default)]
pub struct Exported {
    /// The number of nodes in the file.
    pub nodes: u64,
    /// Whether the file was finished. If not, it is not valid, and cannot be imported.
    pub is_finished: bool,
    pub ephemerals: List,
    /// The roots of the subtrees that the caller may not read.
    pub denied: List,
    /// The nodes whose password digests the caller may not read.
    pub masked: List,
    /// The roots of the subtrees that are exported only by their own path.
    pub excluded: List,
}

impl Exported {
    /// Returns what the file lacks.
    pub fn warnings(&self) -> Vec<Warning<'_>> {
        Warning::select([
            (&self.ephemerals, "these nodes end with their sessions, and are not exported"),
            (&self.excluded, "these subtrees hold the cluster's own configuration, and are not exported"),
            (&self.denied, "you may not read these subtrees"),
            (
                &self.masked,
                "you may not read the password digests in these nodes' ACLs, so an import cannot create them",
            ),
        ])
    }
}

/// Passes the file for the subtree at `top` to `sink`, in pieces.
///
/// # Errors
/// `NoNode` or `NoAuth` if `top` itself cannot be read, and the errors of `tree` and `sink`.
pub async fn export<E: Failure>(
    tree: &dyn Tree<E>,
    top: &str,
    options: ExportOptions,
    progress: &dyn Progress,
    sink: &mut (dyn FnMut(&str) -> Result<(), E> + Send),
) -> Result<Exported, E> {
    let (tree, scope) = (WithoutSessionKeys(tree), Scope::without_access(top));
    let is_covered = |path: &str| scope.contains(path) || !is_user_path(top);
    let (mut nodes, mut exported) = (tree.scan(top), Exported::default());
    let first = match nodes.try_next().await? {
        None => return Err(Error::new(ErrorKind::NoNode, top).into()),
        Some(node) if node.is_denied => return Err(Error::new(ErrorKind::NoAuth, top).into()),
        Some(node) if node.is_ephemeral() => {
            return Err(Error::bad_arguments(format!("cannot export {top}: it ends with its session")).into());
        }
        Some(node) => node,
    };
    progress.begin("exporting");
    let kinds = if first.has_kind { "" } else { " \"kinds\": false," };
    sink(&format!("{{\"format\": {FORMAT},{kinds} \"nodes\": ["))?;
    let (mut next, mut separator) = (Some(first), "");
    while let Some(node) = next {
        progress.advance();
        let path = node.path();
        if !is_covered(path) {
            if is_covered(parent(path)) {
                exported.excluded.push(path);
            }
        } else if node.is_ephemeral() {
            exported.ephemerals.push(path);
        } else if !is_lock_state(path) {
            match node.is_denied {
                true => exported.denied.push(path),
                false => exported.nodes += 1,
            }
            if is_masked(&node.image.acl) {
                exported.masked.push(path);
            }
            let entry = Entry::new(top, &node, options.with_counters);
            let line = serde_json::to_string(&entry).expect("an entry is always serializable");
            sink(&format!("{}\n{}", std::mem::replace(&mut separator, ","), escape_json(line)))?;
        }
        next = nodes.try_next().await?;
    }
    exported.is_finished =
        options.allows_partial || (exported.denied.is_empty() && exported.masked.is_empty());
    if exported.is_finished {
        sink("\n]}\n")?;
    }
    Ok(exported)
}
