//! The reads of a cache, divided so that no size of the subtree exceeds a limit of a response or of the session.

use std::collections::BTreeMap;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
use quorate_core::tree::path::join;
use quorate_core::tree::znode::Stat;

use super::CachedNode;
use super::contents::Overlay;
use crate::calls::{self, Children};
use crate::client::Client;
use crate::error::{Error, Result, if_exists};
use crate::failover::Backoff;
use crate::pending::Pending;

/// The number of nodes in one request. A member ends a page of children earlier if their data is large.
const PAGE_SIZE: u32 = 1000;
/// The number of pages that a load requests at once.
const PAGES_IN_FLIGHT: usize = 64;
/// The size of the values that one request reads, which is half of the limit for a response.
const FETCH_BYTES: usize = 16 << 20;

/// For each path, the zxid of its read, and the node unless it was missing or unreadable.
pub(super) type Fetched = BTreeMap<String, (Zxid, Option<CachedNode>)>;

/// Reads the subtree at `root`, without the nodes that the client may not read and their descendants.
pub(super) async fn subtree(client: &Client, root: &str) -> Result<Overlay> {
    let read = retrying(|| client.get(root).consistency(Consistency::Session).into_future()).await;
    let Some(node) = if_exists(read)? else { return Ok(Overlay::new()) };
    let mut nodes = Overlay::from([(root.into(), Some(CachedNode { data: node.data, stat: node.stat }))]);
    let (mut waiting, mut pages) = (vec![(root.to_owned(), String::new())], FuturesUnordered::new());
    loop {
        while pages.len() < PAGES_IN_FLIGHT
            && let Some((parent, after)) = waiting.pop()
        {
            pages.push(page(client, parent, after));
        }
        let (parent, page) = match pages.next().await {
            None => return Ok(nodes),
            Some(Err(error)) if is_invisible(&error) => continue,
            Some(page) => page?,
        };
        if let Some(last) = page.children.last().filter(|_| page.more) {
            waiting.push((parent.clone(), last.name.clone()));
        }
        for child in page.children {
            let (path, Some(stat)) = (join(&parent, &child.name), child.stat) else { continue };
            if stat.num_children > 0 {
                waiting.push((path.clone(), String::new()));
            }
            nodes.insert(path, Some(CachedNode { data: child.data, stat }));
        }
    }
}

async fn page(client: &Client, parent: String, after: String) -> Result<(String, Children)> {
    let list = client.list(&parent).after(after).limit(PAGE_SIZE).with_stat().with_data();
    Ok((parent, retrying(|| list.clone().consistency(Consistency::Session).into_future()).await?))
}

/// Reads the `required` nodes, and as many `optional` ones as fit into the last request. Also returns a zxid that
/// the last response reflects. A request is sent even if there is nothing to read.
pub(super) async fn fetch(
    client: &Client,
    root: &str,
    required: &BTreeMap<String, Stat>,
    optional: &BTreeMap<String, Stat>,
) -> Result<(Fetched, Zxid)> {
    let (mut fetched, mut zxid) = (Fetched::new(), Zxid(0));
    if required.is_empty() {
        // The member is at least as recent as everything that the session has seen.
        let seen = client.last_zxid();
        retrying(|| client.exists(root).consistency(Consistency::Session).into_future()).await?;
        return Ok((fetched, seen));
    }
    let mut requests = divide(required, optional);
    requests.reverse();
    while let Some(mut paths) = requests.pop() {
        let nodes;
        (nodes, zxid) = match retrying(|| calls::nodes(client, &paths)).await {
            // The nodes have grown since their events.
            Err(error) if error.kind() == ErrorKind::TooLarge && paths.len() > 1 => {
                requests.extend([paths.split_off(paths.len() / 2), paths]);
                continue;
            }
            response => response?,
        };
        for (path, node) in paths.into_iter().zip(nodes) {
            let node = match node {
                Ok(node) => Some(CachedNode { data: node.data, stat: node.stat }),
                Err(error) if is_invisible(&error) => None,
                Err(error) => return Err(error),
            };
            fetched.insert(path, (zxid, node));
        }
    }
    Ok((fetched, zxid))
}

fn divide(required: &BTreeMap<String, Stat>, optional: &BTreeMap<String, Stat>) -> Vec<Vec<String>> {
    let (mut requests, mut paths, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (path, stat) in
        required.iter().chain(optional.iter().filter(|(path, _)| !required.contains_key(*path)))
    {
        if bytes >= FETCH_BYTES || paths.len() == PAGE_SIZE as usize {
            if !required.contains_key(path) {
                break;
            }
            requests.push(std::mem::take(&mut paths));
            bytes = 0;
        }
        paths.push(path.clone());
        bytes += stat.data_length as usize;
    }
    requests.push(paths);
    requests
}

fn is_invisible(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::NoNode | ErrorKind::NoAuth)
}

/// Repeats a read while the session's queue or the member is overloaded.
async fn retrying<T>(read: impl Fn() -> Pending<T>) -> Result<T> {
    let mut backoff = Backoff::default();
    loop {
        match read().await {
            Err(error) if error.kind() == ErrorKind::Overloaded => backoff.wait().await,
            result => return result,
        }
    }
}
