//! Executes Raft membership changes, one step at a time in a single task.
//!
//! ```text
//!   voters 1 2 3  ──▶  1 2 3 and 1 2  ──▶  1 2        each arrow a log entry (joint consensus)
//!                      both must agree
//! ```
//! The task completes the second step even if the caller has gone away. If the leader fails between the two
//! steps, the joint configuration stays in effect, including any lost voters, and the next leader completes
//! the change as soon as it can. [`membership`](crate::membership) validates changes and splits them into
//! steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::backoff::Backoff;
use quorate_storage::types::{MemberAddress, SharedAddress, share_all};
use tokio::sync::{mpsc, oneshot};

use super::quorum_check::check_new_voters;
use crate::peers::Peers;
use crate::raft::Node;

/// The maximum number of queued membership steps. Further callers wait.
const WAITING_MAX: usize = 16;

/// A membership change, expressed as a difference. The new membership is computed and checked only when the
/// change is executed, so concurrent changes cannot undo each other, or together leave the cluster without a
/// quorum.
#[derive(Debug)]
pub(super) enum Change {
    /// Adds a learner.
    AddLearner { member: u64, address: MemberAddress },
    /// Promotes a learner, removes a voter or learner, or both at once.
    Members { promote: Option<u64>, remove: Option<u64> },
    /// Stores the new addresses of the members in `moved`. `term` is the Raft term in which the leader
    /// verified those addresses. The change is skipped if the term has changed since.
    Addresses { term: u64, moved: BTreeMap<u64, MemberAddress> },
}

/// A queued change and the channel for its result.
#[derive(Debug)]
pub(crate) struct Step {
    change: Option<Change>,
    /// The log index that the membership must still have.
    expected: Option<u64>,
    done: oneshot::Sender<Result<(), Error>>,
}

/// The sending end of the queue of membership steps.
#[derive(Clone, Debug)]
pub(crate) struct Steps(mpsc::Sender<Step>);

/// Creates the queue. The receiver goes to [`run`].
pub(crate) fn steps() -> (Steps, mpsc::Receiver<Step>) {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    (Steps(sender), receiver)
}

impl Steps {
    /// Executes a membership change, after completing any interrupted one.
    ///
    /// # Errors
    /// `Unavailable` if this member is not the leader or has no quorum; `NewConfigNoQuorum` if the new voters
    /// have no quorum.
    ///
    /// # Cancel safety
    /// Once queued, the change is executed even if the future is dropped.
    pub(super) async fn take(&self, change: Change) -> Result<(), Error> {
        self.submit(Some(change), None).await
    }

    /// Like [`Steps::take`], but fails with `ReconfigInProgress` unless the membership is the one at log index `index`.
    pub(super) async fn take_if_unchanged(&self, index: u64, change: Change) -> Result<(), Error> {
        self.submit(Some(change), Some(index)).await
    }

    /// Completes any interrupted change, and waits until the effective membership is committed.
    ///
    /// # Errors
    /// As for [`Steps::take`].
    pub(super) async fn settle(&self) -> Result<(), Error> {
        self.submit(None, None).await
    }

    async fn submit(&self, change: Option<Change>, expected: Option<u64>) -> Result<(), Error> {
        let stopping = || Error::new(ErrorKind::Unavailable, "this member is stopping");
        let (done, response) = oneshot::channel();
        self.0.send(Step { change, expected, done }).await.map_err(|_| stopping())?;
        response.await.map_err(|_| stopping())?
    }
}

/// Executes queued steps until shutdown.
pub(crate) async fn run(peers: Arc<Peers>, mut steps: mpsc::Receiver<Step>) {
    let node = &peers.node;
    let mut leadership = node.leadership.clone();
    // Whether no interrupted change is left to complete. A change was interrupted if the membership is a
    // joint configuration while this task executes no step.
    let mut is_settled = false;
    let mut backoff = Backoff::BACKGROUND;
    loop {
        tokio::select! {
            biased;
            step = steps.recv() => {
                let Some(Step { change, expected, done }) = step else { return };
                let outcome = take(&peers, change, expected).await;
                is_settled = outcome.is_ok();
                // The caller may have stopped waiting.
                let _ = done.send(outcome);
            }
            changed = leadership.changed() => match changed {
                Ok(()) => {
                    is_settled = false;
                    backoff = Backoff::BACKGROUND;
                }
                Err(_) => return,
            },
            () = backoff.wait(), if !is_settled => {
                let must_complete =
                    node.leads() && node.is_joint() && !is_injected(InjectedBug::InterruptedChangeNotResumed);
                is_settled = !must_complete || settle(node).await.is_ok();
            }
        }
    }
}

async fn take(peers: &Peers, change: Option<Change>, expected: Option<u64>) -> Result<(), Error> {
    let node = &peers.node;
    if node.is_joint() && !is_injected(InjectedBug::InterruptedChangeNotResumed) {
        settle(node).await?;
    }
    if let Some(index) = expected {
        check_unchanged(node, index)?;
    }
    match change {
        Some(Change::AddLearner { member, address }) => {
            commit(node, ChangeMembers::AddNodes(BTreeMap::from([(member, address.into())]))).await
        }
        Some(Change::Members { promote, remove }) => change_members(peers, promote, remove).await,
        Some(Change::Addresses { term, mut moved }) => {
            // Skip members that have been removed meanwhile, because `SetNodes` would add them again.
            let stored = node.membership();
            moved.retain(|member, _| stored.get_node(member).is_some());
            if moved.is_empty() || node.leadership.borrow().term != term {
                return Ok(());
            }
            commit(node, ChangeMembers::SetNodes(share_all(moved))).await
        }
        None => wait_committed(node).await,
    }
}

async fn change_members(peers: &Peers, promote: Option<u64>, remove: Option<u64>) -> Result<(), Error> {
    let node = &peers.node;
    let old: BTreeSet<u64> = node.voter_ids().into_iter().collect();
    let new: BTreeSet<u64> =
        old.iter().copied().filter(|voter| Some(*voter) != remove).chain(promote).collect();
    if new.is_empty() {
        return Err(Error::new(ErrorKind::BadArguments, "the only voter cannot be removed"));
    }
    if new != old {
        check_new_voters(peers, &old, &new).await?;
        // openraft also removes the former voters from the membership, instead of keeping them as learners.
        commit(node, ChangeMembers::ReplaceAllVoters(new)).await?;
    }
    match remove.filter(|member| !old.contains(member)) {
        Some(learner) => commit(node, ChangeMembers::RemoveNodes(BTreeSet::from([learner]))).await,
        None => Ok(()),
    }
}

/// Waits until the effective membership is committed. An uncommitted membership that was inherited from an
/// earlier leader may still be reverted.
async fn wait_committed(node: &Node) -> Result<(), Error> {
    let mut metrics = node.raft.server_metrics();
    loop {
        {
            let now = metrics.borrow_watched();
            if now.current_leader != Some(node.member.0) {
                return Err(Error::new(ErrorKind::Unavailable, "this member is no longer the leader"));
            }
            if now.committed_membership_config.log_id() == now.membership_config.log_id() {
                return Ok(());
            }
        }
        if metrics.changed().await.is_err() {
            return Err(Error::new(ErrorKind::Unavailable, "this member is stopping"));
        }
    }
}

async fn settle(node: &Node) -> Result<(), Error> {
    tracing::info!("completing a membership change that was interrupted in joint consensus");
    // An empty change makes openraft leave joint consensus and switch to the new set of voters.
    commit(node, ChangeMembers::AddVoterIds(BTreeSet::new())).await
}

async fn commit(node: &Node, change: ChangeMembers<u64, SharedAddress>) -> Result<(), Error> {
    let changed = node.raft.change_membership(change, false).await;
    changed.map(|_| ()).map_err(|error| Error::new(ErrorKind::Unavailable, error.to_string()))
}

/// Fails with `ReconfigInProgress` unless the effective membership is the one at log index `index`, and is not joint.
pub(super) fn check_unchanged(node: &Node, index: u64) -> Result<(), Error> {
    if node.is_joint() || node.membership().log_id().as_ref().map_or(0, |log_id| log_id.index()) != index {
        return Err(Error::new(ErrorKind::ReconfigInProgress, "the membership has changed meanwhile"));
    }
    Ok(())
}
