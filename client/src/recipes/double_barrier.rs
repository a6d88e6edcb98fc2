//! A double barrier: no participant starts before all have entered, and none continues before all have left.
//!
//! Participants are ephemeral nodes under `<path>/members`. The participant that sees that all have entered
//! creates `<path>/ready`. A round consists of the participants that entered before its `ready` node was
//! created. A participant that enters later belongs to the next round: it waits until the current round has
//! ended, and the current round does not wait for it. If all participants crash during a round, the next one
//! to enter deletes `ready`.

use bytes::Bytes;
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::operations::command::{CONTENDER, queue_number};
use quorate_core::operations::reply::Child;
use quorate_core::operations::request::Consistency;
use quorate_core::tree::path::join;
use quorate_core::tree::znode::Stat;

use super::contender::{Contender, wait_for_event};
use super::nearest::is_sdk_name;
use crate::client::Client;
use crate::error::{Result, if_exists};

/// A double barrier at a path, for a fixed number of participants.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::recipes::DoubleBarrier;
///
/// let round = DoubleBarrier::new(&client, "/round", 2);
/// let worker = async || {
///     let guard = round.enter().await?; // both have arrived
///     guard.leave().await // both have finished
/// };
/// tokio::try_join!(worker(), worker())?;
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct DoubleBarrier {
    client: Client,
    path: String,
    members: usize,
}

impl DoubleBarrier {
    /// Returns the double barrier at `path`. Its nodes are created on first use.
    pub fn new(client: &Client, path: impl Into<String>, members: usize) -> DoubleBarrier {
        DoubleBarrier { client: client.clone(), path: path.into(), members }
    }

    /// Enters the barrier, and waits until all participants have entered.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `GuardFailed` if another client deleted the node that
    /// represents this participant.
    ///
    /// # Cancel safety
    /// If the future is dropped, this participant leaves the barrier.
    pub async fn enter(&self) -> Result<DoubleBarrierGuard> {
        let members = super::child_path(&self.path, "members")?;
        let ready = join(&self.path, "ready");
        let member = Contender::join(&self.client, &members, Bytes::new()).await?;
        let client = &member.client().clone();
        loop {
            let (stat, created) = client.exists(&ready).consistency(Consistency::Session).and_watch().await?;
            if let Some(Stat { czxid: round, .. }) = stat {
                if round > member.token() {
                    return Ok(DoubleBarrierGuard { member, members, ready, round });
                }
                // This `ready` node belongs to an earlier round. Wait for that round to end.
                end_round(client, &members, &ready, round).await?;
                continue;
            }
            let entered = client.exists(&members).consistency(Consistency::Session).into_future();
            member.check_own_node().await?;
            if entered.await?.is_some_and(|stat| stat.num_children as usize >= self.members) {
                match client.create(&ready, Bytes::new()).await {
                    Ok(_) => {}
                    Err(error) if error.kind() == ErrorKind::NodeExists => {}
                    Err(error) => return Err(error),
                }
                continue;
            }
            wait_for_event(created).await?;
        }
    }
}

/// A guard for a participant that has entered a [`DoubleBarrier`] and not yet left it.
#[derive(Debug)]
#[must_use = "dropping the guard leaves the barrier without waiting for the others"]
pub struct DoubleBarrierGuard {
    member: Contender,
    members: String,
    ready: String,
    round: Zxid,
}

impl DoubleBarrierGuard {
    /// Leaves the barrier, and waits until all participants that entered together with this one have left or
    /// lost their sessions.
    ///
    /// # Errors
    /// Fails if the session has ended.
    ///
    /// # Cancel safety
    /// The request to leave is queued when the future is first polled.
    pub async fn leave(self) -> Result<()> {
        let DoubleBarrierGuard { member, members, ready, round } = self;
        let client = member.client().clone();
        member.leave().await?;
        end_round(&client, &members, &ready, round).await
    }
}

/// Waits until all participants that entered the barrier before its `ready` node was created have left or
/// lost their sessions, then deletes that node. `round` is the zxid at which `ready` was created.
async fn end_round(client: &Client, members: &str, ready: &str, round: Zxid) -> Result<()> {
    while let Some(name) = if_exists(any_participant(client, members, round).await)?.flatten() {
        let path = join(members, &name);
        let (stat, changed) = client.exists(&path).consistency(Consistency::Session).and_watch().await?;
        if stat.is_some_and(|stat| stat.czxid < round) {
            wait_for_event(changed).await?;
        }
    }
    // Another participant may already have deleted the node.
    client.delete_own(ready, round).await
}

/// Returns the name of a random participant of `round` that has not left. On average, half of the others leave
/// before it, so a waiter wakes only a few times in whichever order they leave.
async fn any_participant(client: &Client, members: &str, round: Zxid) -> Result<Option<String>> {
    let list = || client.list(members).with_stat().consistency(Consistency::Session);
    let is_of_round = |child: &Child| child.stat.is_some_and(|stat| stat.czxid < round);
    let front = list().limit(1).await?;
    let Some(first) = front.children.first() else { return Ok(None) };
    let others = match queue_number(&first.name) {
        Some(number) if is_sdk_name(&first.name) && first.stat.is_some() => {
            let number = number.saturating_add(fastrand::u32(..=front.stat.num_children.unsigned_abs()));
            list().after(format!("{CONTENDER}{number:010}")).limit(1).await?
        }
        // The first name is not known to be the oldest participant's.
        _ => list().await?,
    };
    Ok(others.children.into_iter().chain(front.children).find(is_of_round).map(|child| child.name))
}
