//! Reads and changes the cluster membership for frontends. The consensus layer validates and replicates each
//! change.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
pub use quorate_consensus::membership::quorum_check::check_quorum;
pub use quorate_consensus::membership::{Member, MembershipChange, PUBLISHED};
use quorate_coordination::Coordinator;
use quorate_core::error::Error;
use quorate_core::id::MemberId;
use quorate_proto::v1;
pub use quorate_storage::types::MemberAddress;
use tokio::time::timeout;

use crate::health::peers::echo;

/// How often a task that waits for a membership change polls. Polling is needed because a new membership may
/// become visible shortly after its log entry is applied.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reads and changes the cluster's members and its leader.
#[derive(Clone, Debug)]
pub struct Membership {
    pub(crate) coordinator: Coordinator,
}

impl Membership {
    pub(crate) fn new(coordinator: Coordinator) -> Membership {
        Membership { coordinator }
    }

    /// Returns all voters and learners.
    pub fn members(&self) -> Vec<Member> {
        self.coordinator.replica().members()
    }

    /// Returns the leader, if this member knows one.
    pub fn leader(&self) -> Option<MemberId> {
        self.coordinator.replica().leadership().borrow().leader
    }

    /// Returns the followers that are in sync with this member. Empty unless this member is the leader.
    pub fn synced_members(&self) -> BTreeSet<MemberId> {
        self.coordinator.replica().healthy_followers()
    }

    /// Returns whether a server with id `member` responds at the peer `address`. It need not have been added
    /// to the cluster yet.
    pub async fn responds_at(&self, member: u64, address: &str) -> bool {
        self.coordinator.replica().peers().responds_at(member, address).await
    }

    /// Returns the other members that do not respond to a small request now.
    pub async fn unreachable_members(&self) -> BTreeSet<u64> {
        let replica = self.coordinator.replica();
        let failures = other_members(&self.coordinator).into_iter().map(|member| async move {
            let limit = replica.timing().of_peer(member.0).request();
            echo(replica, member, 0, limit).await.is_err().then_some(member.0)
        });
        join_all(failures).await.into_iter().flatten().collect()
    }

    /// Transfers leadership to member `to`, or by default to the best successor. Returns the
    /// target's id and the term.
    ///
    /// # Errors
    /// The reason why leadership could not be transferred.
    pub async fn transfer(&self, to: Option<u64>) -> Result<(u64, u64), Error> {
        let replica = self.coordinator.replica();
        let to = match to {
            Some(to) => to,
            None => replica.membership().best_successor().await?.0,
        };
        replica.membership().change(MembershipChange::Transfer { to }).await?;
        let term = replica
            .membership()
            .wait_for_leader(MemberId(to))
            .await
            .unwrap_or_else(|| replica.own_status().term);
        Ok((to, term))
    }

    /// Changes the membership, through the leader.
    ///
    /// # Errors
    /// The leader's reason for rejecting the change, or `OutcomeUnknown`.
    pub async fn change(&self, change: MembershipChange) -> Result<(), Error> {
        self.coordinator.replica().membership().change(change).await
    }

    /// Takes at most one step towards the requested membership, and returns what remains.
    ///
    /// # Errors
    /// The same as [`Membership::change`].
    pub async fn reconcile(&self, request: &v1::ReconcileRequest) -> Result<v1::ReconcileResponse, Error> {
        self.coordinator.replica().membership().reconcile(request).await
    }

    /// Replaces member `old` with member `new`, even if `old` is healthy.
    ///
    /// # Errors
    /// The same as [`Membership::change`].
    pub async fn replace_healthy(&self, old: u64, new: u64, address: MemberAddress) -> Result<(), Error> {
        self.coordinator.replica().membership().replace_healthy(old, new, address).await
    }

    /// Waits until `condition` returns true for the set of member ids in the committed membership.
    pub async fn wait_for_members(&self, condition: impl Fn(&BTreeSet<u64>) -> bool) {
        let ids =
            || self.coordinator.replica().committed_members().0.iter().map(|member| member.id.0).collect();
        let mut progress = self.coordinator.local().progress();
        while !condition(&ids()) {
            let _ = timeout(POLL_INTERVAL, progress.changed()).await;
        }
    }
}

/// Returns the ids of all members except this one.
pub(crate) fn other_members(coordinator: &Coordinator) -> Vec<MemberId> {
    let members = coordinator.replica().members().into_iter().map(|member| member.id);
    members.filter(|member| *member != coordinator.member()).collect()
}
