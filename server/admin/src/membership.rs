//! Reads and changes the cluster membership for frontends. The consensus layer validates and replicates each
//! change.

use std::collections::BTreeSet;
use std::time::Duration;

pub use quorate_consensus::membership::quorum_check::check_quorum;
pub use quorate_consensus::membership::{Member, MembershipChange, PUBLISHED};
use quorate_core::error::Error;
use quorate_core::id::MemberId;
use quorate_proto::v1;
pub use quorate_storage::types::MemberAddress;
use tokio::time::timeout;

use crate::ClusterAdmin;

/// How often a task that waits for a membership change polls. Polling is needed because a new membership may
/// become visible shortly after its log entry is applied.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ClusterAdmin {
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

    /// Changes the membership, through the leader.
    ///
    /// # Errors
    /// The leader's reason for rejecting the change, or `OutcomeUnknown`.
    pub async fn change_membership(&self, change: MembershipChange) -> Result<(), Error> {
        self.coordinator.replica().membership().change(change).await
    }

    /// Takes at most one step towards the requested membership, and returns what remains.
    ///
    /// # Errors
    /// The same as [`ClusterAdmin::change_membership`].
    pub async fn reconcile(&self, request: &v1::ReconcileRequest) -> Result<v1::ReconcileResponse, Error> {
        self.coordinator.replica().membership().reconcile(request).await
    }

    /// Replaces member `old` with member `new`, even if `old` is healthy.
    ///
    /// # Errors
    /// The same as [`ClusterAdmin::change_membership`].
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
