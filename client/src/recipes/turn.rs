//! Lets sessions that keep losing races for a counter or a queue take turns.
//!
//! A turn is an ephemeral sequential child `quorate-turn-<n>` of the recipe's node. It only saves work: the recipes' writes
//! are correct in any order. So a client that cannot create a turn, or that belongs to an earlier release, does
//! without one.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::tree::path::join;
use tokio::time::timeout;

use super::contender::Contender;
use crate::calls::lists;
use crate::client::Client;
use crate::error::Result;

const PREFIX: &str = "quorate-turn-";
/// How far back a waiter searches for the turns just ahead of its own, counted in sequence numbers.
const SPAN_MIN: u32 = 4;
/// A queue's items use up sequence numbers too, so the search widens up to this span.
const SPAN_MAX: u32 = 256;
/// After this time the second in line proceeds too, because the first may have crashed.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A session's turn. Dropping it lets the next session proceed.
#[derive(Default)]
pub(super) struct Turn {
    node: Option<Contender>,
    /// The path of the turn that this one has stopped waiting for.
    overtaken: Option<String>,
}

impl Turn {
    /// Waits for a turn at `path`. After any error the caller proceeds without one, and its own request reports
    /// whatever matters.
    pub(super) async fn wait(client: &Client, path: &str) -> Turn {
        Turn::try_wait(client, path).await.unwrap_or_default()
    }

    /// Ends the turn after a successful write.
    pub(super) fn finish(self) {
        // A crashed session's turn would otherwise delay every write until it expires.
        if let Some((node, overtaken)) = self.node.zip(self.overtaken) {
            drop(node.client().delete(&overtaken).send());
        }
    }

    async fn try_wait(client: &Client, path: &str) -> Result<Turn> {
        let node = Contender::create(client, path, PREFIX, Bytes::new()).await?;
        let number: u32 = node.name()[PREFIX.len()..].parse().unwrap_or(0);
        let mut span = SPAN_MIN;
        let mut last = Vec::new();
        let overtaken = loop {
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
                [] => break None,
                // Many waiters would otherwise watch the front of the queue.
                [.., before, _] if last.is_empty() && *before <= near && span < SPAN_MAX => {
                    span *= 4;
                    continue;
                }
                // A wait has ended although nothing was deleted, so these nodes are not earlier turns.
                _ if ahead == last => break None,
                [first] => match timeout(STALL_TIMEOUT, node.wait_for_deletion(first)).await {
                    Ok(_) => break None,
                    Err(_) => break Some(join(path, first)),
                },
                _ => node.wait_for_any_deletion(&ahead[ahead.len() - 2..]).await?,
            }
            last = ahead;
        };
        Ok(Turn { node: Some(node), overtaken })
    }
}

fn is_turn(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|number| number.len() >= 10 && number.parse::<i32>().is_ok())
}
