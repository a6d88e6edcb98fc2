//! A resumable pre-order traversal of a subtree. It skips nodes whose parent the caller may not list, and
//! visits siblings in name order.

use std::collections::VecDeque;

use quorate_core::error::Error;
use quorate_core::operations::reply::Child;
use quorate_core::tree::path::join;

use crate::request::{Principal, skip_inaccessible};

/// The number of children listed per read.
const PAGE_SIZE: u32 = 500;

/// A cursor over the descendants of a node.
#[derive(Debug)]
pub struct Walk {
    /// The stack of nodes being listed, from the subtree's root down to the current node.
    levels: Vec<Level>,
}

/// The unvisited children of one node.
#[derive(Debug)]
struct Level {
    path: String,
    /// The name of the last child listed so far.
    after: Option<String>,
    read: VecDeque<Child>,
    /// Whether the node has more children to list.
    more: bool,
}

impl Level {
    fn new(path: String, after: Option<String>) -> Level {
        Level { path, after, read: VecDeque::new(), more: true }
    }
}

impl Walk {
    /// Starts a traversal of the descendants of `root`, resuming after the path `after` if given.
    pub fn new(root: &str, after: Option<&str>) -> Walk {
        let mut levels = Vec::new();
        let mut path = root.to_owned();
        let relative = after.and_then(|after| after.strip_prefix(root)).unwrap_or_default();
        for name in relative.split('/').filter(|name| !name.is_empty()) {
            levels.push(Level::new(path.clone(), Some(name.to_owned())));
            path = join(&path, name);
        }
        levels.push(Level::new(path, None));
        Walk { levels }
    }

    /// Returns the next node and its path. Skips the children of nodes that were deleted meanwhile or that
    /// the caller may not list.
    ///
    /// # Errors
    /// Any read error other than `NoNode` and `NoAuth`.
    pub async fn next(&mut self, principal: &Principal) -> Result<Option<(String, Child)>, Error> {
        loop {
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            if let Some(child) = level.read.pop_front() {
                let path = join(&level.path, &child.name);
                if child.stat.is_some_and(|stat| stat.num_children > 0) {
                    self.levels.push(Level::new(path.clone(), None));
                }
                return Ok(Some((path, child)));
            }
            if !level.more {
                self.levels.pop();
                continue;
            }
            let listed = principal.list(&level.path, level.after.take(), PAGE_SIZE, false).await;
            let (children, more) = skip_inaccessible(listed)?.unwrap_or_default();
            level.after = children.last().map(|child| child.name.clone());
            (level.read, level.more) = (children.into(), more);
        }
    }
}
