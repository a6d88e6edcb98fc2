//! An atomic counter: a node that holds a decimal number, updated by compare-and-set on its mzxid.

use quorate_core::error::ErrorKind;
use tokio::task::JoinSet;

use super::line::{Place, Recipe};
use super::turn::Turn;
use crate::calls::Node;
use crate::client::Client;
use crate::error::{Error, Result, if_exists};

/// A counter at a path.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::recipes::Counter;
///
/// let visits = Counter::new(&client, "/visits");
/// visits.add(5).await?;
/// visits.add(-2).await?;
/// assert_eq!(visits.value().await?, 3);
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Counter {
    client: Client,
    path: String,
}

impl Counter {
    /// Returns the counter at `path`. It is 0 until it is first changed.
    pub fn new(client: &Client, path: impl Into<String>) -> Counter {
        Counter { client: client.clone(), path: path.into() }
    }

    /// Returns the value.
    ///
    /// # Errors
    /// Fails with `NoAuth` if the client may not read the counter, and with [`Error::Protocol`] if its node
    /// does not contain a number. Also fails if the session has ended.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn value(&self) -> Result<i64> {
        if_exists(self.client.get(&self.path).await)?.as_ref().map_or(Ok(0), parse)
    }

    /// Adds `delta` exactly once, and returns the new value.
    ///
    /// The call reads the value, and repeats if another client writes first. Clients that lose such a race take
    /// turns, as ephemeral children of the counter's node, and the tasks of one client always do.
    ///
    /// # Errors
    /// Fails in the same cases as [`Counter::value`]. Also fails with `BadArguments` if the sum overflows,
    /// and with `OutcomeUnknown` if the session ended during the write.
    ///
    /// # Cancel safety
    /// If the future is dropped, `delta` may or may not have been added.
    pub async fn add(&self, delta: i64) -> Result<i64> {
        // In a task of its own, a call whose future is not being polled cannot block the others.
        let counter = self.clone();
        let mut task = JoinSet::new();
        task.spawn_on(async move { counter.add_in_turn(delta).await }, &self.client.handle.runtime);
        task.join_next().await.and_then(|joined| joined.ok()).unwrap_or(Err(Error::Closed))
    }

    async fn add_in_turn(&self, delta: i64) -> Result<i64> {
        let _place = Place::wait(&self.client, Recipe::Counter, &self.path, None).await;
        if let Some(sum) = self.try_add(delta).await? {
            return Ok(sum);
        }
        let turn = Turn::wait(&self.client, &self.path, None).await;
        loop {
            if let Some(sum) = self.try_add(delta).await? {
                turn.finish();
                return Ok(sum);
            }
        }
    }

    /// Returns the new value, or `None` if another client has written first.
    async fn try_add(&self, delta: i64) -> Result<Option<i64>> {
        loop {
            let Some(node) = if_exists(self.client.get(&self.path).await)? else {
                self.client.ensure_path(&self.path).await?;
                continue;
            };
            let sum = parse(&node)?
                .checked_add(delta)
                .ok_or_else(|| Error::BadArguments(format!("counter {} would overflow", self.path)))?;
            // The version would not do, because it starts again if the node is recreated.
            let unchanged = self.client.transaction().guard_modified(&self.path, node.stat.mzxid);
            match unchanged.set(&self.path, sum.to_string()).await {
                Ok(_) => return Ok(Some(sum)),
                Err(error) if error.kind() == ErrorKind::GuardFailed => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }
}

fn parse(node: &Node) -> Result<i64> {
    let data = node.data.as_deref().unwrap_or_default();
    if data.is_empty() {
        return Ok(0);
    }
    let number = std::str::from_utf8(data).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| Error::Protocol("the counter's node does not contain an integer".into()))
}
