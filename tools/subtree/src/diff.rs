//! Lists the differences between two trees.

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use quorate_core::access::acl::masked;
use quorate_core::operations::bulk::NodeImage;
use quorate_core::tree::path::is_within;

use crate::consul::is_lock_state;
use crate::node::kind_without_versions;
use crate::pairs::{Pair, Pairs};
use crate::{Failure, Node, Nodes, Scope, Tree, is_masked};

/// How two trees differ at one path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Only the first tree has the node.
    Removed(NodeImage),
    /// Only the second tree has the node.
    Added(NodeImage),
    /// The nodes differ in these fields: `data`, `acl` or `kind`.
    Changed { before: NodeImage, after: NodeImage, fields: Vec<&'static str> },
    /// One tree does not show the subtree at this path.
    Denied(String),
}

/// Streams the differences within `scope`, in tree order. Compares data, and ACLs and kinds where both trees
/// know them. Ignores counters, and the nodes that no copy contains. Calls `advance` for each path.
pub fn differences<'a, E: Failure>(
    first: &'a dyn Tree<E>,
    second: &'a dyn Tree<E>,
    scope: &'a Scope,
    advance: &'a (dyn Fn() + Sync),
) -> BoxStream<'a, Result<Difference, E>> {
    let scan = |tree: &'a dyn Tree<E>| -> Nodes<'a, E> {
        let is_compared =
            |node: &Node| scope.contains(node.path()) && !node.is_ephemeral() && !is_lock_state(node.path());
        tree.scan(&scope.top).try_filter(move |node| std::future::ready(is_compared(node))).boxed()
    };
    let next = move |(mut pairs, mut denied): (Pairs<'a, E>, Option<String>)| async move {
        while let Some(pair) = pairs.next().await? {
            advance();
            if denied.as_ref().is_some_and(|root| is_within(&pair.path, root)) {
                continue;
            }
            if let Some(difference) = compare(pair) {
                if let Difference::Denied(path) = &difference {
                    denied = Some(path.clone());
                }
                return Ok(Some((difference, (pairs, denied))));
            }
        }
        Ok(None)
    };
    stream::try_unfold((Pairs::new(scan(first), scan(second)), None), next).boxed()
}

fn compare(Pair { path, source, target }: Pair) -> Option<Difference> {
    if source.iter().chain(&target).any(|node| node.is_denied) {
        return Some(Difference::Denied(path));
    }
    let (before, after) = match (source, target) {
        (Some(before), Some(after)) => (before, after),
        (Some(before), None) => return Some(Difference::Removed(before.image)),
        (None, after) => return after.map(|after| Difference::Added(after.image)),
    };
    let (has_acls, has_kinds) = (before.has_acl && after.has_acl, before.has_kind && after.has_kind);
    let has_data = before.has_data && after.has_data;
    let (before, after) = (before.image, after.image);
    let is_same_acl = match is_masked(&before.acl) || is_masked(&after.acl) {
        true => masked(&before.acl) == masked(&after.acl),
        false => before.acl == after.acl,
    };
    let fields = [
        ("data", has_data && before.data != after.data),
        ("acl", has_acls && !is_same_acl),
        ("kind", has_kinds && kind_without_versions(&before) != kind_without_versions(&after)),
    ];
    let fields = Vec::from_iter(fields.into_iter().filter_map(|(name, differs)| differs.then_some(name)));
    (!fields.is_empty()).then_some(Difference::Changed { before, after, fields })
}
