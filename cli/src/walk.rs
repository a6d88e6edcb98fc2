//! Reads children and subtrees in pages, so that memory does not grow with the tree.

use std::collections::VecDeque;

use quorate::admin::Authorized;
use quorate_core::error::ErrorKind;
use quorate_core::operations::reply::Child;
use quorate_core::tree::path::last_name;
use quorate_core::tree::znode::Stat;
use quorate_proto::v1;
use quorate_subtree::{Children, Cursor, Lister, Visit};
use tonic::{Response, Status};

use crate::api::{Call, ZnodesClient};
use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// The number of children in one read. A page with data also ends after 1 MiB.
const PAGE_SIZE: u32 = 10_000;

/// Some children of a node, from one consistent read.
#[derive(Debug, Default)]
pub struct Page {
    pub children: VecDeque<Child>,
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
        let (consistency, credentials) = (context.api.consistency(), context.api.credentials());
        let request = v1::ListRequest {
            path: context.api.path(path),
            after,
            limit: PAGE_SIZE,
            with_stat: true,
            with_data,
            consistency,
            credentials,
        };
        let page = context.api.call_on(path, Call::Read, Page::list, &request).await?;
        context.api.observe_zxid(page.zxid);
        Ok(page)
    }

    async fn list(
        client: &mut ZnodesClient<Authorized>,
        request: v1::ListRequest,
    ) -> Result<Response<Page>, Status> {
        let (mut parts, mut page) = (client.list(request).await?.into_inner(), Page::default());
        while let Some(part) = parts.message().await? {
            page.children.extend(part.children.into_iter().map(Child::from));
            page.next = page.children.back().filter(|_| part.more).map(|last| last.name.clone());
            (page.stat, page.zxid) = (part.stat.map(Stat::from).unwrap_or_default(), part.zxid);
        }
        Ok(Response::new(page))
    }
}

/// Lists each parent with a request of its own.
struct RemoteLister<'a> {
    context: &'a mut Context,
    with_data: bool,
}

impl Lister for RemoteLister<'_> {
    type Error = Failure;

    async fn list(&mut self, path: &str, after: Option<String>) -> Outcome<Option<Children>> {
        // A listing that has begun must not end as if it were complete.
        let has_begun = after.as_ref().is_some_and(|name| !name.is_empty());
        match Page::read(self.context, path, after, self.with_data).await {
            Ok(Page { children, next, .. }) => Ok(Some(Children { children, next })),
            Err(failure) if failure.is(ErrorKind::NoNode) => Ok(Some(Children::default())),
            Err(failure) if failure.is(ErrorKind::NoAuth) && !has_begun => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

/// Reads the descendants of a node: each before its own, and siblings by name.
#[derive(Debug)]
pub struct Walk {
    top: String,
    depth_max: usize,
    with_data: bool,
    scanned: VecDeque<v1::ScannedNode>,
    rest: Rest,
    /// The root's metadata, and the zxid of the first read.
    pub start: (Stat, u64),
}

/// Where the nodes after those in memory come from.
#[derive(Debug)]
enum Rest {
    /// A scan that continues after this path.
    Scan(Option<String>),
    Lists(Cursor),
    Nothing,
}

impl Walk {
    pub async fn start(context: &mut Context, top: &str, depth_max: usize, with_data: bool) -> Outcome<Walk> {
        let Page { children, next, stat, zxid } = Page::read(context, top, None, with_data).await?;
        // Unlike a scan, a list is atomic.
        let rest = match depth_max {
            0 | 1 => Rest::Lists(Cursor::with_page(top, Children { children, next }, depth_max)),
            _ => Rest::Scan(None),
        };
        Ok(Walk {
            top: top.into(),
            depth_max,
            with_data,
            scanned: VecDeque::new(),
            rest,
            start: (stat, zxid),
        })
    }

    pub async fn next(&mut self, context: &mut Context) -> Outcome<Option<Visit>> {
        loop {
            if let Some(v1::ScannedNode { path, stat, data, is_denied, is_last }) = self.scanned.pop_front() {
                let path = context.api.chroot.to_client_path(path);
                let below = path.bytes().skip(self.top.trim_end_matches('/').len());
                let depth = below.filter(|byte| *byte == b'/').count();
                let node = Child { name: last_name(&path).into(), stat: stat.map(Stat::from), data };
                return Ok(Some(Visit { path, node, depth, is_last, is_denied }));
            }
            let after = match &mut self.rest {
                Rest::Scan(after) => after.take(),
                Rest::Lists(cursor) => {
                    return cursor.next(&mut RemoteLister { context, with_data: self.with_data }).await;
                }
                Rest::Nothing => return Ok(None),
            };
            self.rest = Box::pin(self.scan(context, after)).await?;
        }
    }

    /// Reads the next page of the scan, and returns how to continue.
    async fn scan(&mut self, context: &mut Context, after: Option<String>) -> Outcome<Rest> {
        let request = v1::ScanRequest {
            path: context.api.path(&self.top),
            after,
            depth: u32::try_from(self.depth_max).unwrap_or(0),
            with_data: self.with_data,
            consistency: context.api.consistency(),
            credentials: context.api.credentials(),
        };
        let page = match context.api.call_on(&self.top, Call::Read, ZnodesClient::scan, &request).await {
            Err(failure) if failure.is(ErrorKind::NoNode) => return Ok(Rest::Nothing),
            page => page?,
        };
        context.api.observe_zxid(page.zxid);
        self.scanned = page.nodes.into();
        // Read a parent again with its children. If it became unreadable in between, they would be left out silently.
        let is_leaf = |node: &v1::ScannedNode| node.stat.is_none_or(|stat| stat.num_children == 0);
        if page.more
            && let Some(last) = self.scanned.iter().rposition(is_leaf)
        {
            self.scanned.truncate(last + 1);
        }
        Ok(self
            .scanned
            .back()
            .filter(|_| page.more)
            .map_or(Rest::Nothing, |last| Rest::Scan(Some(last.path.clone()))))
    }
}
