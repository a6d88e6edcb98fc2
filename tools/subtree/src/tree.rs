//! The interface to a source or a target, and the trees that need no connection.

use std::collections::BTreeSet;
use std::future::ready;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use quorate_core::id::SessionId;
use quorate_core::kv::layout::DELETES_KEY;
use quorate_core::operations::bulk::{NodeImage, NodeKind};
use quorate_core::state::State;
use quorate_core::tree::path::is_within;

use crate::{Failure, Node, order};

/// The number of nodes that a scan of a state copies at a time, and their size in bytes.
const PAGE: (usize, usize) = (1_000, 1 << 20);

/// A stream of nodes in [tree order](order).
pub type Nodes<'a, E> = BoxStream<'a, Result<Node, E>>;

/// A tree that can be read any number of times.
pub trait Tree<E: Failure>: Send + Sync {
    /// Streams the node at `top` and its descendants, including ephemeral ones. Must keep [tree order](order),
    /// and must report a node that the caller may not read as [denied](Node::denied).
    fn scan(&self, top: &str) -> Nodes<'_, E>;

    /// Reads one node.
    fn node<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Option<Node>, E>> {
        async move { Ok(self.scan(path).try_next().await?.filter(|node| node.path() == path)) }.boxed()
    }
}

impl<E: Failure, T: Tree<E> + ?Sized> Tree<E> for &T {
    fn scan(&self, top: &str) -> Nodes<'_, E> {
        (**self).scan(top)
    }

    fn node<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Option<Node>, E>> {
        (**self).node(path)
    }
}

/// Nodes in memory.
#[derive(Debug, Default)]
pub struct Listed(Vec<Node>);

impl Listed {
    pub fn new(mut nodes: Vec<Node>) -> Listed {
        nodes.sort_by(|first, second| order(first.path(), second.path()));
        Listed(nodes)
    }

    pub fn contains(&self, path: &str) -> bool {
        self.0.binary_search_by(|node| order(node.path(), path)).is_ok()
    }

    /// Returns the node at `top` and its descendants.
    pub fn within(&self, top: &str) -> &[Node] {
        let rest = &self.0[self.0.partition_point(|node| order(node.path(), top).is_lt())..];
        &rest[..rest.partition_point(|node| is_within(node.path(), top))]
    }
}

impl<E: Failure> Tree<E> for Listed {
    fn scan(&self, top: &str) -> Nodes<'_, E> {
        stream::iter(self.within(top).iter().cloned().map(Ok)).boxed()
    }
}

/// A state from a snapshot or a backup.
#[derive(Debug)]
pub struct StateTree {
    state: State,
    /// The sessions whose end deletes their keys. Their locks do not show that before cluster version 5.
    deleting: BTreeSet<SessionId>,
}

impl StateTree {
    pub fn new(state: State) -> StateTree {
        let deleting = state.kv_sessions().filter(|session| session.options.deletes_keys);
        StateTree { deleting: deleting.map(|session| session.id.session).collect(), state }
    }

    /// Returns the state.
    pub fn state(&self) -> &State {
        &self.state
    }

    fn wrap(&self, mut image: NodeImage) -> Node {
        if matches!(image.kind, NodeKind::Ephemeral(owner) if self.deleting.contains(&owner)) {
            image.data = Some(Bytes::from_static(DELETES_KEY));
        }
        Node::exact(image)
    }
}

impl<E: Failure> Tree<E> for StateTree {
    fn scan(&self, top: &str) -> Nodes<'_, E> {
        let (top, mut after) = (top.to_owned(), None::<String>);
        let pages = std::iter::from_fn(move || {
            let (page, _) = self.state.scan_page(&top, after.as_deref(), PAGE.0, PAGE.1);
            after = Some(page.last()?.path.clone());
            Some(page)
        });
        stream::iter(pages.flatten().map(|image| Ok(self.wrap(image)))).boxed()
    }
}

/// The subtree at `from` of another tree, shown at `to`. It has no nodes outside `to`.
#[derive(Debug)]
pub struct Moved<T> {
    tree: T,
    from: String,
    to: String,
}

impl<T> Moved<T> {
    pub fn new(tree: T, from: &str, to: &str) -> Moved<T> {
        Moved { tree, from: from.into(), to: to.into() }
    }
}

impl<E: Failure, T: Tree<E>> Tree<E> for Moved<T> {
    fn scan(&self, top: &str) -> Nodes<'_, E> {
        let top = match (is_within(top, &self.to), is_within(&self.to, top)) {
            (true, _) => absolute(&self.from, relative(&self.to, top)),
            (false, true) => self.from.clone(),
            (false, false) => return stream::empty().boxed(),
        };
        let moved = |mut node: Node| {
            node.image.path = absolute(&self.to, relative(&self.from, node.path()));
            node
        };
        self.tree.scan(&top).map_ok(moved).boxed()
    }

    fn node<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Option<Node>, E>> {
        if !is_within(path, &self.to) {
            return ready(Ok(None)).boxed();
        }
        async move {
            let node = self.tree.node(&absolute(&self.from, relative(&self.to, path))).await?;
            Ok(node.map(|node| Node { image: NodeImage { path: path.into(), ..node.image }, ..node }))
        }
        .boxed()
    }
}

/// Returns the part of `path` below `top`, such as `/a/b`. It is empty for `top` itself.
pub(crate) fn relative<'a>(top: &str, path: &'a str) -> &'a str {
    if path == top { "" } else { &path[top.trim_end_matches('/').len()..] }
}

/// Reverses [`relative`].
pub(crate) fn absolute(top: &str, relative: &str) -> String {
    if relative.is_empty() { top.into() } else { [top.trim_end_matches('/'), relative].concat() }
}
