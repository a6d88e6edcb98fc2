//! Joins the scans of two trees by path.

use futures_util::stream::Fuse;
use futures_util::{StreamExt, TryStreamExt};

use crate::{Failure, Node, Nodes, order};

/// The number of pairs after which other tasks get to run. A file or a state never has to wait, and would keep
/// sessions from sending their heartbeats.
const PAIRS_PER_TURN: u64 = 256;

/// The nodes that two trees have at one path. At least one of them is present.
#[derive(Debug)]
pub(crate) struct Pair {
    pub path: String,
    pub source: Option<Node>,
    pub target: Option<Node>,
}

pub(crate) struct Pairs<'a, E> {
    scans: [Fuse<Nodes<'a, E>>; 2],
    heads: [Option<Node>; 2],
    count: u64,
}

impl<'a, E: Failure> Pairs<'a, E> {
    pub fn new(source: Nodes<'a, E>, target: Nodes<'a, E>) -> Self {
        Pairs { scans: [source.fuse(), target.fuse()], heads: [None, None], count: 0 }
    }

    /// Returns the next pair in tree order.
    pub async fn next(&mut self) -> Result<Option<Pair>, E> {
        self.count += 1;
        if self.count.is_multiple_of(PAIRS_PER_TURN) {
            tokio::task::yield_now().await;
        }
        for side in 0..2 {
            if self.heads[side].is_none() {
                self.heads[side] = self.scans[side].try_next().await?;
            }
        }
        let paths = self.heads.iter().flatten().map(Node::path);
        let Some(path) = paths.min_by(|first, second| order(first, second)).map(str::to_owned) else {
            return Ok(None);
        };
        let [source, target] = self.heads.each_mut().map(|head| head.take_if(|node| node.path() == path));
        Ok(Some(Pair { path, source, target }))
    }
}
