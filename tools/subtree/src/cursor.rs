//! Visits the descendants of a node by listing children, so it shows exactly what its caller could list.
//!
//! Members run it beside their state, for `Znodes.Scan` and the console. The CLI runs it for listings of depth 1.

use std::collections::VecDeque;

use quorate_core::operations::reply::Child;
use quorate_core::tree::path::join;

/// Some children of a node in name order, with their `Stat`.
#[derive(Debug, Default)]
pub struct Children {
    pub children: VecDeque<Child>,
    /// The name after which the next page starts, if there is one.
    pub next: Option<String>,
}

/// Lists children with a caller's rights.
pub trait Lister {
    type Error;

    /// Returns the children after the name `after`, or `None` if that is denied. A deleted node must have none.
    fn list(
        &mut self,
        path: &str,
        after: Option<String>,
    ) -> impl Future<Output = Result<Option<Children>, Self::Error>>;
}

/// A node that a [`Cursor`] has reached.
#[derive(Debug)]
pub struct Visit {
    pub path: String,
    /// It has no `Stat` if the caller may not read it.
    pub node: Child,
    /// 1 for a child of the root.
    pub depth: usize,
    /// Whether the node has no later sibling.
    pub is_last: bool,
    /// Whether the caller may not read the node, or list its children.
    pub is_denied: bool,
}

impl Visit {
    /// Returns the number of children, or 0 if the caller may not read the node.
    pub fn children(&self) -> i32 {
        self.node.stat.map_or(0, |stat| stat.num_children)
    }
}

/// A position among the descendants of a node, in [tree order](crate::order).
#[derive(Debug)]
pub struct Cursor {
    /// The unvisited children of the root, and of each node down to the current one.
    levels: Vec<(String, Children)>,
    depth_max: usize,
}

impl Cursor {
    /// Starts with the first page of the root's children.
    pub fn with_page(root: &str, page: Children, depth_max: usize) -> Cursor {
        Cursor { levels: vec![(root.into(), page)], depth_max }
    }

    /// Starts after the descendant at `after`, which need not exist any more, or else at the first.
    pub fn new(root: &str, after: Option<&str>, depth_max: usize) -> Cursor {
        let relative = after.and_then(|after| after.strip_prefix(root)).unwrap_or_default();
        let (mut levels, mut path) = (Vec::new(), root.to_owned());
        // Every name sorts after the empty one.
        for name in relative.split('/').filter(|name| !name.is_empty()).chain([""]).take(depth_max) {
            levels.push((path.clone(), Children { children: VecDeque::new(), next: Some(name.into()) }));
            path = join(&path, name);
        }
        Cursor { levels, depth_max }
    }

    /// Returns the next node.
    pub async fn next<L: Lister>(&mut self, lister: &mut L) -> Result<Option<Visit>, L::Error> {
        loop {
            let depth = self.levels.len();
            let Some((parent, page)) = self.levels.last_mut() else { return Ok(None) };
            let Some(node) = page.children.pop_front() else {
                match page.next.take() {
                    Some(after) => {
                        *page = Box::pin(lister.list(parent, Some(after))).await?.unwrap_or_default()
                    }
                    None => drop(self.levels.pop()),
                }
                continue;
            };
            let (path, is_last) = (join(parent, &node.name), page.children.is_empty() && page.next.is_none());
            let mut visit = Visit { path, is_denied: node.stat.is_none(), node, depth, is_last };
            if visit.children() > 0 && depth < self.depth_max {
                // Boxed, so that the many nodes without children do not each move a large future.
                match Box::pin(lister.list(&visit.path, None)).await? {
                    Some(page) => self.levels.push((visit.path.clone(), page)),
                    None => visit.is_denied = true,
                }
            }
            return Ok(Some(visit));
        }
    }
}
