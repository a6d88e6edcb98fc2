//! Nodes below one, one after the other, as one caller may see them: each before its children, in the order of names. A walk
//! can end anywhere, and another one goes on from there.

use std::collections::VecDeque;

use quorate_core::error::Error;
use quorate_core::reply::Child;

use super::asking::{Visitor, if_there};

/// Children that are read at once.
const PAGE: u32 = 500;

/// See the file's comment.
#[derive(Debug)]
pub struct Walk {
    /// From the top down to where the walk is.
    levels: Vec<Level>,
}

/// Children of a node that the walk has not come to.
#[derive(Debug)]
struct Level {
    path: String,
    /// The last one that was read.
    after: Option<String>,
    read: VecDeque<Child>,
    /// Whether others follow.
    more: bool,
}

impl Level {
    fn new(path: String, after: Option<String>) -> Level {
        Level { path, after, read: VecDeque::new(), more: true }
    }
}

/// The path of a child.
pub fn below(path: &str, name: &str) -> String {
    format!("{}/{name}", path.trim_end_matches('/'))
}

impl Walk {
    /// Below `top`, behind the node `after`.
    pub fn new(top: &str, after: Option<&str>) -> Walk {
        let mut levels = Vec::new();
        let mut path = top.to_owned();
        let way = after.and_then(|after| after.strip_prefix(top)).unwrap_or_default();
        for name in way.split('/').filter(|name| !name.is_empty()) {
            levels.push(Level::new(path.clone(), Some(name.to_owned())));
            path = below(&path, name);
        }
        levels.push(Level::new(path, None));
        Walk { levels }
    }

    /// The next node, with its path. What goes meanwhile, and what the visitor may not list, is left out.
    ///
    /// # Errors
    /// As any read's.
    pub async fn next(&mut self, visitor: &Visitor) -> Result<Option<(String, Child)>, Error> {
        loop {
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            if let Some(child) = level.read.pop_front() {
                let path = below(&level.path, &child.name);
                if child.stat.is_some_and(|stat| stat.num_children > 0) {
                    self.levels.push(Level::new(path.clone(), None));
                }
                return Ok(Some((path, child)));
            }
            if !level.more {
                self.levels.pop();
                continue;
            }
            let listed = visitor.list(&level.path, level.after.take(), PAGE, false).await;
            let (children, more) = if_there(listed)?.unwrap_or_default();
            level.after = children.last().map(|child| child.name.clone());
            (level.read, level.more) = (children.into(), more);
        }
    }
}
