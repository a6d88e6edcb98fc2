//! Handles a follower whose log has become shorter than what it has acknowledged.
//!
//! Raft treats that as a bug, unless `allow_next_revert` has permitted it once. So the network has each conflict
//! checked here before it passes it to Raft:
//!
//! - A member under repair marks its conflicts, and gets the permission. It does so for each conflict, because a
//!   heartbeat's response can be delayed until after the first revert.
//! - So does a learner, which counts in no quorum, and may return with an empty disk.
//! - Any other member is unaware of its loss. The network notifies it, and withholds its conflicts until it is under
//!   repair, and so has no vote.

use quorate_storage::types::Vote;
use tokio::sync::{mpsc, oneshot};

use crate::raft::Node;

/// Each follower has at most two requests: one for its heartbeats, and one for its entries.
const REQUESTS_MAX: usize = 16;

/// A follower's response that it lacks a log entry.
#[derive(Clone, Copy)]
pub(crate) struct Conflict {
    pub member: u64,
    pub index: u64,
    pub is_repairing: bool,
}

/// What to do with a [`Conflict`].
pub(crate) enum Verdict {
    /// Raft can handle it.
    Pass,
    /// The follower has acknowledged the entry to the leader with this vote.
    EntriesLost(Vote),
}

/// The network's side. The network is created before Raft, so it cannot call Raft itself.
#[derive(Clone)]
pub(crate) struct Reverts(mpsc::Sender<(Conflict, oneshot::Sender<Verdict>)>);

/// Raft's side.
pub(crate) struct RevertRequests(mpsc::Receiver<(Conflict, oneshot::Sender<Verdict>)>);

pub(crate) fn channel() -> (Reverts, RevertRequests) {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    (Reverts(sender), RevertRequests(receiver))
}

impl Reverts {
    /// Prepares Raft for `conflict`. Returns `None` if this member has stopped leading the follower.
    pub async fn check(&self, conflict: Conflict) -> Option<Verdict> {
        let (done, verdict) = oneshot::channel();
        self.0.send((conflict, done)).await.ok()?;
        verdict.await.ok()
    }
}

impl RevertRequests {
    /// Serves the requests until shutdown.
    pub async fn run(mut self, node: Node) {
        while let Some((conflict, done)) = self.0.recv().await {
            if let Some(verdict) = check(&node, conflict).await {
                let _ = done.send(verdict);
            }
        }
    }
}

async fn check(node: &Node, Conflict { member, index, is_repairing }: Conflict) -> Option<Verdict> {
    if is_repairing || !node.voters().contains(member) {
        node.raft.trigger().allow_next_revert(&member, true).await.ok()?.ok()?;
    } else if node.matched().get(&member).copied().flatten() >= Some(index) {
        return Some(Verdict::EntriesLost(node.vote_and_log().await.ok()?.0));
    }
    Some(Verdict::Pass)
}
