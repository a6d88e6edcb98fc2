//! Lets a leader forget what a member under repair has acknowledged.
//!
//! Raft treats a follower's shrinking log as a bug, unless `allow_next_revert` has permitted it once. A member under
//! repair marks its conflicts, and the network obtains that permission before it passes one to Raft. It does so for
//! each conflict, because a heartbeat's response can be delayed until after the first revert.

use tokio::sync::{mpsc, oneshot};

use crate::raft::Node;

/// Each follower has at most two requests: one for its heartbeats, and one for its entries.
const REQUESTS_MAX: usize = 16;

/// The network's side. The network is created before Raft, so it cannot call Raft itself.
#[derive(Clone)]
pub(crate) struct Reverts(mpsc::Sender<(u64, oneshot::Sender<()>)>);

/// Raft's side.
pub(crate) struct RevertRequests(mpsc::Receiver<(u64, oneshot::Sender<()>)>);

pub(crate) fn channel() -> (Reverts, RevertRequests) {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    (Reverts(sender), RevertRequests(receiver))
}

impl Reverts {
    /// Permits the next revert of `member`. Returns false if this member no longer leads it.
    pub async fn allow(&self, member: u64) -> bool {
        let (done, allowed) = oneshot::channel();
        self.0.send((member, done)).await.is_ok() && allowed.await.is_ok()
    }
}

impl RevertRequests {
    /// Serves the requests until shutdown.
    pub async fn run(mut self, node: Node) {
        while let Some((member, done)) = self.0.recv().await {
            if let Ok(Ok(())) = node.raft.trigger().allow_next_revert(&member, true).await {
                let _ = done.send(());
            }
        }
    }
}
