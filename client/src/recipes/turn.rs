//! Lets sessions that keep losing races for a counter or a queue take turns.
//!
//! A turn is an ephemeral sequential child `quorate-turn-<n>` of the recipe's node. It is only a hint, because the
//! recipes' writes are correct in any order. So a client does without one if it cannot create it, if the line does
//! not move, or if it belongs to an earlier release.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::tree::path::join;
use tokio::time::{Instant, sleep};

use super::contender::Contender;
use crate::calls::lists;
use crate::client::Client;
use crate::error::Result;

const PREFIX: &str = "quorate-turn-";
/// How far back a waiter searches for the turns just ahead of its own, counted in sequence numbers.
const SPAN_MIN: u32 = 4;
/// A queue's items use up sequence numbers too, so the search widens up to this span.
const SPAN_MAX: u32 = 256;
/// The number of turns that proceed when the line stalls. If all did, they would all race again. The number grows by
/// this factor while the stall lasts, because those sessions may have crashed too.
const FRONT_MIN: u32 = 8;
/// Waiters proceed if the same turn has been first for this long, because its session may have crashed.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A session's turn. Dropping it lets the next session proceed.
#[derive(Default)]
pub(super) struct Turn {
    node: Option<Contender>,
    /// The paths of the first turns that this one has stopped waiting for.
    overtaken: Vec<String>,
}

impl Turn {
    /// Waits for a turn at `path`. After any error the caller proceeds without one, and its own request reports
    /// whatever matters. `items` is the prefix of a queue's items: without any, the line is idle and not stalled.
    pub(super) async fn wait(client: &Client, path: &str, items: Option<&str>) -> Turn {
        Turn::try_wait(client, path, items).await.unwrap_or_default()
    }

    /// Ends the turn after a successful write.
    pub(super) fn finish(self) {
        // A crashed session's turn would otherwise delay every write until it expires.
        let Some(node) = self.node else { return };
        for overtaken in self.overtaken {
            drop(node.client().delete(&overtaken).send());
        }
    }

    /// Joins the line at `path` without waiting.
    pub(super) async fn create_node(client: &Client, path: &str) -> Result<Contender> {
        Contender::create(client, path, PREFIX, Bytes::new()).await
    }

    async fn try_wait(client: &Client, path: &str, items: Option<&str>) -> Result<Turn> {
        let began = Instant::now();
        let node = Turn::create_node(client, path).await?;
        // On a slow cluster, a healthy turn takes several round trips.
        let timeout = STALL_TIMEOUT.max(began.elapsed() * 8);
        let overtaken = tokio::select! {
            first = Turn::until_first(&node, path) => first.map(|()| Vec::new())?,
            stalled = Turn::until_stalled(&node, path, items, timeout) => stalled?,
        };
        Ok(Turn { node: Some(node), overtaken })
    }

    /// Waits until the line has not moved for `timeout` although there was work. Returns the turns before this one.
    async fn until_stalled(
        node: &Contender,
        path: &str,
        items: Option<&str>,
        timeout: Duration,
    ) -> Result<Vec<String>> {
        let client = node.client();
        let page = |after, limit| client.list(path).after(after).limit(limit);
        let mut last = None;
        let mut front_size = FRONT_MIN;
        // Most waits end before the first read.
        sleep(timeout / 2).await;
        loop {
            let prefixes = [Some(PREFIX), items].into_iter().flatten();
            let pages: Vec<_> = prefixes.map(|prefix| page(prefix, 1)).collect();
            let pages = lists(client, &pages).await?;
            let names: Vec<&str> = pages.iter().flat_map(|page| page.names()).collect();
            let has_work = items.is_none_or(|prefix| names.iter().any(|name| name.starts_with(prefix)));
            let first = names.first().filter(|_| has_work).map(|name| name.to_string());
            if first.is_some() && first == last {
                let front = page(PREFIX, front_size).await?;
                let ahead = front.names().filter(|name| is_turn(name) && *name < node.name());
                let ahead: Vec<String> = ahead.map(|name| join(path, name)).collect();
                if ahead.len() < front_size as usize {
                    return Ok(ahead);
                }
                front_size = front_size.saturating_mul(FRONT_MIN);
            } else {
                front_size = FRONT_MIN;
            }
            last = first;
            sleep(timeout).await;
        }
    }

    async fn until_first(node: &Contender, path: &str) -> Result<()> {
        let client = node.client();
        let number: u32 = node.name()[PREFIX.len()..].parse().unwrap_or(0);
        let mut span = SPAN_MIN;
        let mut last = Vec::new();
        loop {
            let near = format!("{PREFIX}{:010}", number.saturating_sub(span + 1));
            let pages =
                [client.list(path).after(PREFIX).limit(2), client.list(path).after(&near).limit(span)];
            let children = lists(client, &pages).await?.into_iter().flat_map(|page| page.children);
            let mut ahead: Vec<String> = children
                .map(|child| child.name)
                .filter(|name| is_turn(name) && name.as_str() < node.name())
                .collect();
            ahead.sort_unstable();
            ahead.dedup();
            match &ahead[..] {
                [] => return Ok(()),
                // Many waiters would otherwise watch the front of the queue.
                [.., before, _] if last.is_empty() && *before <= near && span < SPAN_MAX => {
                    span *= 4;
                    continue;
                }
                // A wait has ended although nothing was deleted, so these nodes are not earlier turns.
                _ if ahead == last => return Ok(()),
                [first] => return node.wait_for_deletion(first).await,
                _ => node.wait_for_any_deletion(&ahead[ahead.len() - 2..]).await?,
            }
            last = ahead;
        }
    }
}

fn is_turn(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|number| number.len() >= 10 && number.parse::<i32>().is_ok())
}
