//! Scans a tree with the requests and the rights of an ordinary client.

use std::collections::VecDeque;

use futures_util::future::{BoxFuture, try_join_all};
use futures_util::{FutureExt, StreamExt, stream};
use quorate_core::tree::path::join;

use crate::{Failure, Node, Nodes, Tree};

/// The number of nodes that are read concurrently.
const CONCURRENCY: usize = 64;

/// The reads of a client.
pub trait Reader: Send + Sync {
    type Error: Failure;

    /// Returns a node and whether it has children, or `None` if it does not exist. A node that the caller may not
    /// read must be [denied](Node::denied), without children.
    fn node(&self, path: &str) -> impl Future<Output = Result<Option<(Node, bool)>, Self::Error>> + Send;

    /// Returns the next names of children after `after`, in order, and whether more follow. A node that does not
    /// exist any more must have none.
    fn children(
        &self,
        path: &str,
        after: Option<&str>,
    ) -> impl Future<Output = Result<(Vec<String>, bool), Self::Error>> + Send;
}

/// A tree that is read node by node, so a scan is not atomic.
#[derive(Debug)]
pub struct Walk<R>(pub R);

/// The unvisited children of one node.
#[derive(Default)]
struct Level {
    path: String,
    /// The children that were read, each with the first page of its own.
    read: VecDeque<(Node, Option<Level>)>,
    /// The paths of the children that were only listed.
    listed: VecDeque<String>,
    /// The last name that was listed, if more follow.
    after: Option<String>,
}

impl<R: Reader> Walk<R> {
    async fn list(&self, path: String, after: Option<String>) -> Result<Level, R::Error> {
        let (mut names, has_more) = self.0.children(&path, after.as_deref()).await?;
        let listed = names.iter().map(|name| join(&path, name)).collect();
        Ok(Level { path, read: VecDeque::new(), listed, after: names.pop().filter(|_| has_more) })
    }

    async fn read(&self, path: String) -> Result<Option<(Node, Option<Level>)>, R::Error> {
        let Some((node, has_children)) = self.0.node(&path).await? else { return Ok(None) };
        Ok(Some((node, if has_children { Some(self.list(path, None).await?) } else { None })))
    }

    /// Reads the next `count` of the listed children.
    async fn read_listed(&self, level: &mut Level, count: usize) -> Result<(), R::Error> {
        let reads = Vec::from_iter(level.listed.drain(..count).map(|path| self.read(path)));
        level.read.extend(try_join_all(reads).await?.into_iter().flatten());
        Ok(())
    }

    async fn next(&self, mut levels: Vec<Level>) -> Result<Option<(Node, Vec<Level>)>, R::Error> {
        while let Some(mut level) = levels.pop() {
            if let Some((node, below)) = level.read.pop_front() {
                levels.push(level);
                levels.extend(below);
                return Ok(Some((node, levels)));
            }
            if !level.listed.is_empty() {
                // A parent with few children would cost a round trip by itself, so its next siblings share it.
                let siblings = levels.last_mut().into_iter().flat_map(|above| &mut above.read);
                let unread =
                    siblings.filter_map(|(_, below)| below.as_mut()).filter(|below| below.read.is_empty());
                let (mut reads, mut left) = (Vec::new(), CONCURRENCY);
                for parent in std::iter::once(&mut level).chain(unread) {
                    let count = parent.listed.len().min(left);
                    left -= count;
                    reads.push(self.read_listed(parent, count));
                }
                try_join_all(reads).await?;
                levels.push(level);
            } else if level.after.is_some() {
                levels.push(self.list(level.path, level.after).await?);
            }
        }
        Ok(None)
    }
}

impl<R: Reader> Tree<R::Error> for Walk<R> {
    fn scan(&self, top: &str) -> Nodes<'_, R::Error> {
        let first = Level { listed: [top.to_owned()].into(), ..Level::default() };
        stream::try_unfold(vec![first], move |levels| self.next(levels)).boxed()
    }

    fn node<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Option<Node>, R::Error>> {
        async move { Ok(self.0.node(path).await?.map(|(node, _)| node)) }.boxed()
    }
}
