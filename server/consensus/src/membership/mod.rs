//! Membership changes: adding, promoting and removing members, and transferring leadership.
//!
//! A follower forwards a change to the leader. Member ids are never reused, so adding a removed id is
//! rejected. [`quorum_check`] checks that a change keeps a quorum, and `reconfiguration` executes its Raft steps
//! one at a time. [`reconcile`] derives the changes from a list of addresses.

pub(crate) mod addresses;
mod configuration_conflicts;
mod joining;
pub mod quorum_check;
pub mod reconcile;
pub(crate) mod reconfiguration;
pub(crate) mod successors;
mod transfer;
pub(crate) mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_runtime::backoff::Backoff;
use quorate_state::local_state::LocalState;
use quorate_storage::bootstrap_file::IncarnationId;
use quorate_storage::types::{MemberAddress, StoredMembership};
use quorate_transport::peer::PeerError;
use quorate_transport::rejection::Rejection;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use self::reconfiguration::{Change, Steps};
use crate::Capacity;
use crate::leadership::Reason;
use crate::leadership::elector::Elector;
use crate::peers::messages::{PeerRequest, PeerResponse};
use crate::peers::{NO_MEMBER, Peers};
use crate::raft::Node;
use crate::reads::Reads;

/// A learner may be promoted when it lags by no more than this many entries.
pub(crate) const PROMOTE_LAG_MAX: u64 = 1_000;
/// How long a promotion waits for its learner to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

/// The path of the znode in which the leader publishes the membership.
pub const PUBLISHED: &str = "/zookeeper/config";

/// Parses the text of the `/zookeeper/config` znode, and returns the member ids on its `used=` line: all ids
/// that the cluster has ever used.
pub fn used_ids(published: &str) -> BTreeSet<u64> {
    let line = published.lines().find_map(|line| line.strip_prefix("used="));
    line.unwrap_or_default().split(',').filter_map(|id| id.parse().ok()).collect()
}

/// A change of the membership.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MembershipChange {
    // The order of the variants is part of the wire format: add new ones only at the end.
    /// Adds a learner, which receives the log but does not vote.
    AddLearner {
        /// The new member's id, which must never have been used.
        member: u64,
        /// The new member's addresses.
        address: MemberAddress,
    },
    /// Makes a learner a voter, once it has caught up.
    Promote {
        /// The id of the learner to promote.
        member: u64,
    },
    /// Removes a voter or learner.
    Remove {
        /// The id of the member to remove.
        member: u64,
    },
    /// Replaces a member that lost its disk: adds `member`, waits for it to catch up, and swaps it for
    /// `lost`. The new member votes only if `lost` did.
    Replace {
        /// The member whose disk is lost.
        lost: u64,
        /// The new member's id.
        member: u64,
        /// The new member's addresses.
        address: MemberAddress,
    },
    /// Transfers leadership to a voter.
    Transfer {
        /// The id of the voter that becomes the leader.
        to: u64,
    },
    /// Takes a step of [`crate::membership::reconcile`], unless the membership has changed since it was planned.
    Conditional {
        /// The log index of the membership on which the plan is based.
        index: u64,
        /// The step to take.
        step: crate::membership::reconcile::Step,
    },
}

/// The policy for replacing a member that still responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfHealthy {
    /// Reject the replacement.
    Reject,
    /// Replace the member even though it is healthy, because the operator has explicitly asked for that.
    MayGo,
}

/// One member's entry in the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's id.
    pub id: MemberId,
    /// The member's addresses.
    pub address: MemberAddress,
    /// Whether the member is a voter.
    pub is_voter: bool,
}

/// Changes the cluster's members and its leader.
pub struct Membership {
    pub(crate) node: Node,
    pub(crate) peers: Arc<Peers>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) elector: Arc<Elector>,
    pub(crate) local: Arc<LocalState>,
    pub(crate) steps: Steps,
    pub(crate) capacity: watch::Receiver<Capacity>,
    /// Whether the leader has confirmed this member's removal. The entry that completes it never arrives here.
    pub(crate) has_left: AtomicBool,
    /// The incarnation id of each initial member.
    pub(crate) incarnation_ids: BTreeMap<u64, IncarnationId>,
    /// The provisional cluster id that members use while they bootstrap or join.
    pub(crate) name_id: u128,
}

impl Membership {
    /// Changes the membership, forwarding the change to the leader if necessary.
    ///
    /// # Errors
    /// `BadArguments` for an invalid change; `NewConfigNoQuorum` if it would stop the cluster; `Unavailable`
    /// without a leader; `OutcomeUnknown` if the leader did not respond (check the status before retrying).
    pub async fn change(&self, change: MembershipChange) -> Result<(), Error> {
        self.submit(change, IfHealthy::Reject).await
    }

    /// Replaces the member `lost` with the new member `member`, even if `lost` is still running and healthy.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Membership::change`].
    pub async fn replace_healthy(&self, lost: u64, member: u64, address: MemberAddress) -> Result<(), Error> {
        self.submit(MembershipChange::Replace { lost, member, address }, IfHealthy::MayGo).await
    }

    /// Returns the effective membership in id order.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.list(&self.node.membership())
    }

    /// Returns the committed membership in id order, and its log index.
    pub(crate) fn committed_members(&self) -> (Vec<Member>, u64) {
        let committed = self.node.committed_membership();
        (self.list(&committed), committed.log_id().as_ref().map_or(0, |log_id| log_id.index()))
    }

    fn list(&self, stored: &StoredMembership) -> Vec<Member> {
        let voters: BTreeSet<u64> = stored.voter_ids().collect();
        let members = stored.nodes().map(|(id, address)| Member {
            id: MemberId(*id),
            address: address.unshared(),
            is_voter: voters.contains(id),
        });
        members
            .filter(|member| member.id != self.node.member || !self.has_left.load(Ordering::Relaxed))
            .collect()
    }

    /// Catches up with the leader, which requires a quorum.
    pub(crate) async fn confirm_quorum(&self) -> Result<(), Error> {
        let confirmed = timeout(self.peers.timing.of_quorum().stall(), self.reads.barrier()).await;
        confirmed.map_err(|_| {
            unavailable("no quorum is reachable, and a membership change needs one; start more members")
        })??;
        Ok(())
    }

    async fn submit(&self, change: MembershipChange, healthy: IfHealthy) -> Result<(), Error> {
        self.confirm_quorum().await?;
        let leader = self.node.leader();
        match leader {
            None => Err(no_leader()),
            Some(leader) if leader == self.node.member => self.change_on_leader(change, healthy).await,
            Some(MemberId(leader)) => self.forward(leader, change, healthy).await,
        }
    }

    async fn forward(&self, leader: u64, change: MembershipChange, healthy: IfHealthy) -> Result<(), Error> {
        let leaves = matches!(change, MembershipChange::Remove { member } if member == self.node.member.0);
        let request = match (change, healthy) {
            (MembershipChange::Replace { lost, member, address }, IfHealthy::MayGo) => {
                PeerRequest::ReplaceHealthy { lost, member, address }
            }
            (change, _) => PeerRequest::Membership(change),
        };
        // A replacement waits for its learner, and commits about six entries.
        let limit = CATCH_UP_TIMEOUT + 6 * self.peers.timing.of_quorum().new_leader();
        match self.peers.call(leader, &request, limit).await {
            Ok(PeerResponse::Done) => {
                self.has_left.fetch_or(leaves, Ordering::Relaxed);
                Ok(())
            }
            Ok(PeerResponse::Failed(error)) => Err(error),
            Ok(other) => Err(Error::new(ErrorKind::Internal, format!("unexpected response {other:?}"))),
            Err(PeerError::Rejected(Rejection::Malformed(_))) => Err(Error::bad_arguments(format!(
                "member {leader} is the leader and runs an older release that does not support this change; upgrade it first"
            ))),
            Err(PeerError::Rejected(reason)) => Err(Error::bad_arguments(reason.to_string())),
            Err(error) => Err(Error::new(ErrorKind::OutcomeUnknown, error.to_string())),
        }
    }

    /// Executes a membership change. This member must be the leader.
    pub(crate) async fn change_on_leader(
        &self,
        change: MembershipChange,
        healthy: IfHealthy,
    ) -> Result<(), Error> {
        // A change must be checked against a committed membership. A transfer leaves the membership as it is.
        if !matches!(change, MembershipChange::Transfer { .. }) {
            self.steps.settle().await?;
        }
        let stored = self.node.membership();
        let known: BTreeMap<u64, MemberAddress> =
            stored.nodes().map(|(id, address)| (*id, address.unshared())).collect();
        let voters: BTreeSet<u64> = stored.voter_ids().collect();
        match change {
            MembershipChange::AddLearner { member, address } => {
                self.check_new(member, &known).await?;
                self.check_address_free(&address, &known, None).await?;
                self.steps.take(Change::AddLearner { member, address }).await
            }
            MembershipChange::Promote { member } => {
                if !known.contains_key(&member) {
                    return Err(Error::bad_arguments(format!(
                        "member {member} is not in the cluster; add it first"
                    )));
                }
                if voters.contains(&member) {
                    return Ok(());
                }
                self.wait_caught_up(member).await?;
                self.steps.take(Change::Members { promote: Some(member), remove: None }).await
            }
            MembershipChange::Remove { member } => {
                if !known.contains_key(&member) {
                    return Err(Error::bad_arguments(format!("member {member} is not in the cluster")));
                }
                if voters.len() == 1 && voters.contains(&member) {
                    return Err(Error::bad_arguments(format!(
                        "member {member} is the only voter and cannot be removed"
                    )));
                }
                self.remove(member).await
            }
            MembershipChange::Replace { lost, member, address } => {
                if !known.contains_key(&lost) && !self.ids_used().contains(&lost) {
                    return Err(Error::bad_arguments(format!(
                        "member {lost} is not in the cluster and never was"
                    )));
                }
                if lost == member {
                    return Err(Error::bad_arguments(format!(
                        "member {lost} cannot replace itself; ids are never reused, choose a new one"
                    )));
                }
                if lost == self.node.member.0 {
                    return Err(Error::bad_arguments(format!(
                        "cannot replace member {lost}: it is the running leader, and replacement is for \
                         members that have lost their disk"
                    )));
                }
                if known.contains_key(&lost) && healthy == IfHealthy::Reject {
                    self.check_unreachable(lost).await?;
                }
                // A replacement that was interrupted, for example by a leader change, resumes where it
                // stopped.
                let has_begun = known.get(&member).is_some_and(|known| known.peer == address.peer);
                if !has_begun {
                    self.check_new(member, &known).await?;
                    self.check_address_free(&address, &known, Some(lost)).await?;
                    self.steps.take(Change::AddLearner { member, address }).await?;
                }
                self.swap_members(lost, member).await
            }
            MembershipChange::Conditional { index, step } => self.take_step(index, step).await,
            MembershipChange::Transfer { to } => self.transfer(to, Reason::Requested).await,
        }
    }

    /// Fails if `member` responds, because only an unreachable member may be replaced as lost.
    async fn check_unreachable(&self, member: u64) -> Result<(), Error> {
        match self.peers.query(member, &PeerRequest::Status).await {
            Ok(_) => Err(Error::bad_arguments(format!(
                "member {member} still responds, and replacement is for members that have lost their disk; \
                 to replace it anyway, pass --allow-healthy"
            ))),
            Err(_) => Ok(()),
        }
    }

    /// Waits for learner `member` to catch up, then gives it the role of `lost` and removes `lost` in one change.
    async fn swap_members(&self, lost: u64, member: u64) -> Result<(), Error> {
        self.wait_caught_up(member).await?;
        let remove = self.node.is_member(lost).then_some(lost);
        if remove.is_some() {
            self.wait_published(lost).await?;
        }
        let voters = self.node.voter_ids();
        let votes = match remove {
            Some(lost) => voters.contains(&lost),
            // The role of a member that is already removed is not recorded. An even number of voters shows that
            // one is missing.
            None => voters.len().is_multiple_of(2),
        };
        self.steps.take(Change::Members { promote: votes.then_some(member), remove }).await
    }

    async fn check_new(&self, member: u64, known: &BTreeMap<u64, MemberAddress>) -> Result<(), Error> {
        if member == NO_MEMBER {
            return Err(Error::bad_arguments("member id 0 is reserved"));
        }
        if known.contains_key(&member) {
            return Err(Error::bad_arguments(format!("member {member} is in the cluster already")));
        }
        // Catch up first, so that the list of used ids is current.
        self.reads.barrier().await?;
        if self.ids_used().contains(&member) {
            return Err(Error::bad_arguments(format!(
                "member id {member} was used before; ids are never reused, choose a new one"
            )));
        }
        Ok(())
    }

    /// Checks that a new member's peer address is not in use by a running member. The address may be that of
    /// the member being `replaced` or of an unreachable member, because a replacement often runs on the same
    /// machine.
    async fn check_address_free(
        &self,
        address: &MemberAddress,
        known: &BTreeMap<u64, MemberAddress>,
        replaced: Option<u64>,
    ) -> Result<(), Error> {
        for (&id, other) in known {
            if other.peer == address.peer
                && Some(id) != replaced
                && (id == self.node.member.0 || self.check_unreachable(id).await.is_err())
            {
                return Err(Error::bad_arguments(format!(
                    "peer_address: member {id} is running at {}, so that address is taken; pass the \
                     addresses of the new member",
                    address.peer
                )));
            }
        }
        Ok(())
    }

    /// Returns all member ids that the cluster has ever used, as listed in the `/zookeeper/config` znode.
    pub(crate) fn ids_used(&self) -> BTreeSet<u64> {
        used_ids(&self.local.with_state(|state| state.published_members()))
    }

    async fn remove(&self, member: u64) -> Result<(), Error> {
        self.wait_published(member).await?;
        if member == self.node.member.0 {
            // The successor removes this member, so that no write is lost with a leader that steps down.
            let successor = self.hand_over_for_removal().await?;
            return self.forward(successor, MembershipChange::Remove { member }, IfHealthy::Reject).await;
        }
        self.steps.take(Change::Members { promote: None, remove: Some(member) }).await
    }

    /// Waits until the znode [`PUBLISHED`] includes `member` in its list of all ids ever used. That list
    /// prevents the reuse of ids, so a member must not be removed before it is listed.
    pub(super) async fn wait_published(&self, member: u64) -> Result<(), Error> {
        let published = async {
            let mut backoff = Backoff::default();
            while !self.ids_used().contains(&member) {
                backoff.wait().await;
            }
        };
        timeout(self.peers.timing.of_quorum().new_leader(), published).await.map_err(|_| {
            unavailable(format!(
                "cannot remove member {member} yet: the cluster has not finished recording its id in the \
                 node {PUBLISHED}; try again"
            ))
        })
    }

    /// Waits until a learner lags by at most [`PROMOTE_LAG_MAX`] entries.
    pub(super) async fn wait_caught_up(&self, member: u64) -> Result<(), Error> {
        let mut metrics = self.node.raft.metrics();
        let caught_up = async {
            loop {
                {
                    let now = metrics.borrow_watched();
                    let last = now.last_log_index.unwrap_or(0);
                    let matched = now.replication.as_ref().and_then(|peers| *peers.get(&member)?);
                    if matched.is_some_and(|matched| matched.index + PROMOTE_LAG_MAX >= last) {
                        return Ok(());
                    }
                }
                if metrics.changed().await.is_err() {
                    return Err(Error::new(ErrorKind::Unavailable, "this member is stopping"));
                }
            }
        };
        timeout(CATCH_UP_TIMEOUT, caught_up).await.unwrap_or_else(|_| {
            Err(unavailable(format!(
                "learner {member} did not catch up within {} s; check that it is running",
                CATCH_UP_TIMEOUT.as_secs()
            )))
        })
    }
}

pub(crate) fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Unavailable, error.to_string())
}

fn no_leader() -> Error {
    unavailable("no leader is known; check that a majority of the voters are running")
}
