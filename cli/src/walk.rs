//! Lists children in pages, and walks a subtree with them, so that memory does not grow with the tree.

use std::collections::{BTreeMap, VecDeque};

use futures_util::future::join_all;
use quorate::admin::Authorized;
use quorate_core::error::ErrorKind;
use quorate_core::tree::path::join;
use quorate_core::tree::znode::Stat;
use quorate_proto::v1;
use tonic::Status;

use crate::api::Call;
use crate::context::Context;
use crate::failure::Outcome;

/// The number of children in one read. A page with data also ends after 1 MiB.
const PAGE_SIZE: u32 = 10_000;
/// The number of siblings whose children are listed in one round trip.
const READ_AHEAD: usize = 16;

type Client = v1::znodes_client::ZnodesClient<Authorized>;

/// A child node as returned by a list request.
#[derive(Clone, Debug)]
pub struct ListedNode {
    pub name: String,
    /// The node's metadata, or `None` if the caller may not read the node.
    pub stat: Option<Stat>,
    pub data: Option<bytes::Bytes>,
}

impl ListedNode {
    /// Returns the number of children, or 0 if the caller may not read the node.
    pub fn children(&self) -> i32 {
        self.stat.map_or(0, |stat| stat.num_children)
    }
}

/// Some children of a node, from one consistent read.
#[derive(Debug, Default)]
pub struct Page {
    pub children: VecDeque<ListedNode>,
    /// The name after which the next page starts, if there is one.
    pub next: Option<String>,
    /// The parent's metadata.
    pub stat: Stat,
    pub zxid: u64,
}

impl Page {
    /// Lists the children whose names sort after `after`.
    pub async fn read(
        context: &mut Context,
        path: &str,
        after: Option<String>,
        with_data: bool,
    ) -> Outcome<Page> {
        let request = request(context, path.into(), after, with_data);
        let page = context
            .api
            .znodes(Call::Read, path, async |client| Page::list(client.clone(), request.clone()).await)
            .await?;
        context.api.observe_zxid(page.zxid);
        Ok(page)
    }

    /// Reads the first pages of several nodes concurrently. Leaves out those that fail.
    async fn read_ahead(
        context: &mut Context,
        paths: Vec<String>,
        with_data: bool,
    ) -> Outcome<BTreeMap<String, Page>> {
        let requests =
            Vec::from_iter(paths.iter().map(|path| request(context, path.clone(), None, with_data)));
        let read = async |client: &mut Client| {
            let lists = requests.iter().map(|request| Page::list(client.clone(), request.clone()));
            Ok(join_all(lists).await)
        };
        let pages = context.api.znodes(Call::Read, "", read).await?;
        let pages = BTreeMap::from_iter(
            paths.into_iter().zip(pages).filter_map(|(path, page)| Some((path, page.ok()?))),
        );
        pages.values().for_each(|page| context.api.observe_zxid(page.zxid));
        Ok(pages)
    }

    async fn list(mut client: Client, request: v1::ListRequest) -> Result<Page, Status> {
        let (mut parts, mut page) = (client.list(request).await?.into_inner(), Page::default());
        while let Some(part) = parts.message().await? {
            let listed = |child: v1::Child| ListedNode {
                name: child.name,
                stat: child.stat.map(Stat::from),
                data: child.data,
            };
            page.children.extend(part.children.into_iter().map(listed));
            page.next = page.children.back().filter(|_| part.more).map(|last| last.name.clone());
            (page.stat, page.zxid) = (part.stat.map(Stat::from).unwrap_or_default(), part.zxid);
        }
        Ok(page)
    }

    /// Like [`Page::read`], but returns an empty page if the node was deleted meanwhile.
    pub async fn below(
        context: &mut Context,
        path: &str,
        after: Option<String>,
        with_data: bool,
    ) -> Outcome<Page> {
        match Page::read(context, path, after, with_data).await {
            Err(failure) if failure.is(ErrorKind::NoNode) => Ok(Page::default()),
            page => page,
        }
    }
}

fn request(context: &Context, path: String, after: Option<String>, with_data: bool) -> v1::ListRequest {
    let (consistency, credentials) = (context.api.consistency(), context.api.credentials());
    v1::ListRequest { path, after, limit: PAGE_SIZE, with_stat: true, with_data, consistency, credentials }
}

/// A node that a [`Walk`] has reached.
#[derive(Debug)]
pub struct Visit {
    pub path: String,
    pub node: ListedNode,
    /// 1 for a child of the walk's root.
    pub depth: usize,
    /// Whether the node has no later sibling.
    pub is_last: bool,
    /// Whether the caller may not read the node, or list its children.
    pub is_denied: bool,
}

/// A cursor over the descendants of a node: each before its own, and siblings by name.
#[derive(Debug)]
pub struct Walk {
    /// The unvisited children of the root, and of each node down to the current one.
    levels: Vec<(String, Page)>,
    /// The first pages of the next nodes that have children.
    ahead: BTreeMap<String, Page>,
    depth_max: usize,
    with_data: bool,
    /// The root's metadata, and the zxid of the first read.
    pub start: (Stat, u64),
}

impl Walk {
    pub async fn start(context: &mut Context, top: &str, depth_max: usize, with_data: bool) -> Outcome<Walk> {
        let page = Page::read(context, top, None, with_data).await?;
        Ok(Walk {
            start: (page.stat, page.zxid),
            levels: vec![(top.into(), page)],
            ahead: BTreeMap::new(),
            depth_max,
            with_data,
        })
    }

    pub async fn next(&mut self, context: &mut Context) -> Outcome<Option<Visit>> {
        loop {
            let depth = self.levels.len();
            let Some((parent, page)) = self.levels.last_mut() else { return Ok(None) };
            let Some(node) = page.children.pop_front() else {
                match page.next.take() {
                    Some(after) => *page = Page::below(context, parent, Some(after), self.with_data).await?,
                    None => drop(self.levels.pop()),
                }
                continue;
            };
            let (path, is_last) = (join(parent, &node.name), page.children.is_empty() && page.next.is_none());
            let mut is_denied = node.stat.is_none();
            if node.children() > 0 && depth < self.depth_max {
                // A node with many children is worth a round trip, and would take too much memory meanwhile.
                let is_small = |node: &&ListedNode| {
                    (1..=(PAGE_SIZE as usize / READ_AHEAD) as i32).contains(&node.children())
                };
                if is_small(&&node) && !self.ahead.contains_key(&path) {
                    let siblings =
                        std::iter::once(&node).chain(&page.children).filter(is_small).take(READ_AHEAD);
                    let paths = siblings
                        .map(|sibling| join(parent, &sibling.name))
                        .filter(|path| !self.ahead.contains_key(path));
                    let pages = Page::read_ahead(context, paths.collect(), self.with_data).await?;
                    self.ahead.extend(pages);
                }
                let below = match self.ahead.remove(&path) {
                    Some(page) => Ok(page),
                    None => Page::below(context, &path, None, self.with_data).await,
                };
                match below {
                    Err(failure) if failure.is(ErrorKind::NoAuth) => is_denied = true,
                    page => self.levels.push((path.clone(), page?)),
                }
            }
            return Ok(Some(Visit { path, node, depth, is_last, is_denied }));
        }
    }
}
